//! Closes the open records that have outlived their leases.
//!
//! If a router crashes between OPEN and REGISTER, the home group never learns of the record, and the end of the lease does
//! not close it. CLOSE is always safe: a writer whose record is gone opens the lease again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{LeaseCall, LeaseIds};
use caucus_api::{Failure, LeaseStepKind, ReplyBody, RequestBody};
use caucus_metrics::BackgroundTask;
use tokio::time::{Instant, sleep};

use super::{Lessor, STEP_WAIT, all, over, step};

const SWEEP_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 60_000 });
/// The maximum number of leases per lookup and per log entry.
const BATCH_MAX: usize = 1000;

impl Lessor {
    /// Runs for the lifetime of the replica, and is active while the replica leads.
    pub(crate) async fn sweep_open_records(self: Arc<Self>) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            let leadership = self.replica.group.leadership();
            if !leadership.here {
                continue;
            }
            for (home, ids) in self.unused_open_records() {
                for batch in ids.chunks(BATCH_MAX) {
                    if let Err(failure) = self.close_ended(leadership.term, home, batch).await {
                        BackgroundTask::Cleanup.retries(failure);
                    }
                }
            }
        }
    }

    /// Returns the open leases without local keys, by their home group.
    fn unused_open_records(&self) -> BTreeMap<u32, Vec<u64>> {
        let table = self.replica.published.leases();
        let used = table.with_keys();
        let mut homes = BTreeMap::<u32, Vec<u64>>::new();
        for id in BTreeSet::from_iter(table.all_opened()) {
            if used.binary_search(&id).is_err()
                && let Some(home) = self.txns.home_of_lease(id)
            {
                homes.entry(home).or_default().push(id);
            }
        }
        homes
    }

    async fn close_ended(&self, term: u64, home: u32, ids: &[u64]) -> Result<(), Failure> {
        let deadline = Instant::now() + STEP_WAIT;
        let call = Some(Call::Show(LeaseIds { ids: ids.to_vec() }));
        let body = RequestBody::Lease(LeaseCall { call });
        let ReplyBody::Leases(found) = self.txns.call_group(home, body, deadline).await? else {
            return Err(over());
        };
        let alive = BTreeSet::from_iter(found.leases.iter().map(|lease| lease.id));
        let mut steps = Vec::new();
        for id in ids {
            if !alive.contains(id) {
                steps.push(step(LeaseStepKind::Close, *id, 0));
            }
        }
        if !steps.is_empty() {
            self.txns.run_local_txn(all(steps), term, deadline).await?;
        }
        Ok(())
    }
}
