//! The watches that a client library records, and restores after a reconnect.

use std::collections::BTreeSet;

use caucus_zookeeper_wire::client::ZkReply;
use caucus_zookeeper_wire::{
    Code, EventType, Request, SetWatches, SetWatches2, WatchOf, WatcherEvent,
};

// The watcher types of `checkWatches` and `removeWatches`.
const CHILD: i32 = 1;
const DATA: i32 = 2;
const ANY: i32 = 3;
const PERSISTENT: i32 = 4;
const RECURSIVE: i32 = 5;

/// The path and the type of each watch, and whether `exists` has set it on an absent znode.
#[derive(Debug, Default, PartialEq)]
pub(super) struct RecordedWatches(BTreeSet<(String, i32, bool)>);

impl RecordedWatches {
    pub(super) fn on_reply(&mut self, request: &Request, reply: &ZkReply) {
        let (path, kind) = match (request, &reply.response) {
            (Request::Exists(read), Ok(_) | Err(Code::NoNode))
            | (Request::GetData(read), Ok(_))
                if read.watch =>
            {
                (&read.path, DATA)
            }
            (Request::GetChildren(read) | Request::GetChildren2(read), Ok(_)) if read.watch => {
                (&read.path, CHILD)
            }
            (Request::AddWatch(watch), Ok(_)) => (&watch.path, PERSISTENT + watch.kind),
            (Request::RemoveWatches(watch), Ok(_)) => {
                return self.remove(&watch.path, &[watch.kind]);
            }
            _ => return,
        };
        self.0.insert((path.clone(), kind, reply.response.is_err()));
    }

    pub(super) fn on_event(&mut self, event: &WatcherEvent) {
        let kinds: &[i32] = match EventType::of(event.kind) {
            Some(EventType::NodeDeleted) => &[DATA, CHILD],
            Some(EventType::NodeChildrenChanged) => &[CHILD],
            _ => &[DATA],
        };
        self.remove(&event.path, kinds);
    }

    fn remove(&mut self, path: &str, kinds: &[i32]) {
        self.0
            .retain(|it| it.0 != path || !(kinds == [ANY] || kinds.contains(&it.1)));
    }

    pub(super) fn list(&self) -> Vec<WatchOf> {
        let watches = self.0.iter().cloned();
        watches
            .map(|(path, kind, _)| WatchOf { path, kind })
            .collect()
    }

    /// Like the Java client, uses `setWatches2` only for persistent watches.
    pub(super) fn restore(&self, seen: i64) -> Request {
        let paths = |kind, is_absent| -> Vec<String> {
            let watches = self.0.iter().filter(|it| (it.1, it.2) == (kind, is_absent));
            watches.map(|it| it.0.clone()).collect()
        };
        let once = SetWatches {
            seen,
            data: paths(DATA, false),
            exist: paths(DATA, true),
            child: paths(CHILD, false),
        };
        let (persistent, recursive) = (paths(PERSISTENT, false), paths(RECURSIVE, false));
        match persistent.is_empty() && recursive.is_empty() {
            true => Request::SetWatches(once),
            false => Request::SetWatches2(SetWatches2 {
                once,
                persistent,
                recursive,
            }),
        }
    }
}
