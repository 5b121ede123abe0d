//! Interleavings of changes with the requests that set watches.

use std::future::ready;

use caucus_access::ConnectionBudget;
use caucus_router::Denial;
use caucus_zookeeper_wire::{Code, EventType, Read, Request, ZkResponse};
use futures::FutureExt as _;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::principal::ZkWatchPrincipal;
use super::table::{ZkWatchTable, ZnodeChange};
use super::{Notification, PendingZkWatch, WatchSubscriber, ZkWatchKind};
use crate::client::ZkReadResult;
use crate::disconnect::Disconnector;

const CAPACITY: usize = 4;
/// The path whose permission check finds no accounts.
const UNKNOWN_PERMISSION: &str = "/unknown";

#[derive(Clone)]
struct UnrestrictedWatcher;

impl ZkWatchPrincipal for UnrestrictedWatcher {
    fn check_read(&self, key: &[u8]) -> Option<Result<(), Denial>> {
        (key != UNKNOWN_PERMISSION.as_bytes()).then_some(Ok(()))
    }

    fn raise_limits(&self, _: &ConnectionBudget) {}
}

/// A table with one connection.
struct ZkWatchFixture {
    table: ZkWatchTable,
    reader: WatchSubscriber,
    receiver: mpsc::Receiver<Notification>,
    closed: CancellationToken,
    missed: Vec<Notification>,
}

impl ZkWatchFixture {
    fn new() -> ZkWatchFixture {
        let (sender, receiver) = mpsc::channel(CAPACITY);
        let closed = CancellationToken::new();
        let cut = Disconnector::new(closed.clone());
        let mut table = ZkWatchTable::new();
        table.start();
        ZkWatchFixture {
            table,
            reader: WatchSubscriber::new(0, sender, cut, &UnrestrictedWatcher, &[]),
            receiver,
            closed,
            missed: Vec::new(),
        }
    }

    fn add(&mut self, path: &str, kind: ZkWatchKind) {
        self.table.add(&self.reader, path, kind, 0).unwrap();
    }

    fn pending(&mut self, path: &str) -> PendingZkWatch {
        let pending = self
            .table
            .add_pending(&self.reader, path, ZkWatchKind::Data);
        pending.unwrap()
    }

    fn change(&mut self, path: &str, revision: u64) {
        self.table.deliver(&ZnodeChange {
            key: path.as_bytes(),
            directory: &[],
            path: path.into(),
            what: EventType::NodeDataChanged,
            revision,
            acl: &[],
        });
    }

    /// Ends a batch whose responses have these zxids. Returns the messages in the order of their transmission.
    fn finish(&mut self, responses: &[u64]) -> String {
        let missed = std::mem::take(&mut self.missed);
        let Ok(mut events) = self.reader.events.release(&mut self.receiver, missed) else {
            assert!(self.closed.is_cancelled());
            return "closed".to_owned();
        };
        let mut sent = Vec::new();
        for seen in responses.iter().copied().map(Some).chain([None]) {
            while let Some(event) = events.next_before(seen.unwrap_or(u64::MAX)) {
                sent.push(format!("{}@{}", event.path, event.revision));
            }
            sent.extend(seen.map(|seen| seen.to_string()));
        }
        sent.join(" ")
    }
}

#[test]
fn the_repeated_read_decides_whether_a_watch_is_set() {
    let result = |exists: bool, at, watch| ZkReadResult {
        response: exists.then_some(ZkResponse::Empty).ok_or(Code::NoNode),
        at,
        shown: at,
        watch,
    };
    let request = Request::GetData(Read::default());
    for exists in [true, false] {
        let first = result(!exists, 1, Some(ZkWatchFixture::new().pending("/a")));
        let last = first.conclude(&request, 2, ready(Ok(result(exists, 2, None))));
        let (last, unset) = last.now_or_never().unwrap().unwrap();
        assert_eq!((last.watch.is_some(), unset.is_none()), (exists, exists));
    }
}

#[test]
fn a_watch_on_an_ended_tree_watch_closes_the_connection() {
    for is_pending in [false, true] {
        let mut it = ZkWatchFixture::new();
        it.table.stop();
        match is_pending {
            true => drop(it.pending("/a")),
            false => it.add("/a", ZkWatchKind::Persistent),
        }
        it.table.start();
        assert_eq!(it.finish(&[1]), "closed");
    }
}

#[test]
fn events_keep_their_order_between_the_responses() {
    let mut it = ZkWatchFixture::new();
    it.add("/b", ZkWatchKind::Persistent);
    it.finish(&[]);
    let (a, c) = (it.pending("/a"), it.pending("/c"));
    for (path, revision) in [("/b", 2), ("/c", 3), ("/b", 3), ("/a", 4), ("/b", 5)] {
        it.change(path, revision);
    }
    it.table.settle(&it.reader, a, 1);
    it.table.settle(&it.reader, c, 1);
    assert_eq!(it.finish(&[1, 1, 4]), "/b@2 1 1 /c@3 /b@3 /a@4 4 /b@5");
    it.change("/b", 6);
    assert_eq!(it.receiver.try_recv().unwrap().revision, 6);
}

#[test]
fn watches_of_one_path_share_an_event_unless_a_read_reflects_it() {
    let mut it = ZkWatchFixture::new();
    let watches = [1, 1, 2].map(|seen| (it.pending("/a"), seen));
    it.change("/a", 2);
    it.change("/a", 3);
    for (watch, seen) in watches {
        it.table.settle(&it.reader, watch, seen);
    }
    assert_eq!(it.finish(&[1, 1, 2]), "1 1 /a@2 2 /a@3");
    assert_eq!(it.table.len(), 0);
}

#[test]
fn an_active_and_a_pending_watch_share_an_event() {
    for kind in [ZkWatchKind::Data, ZkWatchKind::Persistent] {
        for (seen, expected) in [(1, "1 /a@2"), (2, "/a@2 2")] {
            let mut it = ZkWatchFixture::new();
            it.add("/a", kind);
            it.finish(&[]);
            let watch = it.pending("/a");
            it.change("/a", 2);
            it.table.settle(&it.reader, watch, seen);
            assert_eq!(it.finish(&[seen]), expected);
        }
    }
}

#[test]
fn only_the_memory_limit_bounds_the_events_of_a_pending_watch() {
    // The fixture has the budget of an unauthenticated connection.
    for (revisions, expected) in [(3000, "2000 /a@2001"), (9000, "closed")] {
        let mut it = ZkWatchFixture::new();
        let watch = it.pending("/a");
        for revision in (1..=revisions).flat_map(|revision| [revision; 3]) {
            it.change("/a", revision);
        }
        it.table.settle(&it.reader, watch, 2000);
        assert_eq!(it.finish(&[2000]), expected);
    }
}

#[test]
fn an_event_follows_the_response_to_add_watch() {
    let mut it = ZkWatchFixture::new();
    it.add("/", ZkWatchKind::Recursive);
    it.change("/a", 2);
    assert_eq!(it.finish(&[1]), "1 /a@2");
}

#[test]
fn giving_up_a_watch_keeps_the_event_of_another_request() {
    let mut it = ZkWatchFixture::new();
    let first = it.pending("/a");
    it.change("/a", 2);
    let second = it.pending("/a");
    it.table.give_up(&it.reader, second);
    it.table.settle(&it.reader, first, 1);
    assert_eq!(it.finish(&[1, 2]), "1 /a@2 2");
}

#[test]
fn missed_events_are_merged_with_those_of_restored_watches() {
    let mut it = ZkWatchFixture::new();
    it.add("/b", ZkWatchKind::Data);
    it.change("/b", 3);
    for (path, revision) in [("/c", 4), ("/a", 2)] {
        it.missed.push(Notification {
            revision,
            sequence: 0,
            what: EventType::NodeDataChanged,
            path: path.into(),
        });
    }
    assert_eq!(it.finish(&[1]), "/a@2 /b@3 /c@4 1");
}

#[test]
fn a_full_queue_closes_the_connection_before_the_next_response() {
    for hold_at in [0, 2, u64::MAX] {
        let mut it = ZkWatchFixture::new();
        it.add("/a", ZkWatchKind::Persistent);
        it.finish(&[]);
        for queued in 0..=CAPACITY as u64 {
            assert!(!it.closed.is_cancelled());
            if queued == hold_at {
                it.reader.events.hold();
            }
            it.change("/a", queued + 1);
        }
        assert_eq!(it.finish(&[9]), "closed");
    }
}

#[test]
fn an_event_with_an_unknown_permission_closes_the_connection() {
    let mut fixture = ZkWatchFixture::new();
    fixture.add("/", ZkWatchKind::Recursive);
    fixture.change(UNKNOWN_PERMISSION, 1);
    assert!(fixture.closed.is_cancelled());
    assert!(fixture.receiver.is_empty());
}
