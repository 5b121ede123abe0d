//! Counts the gets that followers serve toward their group's load, which only the leader reports.
//!
//! A ReadIndex request names the keys of its round. The keys of global gets without a round follow later, in a request that
//! no read waits for.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::RequestBody;
use caucus_api::shard::ReadIndex;
use caucus_sync::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::local::{KEY_BYTES_MAX, LEADER_TIMEOUT};
use super::{ReadRequest, Reads};
use crate::replica::LocalReplica;

/// The time for which a follower collects keys.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// The size at which a report is sent earlier.
const REPORT_BYTES: usize = KEY_BYTES_MAX / 4;

/// The keys that a follower has read without its leader. While a report is slow, keys beyond [`KEY_BYTES_MAX`] are dropped.
#[derive(Default)]
pub(crate) struct UnreportedReads {
    collected: Mutex<UnreportedKeys>,
    begun: Notify,
    filled: Notify,
}

#[derive(Default)]
struct UnreportedKeys {
    keys: Vec<Bytes>,
    bytes: usize,
}

impl UnreportedReads {
    /// Adds a read to the next report.
    pub(crate) fn add(&self, read: &ReadRequest) {
        let ReadRequest::Get(get) = read else {
            return;
        };
        let mut collected = self.lock();
        let before = collected.bytes;
        if before >= KEY_BYTES_MAX {
            return;
        }
        collected.bytes += size_of::<Bytes>() + get.key.len();
        // A clone would retain the request's whole buffer.
        collected.keys.push(Bytes::copy_from_slice(&get.key));
        if before == 0 {
            self.begun.notify_one();
        } else if before < REPORT_BYTES && collected.bytes >= REPORT_BYTES {
            self.filled.notify_one();
        }
    }

    /// Sends one report at a time. Never completes.
    pub(super) async fn report(self: Arc<Self>, reads: Arc<Reads>) {
        loop {
            self.begun.notified().await;
            _ = timeout(REPORT_AFTER, self.filled.notified()).await;
            let keys = std::mem::take(&mut *self.lock()).keys;
            let body = RequestBody::ReadIndex(ReadIndex {
                keys,
                ..reads.backed_read_index()
            });
            let (group, deadline) = (reads.replica.group.id(), Instant::now() + LEADER_TIMEOUT);
            // A lost report only lowers an estimate.
            _ = reads.others.call_leader(group, body, deadline).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, UnreportedKeys> {
        self.collected.lock().expect("the mutex is not poisoned")
    }
}

/// Counts the keys of a follower's request on the leader.
pub(super) fn count_reads(replica: &LocalReplica, request: &ReadIndex) {
    let scope = replica.published.view().scope.clone();
    let Some(routing) = &scope.routing else {
        return;
    };
    for key in &request.keys {
        let vnode = routing.vnode(key);
        if scope.owned.contains(vnode, key) {
            replica.published.load().read(vnode, key);
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Get;
    use futures::FutureExt;

    use super::*;

    #[test]
    fn many_keys_hasten_the_report_and_have_a_bound() {
        let unreported = UnreportedReads::default();
        let read = ReadRequest::Get(Get {
            key: vec![b'k'; 1024 - size_of::<Bytes>()].into(),
            ..Get::default()
        });
        let is_filled = || unreported.filled.notified().now_or_never().is_some();
        (1..REPORT_BYTES / 1024).for_each(|_| unreported.add(&read));
        assert!(!is_filled());
        unreported.add(&read);
        assert!(is_filled());
        (0..1000).for_each(|_| unreported.add(&read));
        assert_eq!(unreported.lock().keys.len(), KEY_BYTES_MAX / 1024);
    }
}
