//! Delayed duplicates of the steps of cross-group transactions.
//!
//! A coordinator resends a step on a new connection if the old one fails, and the first copy may still arrive later. The
//! simulated streams discard their data when they break, so this module injects such copies between the frames of a stream.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use caucus_api::shard::{Request, Requests, Write};
use caucus_api::{RequestBody, WriteAction};
use caucus_peer::{FRAME_BYTES_MAX, Frame, Service};
use prost::Message;

/// A call ID whose reply the sender ignores.
const NO_CALL: u64 = u64::MAX;

/// Copies the steps that arrive on all streams. It must see each stream from its first byte.
#[derive(Default)]
pub(crate) struct StepDuplicator {
    /// The delay of the copies, in ms. `None` makes no new copies.
    pub(crate) delay: Option<u64>,
    streams: BTreeMap<u64, ScannedStream>,
}

#[derive(Default)]
struct ScannedStream {
    /// The bytes of the frame that has not arrived completely.
    partial: BytesMut,
    /// The copied frames, each with its earliest arrival time.
    copies: VecDeque<(u64, Bytes)>,
}

impl StepDuplicator {
    /// Records the next bytes of a pipe, and returns a frame to deliver after them, if one is due.
    pub(crate) fn packet(&mut self, pipe: u64, now: u64, data: &[u8]) -> Option<Bytes> {
        let stream = self.streams.entry(pipe).or_default();
        stream.partial.extend_from_slice(data);
        while let Ok(Some(frame)) = Frame::decode(&mut stream.partial, FRAME_BYTES_MAX) {
            let copy = self.delay.and_then(|ms| Some((now + ms, copy(frame)?)));
            stream.copies.extend(copy);
        }
        let is_between_frames = stream.partial.is_empty();
        let is_due = |(due, _): &mut (u64, Bytes)| is_between_frames && *due <= now;
        stream.copies.pop_front_if(is_due).map(|(_, frame)| frame)
    }
}

/// Returns a frame with the steps in `frame`, if it has any.
fn copy(mut frame: Frame) -> Option<Bytes> {
    if frame.service != Service::Shard as u8 {
        return None;
    }
    let sent = Requests::decode(&frame.body[..]).expect("a node sends valid requests");
    let steps = sent.requests.into_iter().filter(is_participant_step);
    let requests = steps.map(|step| Request {
        call: NO_CALL,
        ..step
    });
    let copied = Requests {
        requests: requests.collect(),
        ..Requests::default()
    };
    if copied.requests.is_empty() {
        return None;
    }
    frame.body = copied.encode_to_vec().into();
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    Some(out.freeze())
}

fn is_participant_step(request: &Request) -> bool {
    let Some(RequestBody::Write(encoded)) = &request.body else {
        return false;
    };
    let write = Write::decode(&encoded[..]).expect("a node sends valid writes");
    match write.action {
        Some(WriteAction::Prepare(prepare)) => prepare.coordinator != request.group,
        Some(WriteAction::Commit(_) | WriteAction::Abort(_)) => true,
        Some(_) | None => false,
    }
}
