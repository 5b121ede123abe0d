//! Finds the peer frames in the simulated byte streams, and counts them by host and kind.

use std::collections::BTreeMap;

use caucus_peer::{REPLY, Service};

use crate::wire::{HEADER_BYTES, HostId, LENGTH_BYTES};

/// The names of the counters in [`FrameCounts`]. The byte counts include the frame headers.
pub(super) const COUNTERS: [&str; 4] = [
    "frames_sent",
    "bytes_sent",
    "frames_received",
    "bytes_received",
];

/// The traffic of one host, by kind of frame. The kind `total` is the sum of the others.
pub(super) type FrameCounts = BTreeMap<&'static str, [u64; 4]>;

/// Counts each frame for both of its hosts when its last byte arrives.
pub(crate) struct FrameCounter {
    /// The scanner of each pipe, by the pipe's ID.
    scanners: BTreeMap<u64, FrameScanner>,
    hosts: Vec<FrameCounts>,
}

impl FrameCounter {
    pub(super) fn new(hosts: usize) -> FrameCounter {
        FrameCounter {
            scanners: BTreeMap::new(),
            hosts: vec![FrameCounts::new(); hosts],
        }
    }

    /// Records the arrival of the next bytes of a pipe.
    pub(crate) fn packet(&mut self, pipe: u64, from: HostId, to: HostId, data: &[u8]) {
        let hosts = &mut self.hosts;
        let scanner = self.scanners.entry(pipe).or_default();
        scanner.scan(data, |kind, size| {
            let bytes = size as u64;
            add(hosts[from].entry(kind).or_default(), [1, bytes, 0, 0]);
            add(hosts[to].entry(kind).or_default(), [0, 0, 1, bytes]);
        });
    }

    /// Returns the counts of all hosts and resets them.
    pub(super) fn take_counts(&mut self) -> Vec<FrameCounts> {
        let mut hosts: Vec<FrameCounts> = self.hosts.iter_mut().map(std::mem::take).collect();
        for host in &mut hosts {
            let mut total = [0; 4];
            for counts in host.values() {
                add(&mut total, *counts);
            }
            host.insert("total", total);
        }
        hosts
    }
}

fn add(sums: &mut [u64; 4], counts: [u64; 4]) {
    for (sum, count) in sums.iter_mut().zip(counts) {
        *sum += count;
    }
}

/// Tracks the frame boundaries of one pipe without buffering the bodies.
#[derive(Default)]
struct FrameScanner {
    /// The header of the current frame and the first byte of its body, which is 0 if the body is empty.
    head: [u8; HEADER_BYTES + 1],
    /// The number of bytes of the current frame that have arrived.
    seen: usize,
}

impl FrameScanner {
    /// Calls `on_frame` with the kind and the size of each frame that ends in `data`.
    fn scan(&mut self, mut data: &[u8], mut on_frame: impl FnMut(&'static str, usize)) {
        while !data.is_empty() {
            let has_length = self.seen >= LENGTH_BYTES;
            let length = [self.head[0], self.head[1], self.head[2], self.head[3]];
            let end = match has_length {
                true => LENGTH_BYTES + u32::from_le_bytes(length) as usize,
                false => LENGTH_BYTES,
            };
            let (part, rest) = data.split_at(data.len().min(end - self.seen));
            for (slot, byte) in self.head.iter_mut().skip(self.seen).zip(part) {
                *slot = *byte;
            }
            self.seen += part.len();
            data = rest;
            if has_length && self.seen == end {
                on_frame(kind(self.head[LENGTH_BYTES], self.head[HEADER_BYTES]), end);
                *self = FrameScanner::default();
            }
        }
    }
}

/// Returns the kind of a frame from its service and the first byte of its body. A response has the kind of its request.
fn kind(service: u8, first_byte: u8) -> &'static str {
    match Service::from_number(service).expect("a node sends only known services") {
        Service::Hello => "hello",
        Service::RaftAppend => "raft_append",
        Service::RaftVote => "raft_vote",
        Service::RaftTransfer => "raft_transfer",
        Service::RaftSnapshot => "raft_snapshot",
        Service::RaftHeartbeat => "raft_heartbeat",
        Service::RaftReadIndex => "raft_read_index",
        Service::RaftBlank => "raft_blank",
        Service::Relay => "relay",
        Service::Shard => "shard",
        Service::Placement => placement_kind(first_byte >> 3, service & REPLY != 0),
        Service::Recovery => "recovery",
    }
}

/// Classifies a message of `placement.proto` by the number of its first field, which is its `body`. An error response
/// counts as `placement_other`.
fn placement_kind(field: u8, is_reply: bool) -> &'static str {
    match (field, is_reply) {
        (2, _) => "placement_report",
        (3, _) => "placement_grant",
        (4, _) => "placement_map",
        (6, false) | (7, true) => "placement_last_granted",
        (13, _) => "placement_accounts",
        _ => "placement_other",
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::placement::{LastGranted, LastGrantedRevision, Leading, Request, Response};
    use caucus_api::{PlacementRequestBody, PlacementResponseBody};
    use prost::Message as _;

    use super::*;

    fn frame(service: u8, body: &[u8]) -> Vec<u8> {
        let mut bytes = (9 + body.len() as u32).to_le_bytes().to_vec();
        bytes.push(service);
        bytes.extend_from_slice(&u64::MAX.to_le_bytes());
        bytes.extend_from_slice(body);
        bytes
    }

    #[test]
    fn frames_are_counted_in_pieces_of_any_size() {
        let request = Request {
            body: Some(PlacementRequestBody::LastGranted(LastGranted::default())),
        };
        let revision = LastGrantedRevision::default();
        let response = Response {
            body: Some(PlacementResponseBody::LastGranted(revision)),
            leading: Some(Leading::default()),
        };
        let placement = Service::Placement as u8;
        let frames = [
            frame(placement, &request.encode_to_vec()),
            frame(placement | REPLY, &response.encode_to_vec()),
            frame(placement, &[]),
            frame(Service::Shard as u8, &[7; 300]),
        ];
        let stream = frames.concat();
        for size in 1..=stream.len() {
            let mut counter = FrameCounter::new(2);
            for piece in stream.chunks(size) {
                counter.packet(0, 0, 1, piece);
            }
            let hosts = counter.take_counts();
            assert_eq!(hosts[0]["placement_last_granted"][0], 2);
            assert_eq!(hosts[0]["placement_other"], [1, 13, 0, 0]);
            assert_eq!(hosts[0]["shard"], [1, 313, 0, 0]);
            assert_eq!(hosts[1]["total"], [0, 0, 4, stream.len() as u64]);
        }
    }
}
