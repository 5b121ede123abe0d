//! Measures the lock conflicts of cross-group transactions, by the vnodes that they access. The placement leader uses
//! these figures to colocate contended vnodes.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use caucus_api::WriteAction;
use caucus_api::placement::Contention;
use caucus_api::shard::Write;
use caucus_state::txn;
use caucus_sync::Mutex;
use prost::Message;

use crate::write::job::{Step, WriteJob};

/// The maximum number of vnode sets per group and report.
const SETS_MAX: usize = 256;

/// The number of conflicts and their total waiting time, by sorted vnodes.
type Totals = BTreeMap<Vec<u32>, (u32, Duration)>;

/// The lock conflicts in one group since the last report.
#[derive(Debug, Default)]
pub(crate) struct ContentionTable(Mutex<Totals>);

impl ContentionTable {
    /// Records that a lock has delayed a write, if the write is a step of a cross-group transaction.
    pub(crate) fn record(&self, job: &WriteJob, delay: Duration) {
        let Some(vnodes) = accessed_vnodes(job) else {
            return;
        };
        let mut totals = self.lock();
        if totals.len() < SETS_MAX || totals.contains_key(&vnodes) {
            let (conflicts, wait) = totals.entry(vnodes).or_default();
            *conflicts = conflicts.saturating_add(1);
            *wait += delay;
        }
    }

    /// Returns and resets the figures.
    pub(crate) fn take(&self) -> impl Iterator<Item = Contention> + use<> {
        let totals = std::mem::take(&mut *self.lock()).into_iter();
        totals.map(|(vnodes, (conflicts, wait))| Contention {
            vnodes,
            conflicts,
            wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Totals> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

/// Returns the vnodes of all participants of a transaction, unless they are too many to colocate.
fn accessed_vnodes(job: &WriteJob) -> Option<Vec<u32>> {
    if !matches!(job.step, Some(Step::Join { .. } | Step::Settle { .. })) {
        return None;
    }
    let prepare = match Write::decode(job.encoded.clone()).ok()?.action? {
        WriteAction::Prepare(prepare) => prepare,
        WriteAction::Settle(settle) => settle.prepare?,
        _ => return None,
    };
    let all = txn::few_vnodes(&prepare)?;
    let vnodes = all.vnodes().iter().map(|vnode| vnode.0.into());
    Some(vnodes.collect())
}
