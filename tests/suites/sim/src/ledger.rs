//! A workload whose checks permit the loss that a group recovery declares, and nothing else.
//!
//! Every write creates one or two new keys, so the final state shows exactly which writes have survived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::txn::TxnBuilder;
use caucus_ring::{ClusterMap, Revision};
use caucus_router::{Listing, RecoveryReport, Router, Transacted};
use tokio::time::sleep;

use crate::scene::{Scene, deadline, put};

pub(crate) const PREFIX: &str = "/ledger/";
pub(crate) const DIRECTORIES: u64 = 12;
/// The maximum pause between two writes of a client, in ms.
const PAUSE_MAX: u64 = 300;

/// The writes of all clients, and what the recovery has declared.
#[derive(Default)]
pub(crate) struct Ledger(Mutex<LedgerState>);

#[derive(Default)]
pub(crate) struct LedgerState {
    writes: Vec<LedgerWrite>,
    /// The highest acknowledged revision.
    highest: u64,
    /// Each report, with the map at that time and the number of writes that had started.
    declared: Vec<(RecoveryReport, Arc<ClusterMap>, usize)>,
    /// The final keys with their revisions.
    pub(crate) stored: Option<BTreeMap<String, u64>>,
}

struct LedgerWrite {
    keys: Vec<String>,
    /// The highest acknowledged revision when the write started.
    after: u64,
    acknowledged: Option<u64>,
}

impl Ledger {
    pub(crate) fn lock(&self) -> MutexGuard<'_, LedgerState> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

/// Writes until the workload ends.
pub(crate) async fn play(scene: Arc<Scene>, router: Router, number: u64) {
    let mut random = fastrand::Rng::with_seed(scene.plan.seed ^ 0x6c65_6467 ^ number << 32);
    while !scene.recorder.is_over() {
        let (index, txn) = {
            let mut ledger = scene.ledger.lock();
            let (index, after) = (ledger.writes.len(), ledger.highest);
            let parts = scene.plan.key_names(index as u64, random.u8(1..=2).into());
            let key = |part| format!("{PREFIX}{}/{index}-{part}", random.u64(0..DIRECTORIES));
            let keys: Vec<String> = parts.into_iter().map(key).collect();
            let add = |txn: TxnBuilder, key: &String| txn.put(&key.clone().into(), put(index));
            let txn = keys.iter().fold(TxnBuilder::new(), add).build();
            ledger.writes.push(LedgerWrite {
                keys,
                after,
                acknowledged: None,
            });
            (index, txn)
        };
        let response = router.txn(txn, None, deadline()).await;
        let response = response.or_else(Transacted::revision_only).ok();
        if let Some(response) = response.filter(|response| response.done.problem.is_none()) {
            let mut ledger = scene.ledger.lock();
            ledger.highest = ledger.highest.max(response.done.revision);
            ledger.writes[index].acknowledged = Some(response.done.revision);
        }
        sleep(Duration::from_millis(random.u64(0..PAUSE_MAX))).await;
    }
}

/// Reads the final state. The listing waits for locks, so it also shows that none has leaked.
pub(crate) async fn read_back(scene: Arc<Scene>, router: Router) {
    let mut stored = BTreeMap::new();
    let mut listing = Listing {
        start: PREFIX.into(),
        end: "/ledger0".into(),
        limit: PAGE_KEYS_MAX,
        ..Listing::default()
    };
    loop {
        let Ok(page) = router.list(&listing, Revision(0), deadline()).await else {
            sleep(Duration::from_millis(200)).await;
            continue;
        };
        for item in page.items {
            let revision = item.record.map_or(0, |record| record.mod_revision);
            stored.insert(String::from_utf8_lossy(&item.key).into_owned(), revision);
        }
        match page.next {
            Some(next) => listing.start = next,
            None => break,
        }
    }
    scene.ledger.lock().stored = Some(stored);
}

impl LedgerState {
    pub(crate) fn declare(&mut self, report: RecoveryReport, map: Arc<ClusterMap>) {
        self.declared.push((report, map, self.writes.len()));
    }

    /// Forgets the plans of a recovery that has not taken place.
    pub(crate) fn withdraw_reports(&mut self) {
        self.declared.clear();
    }

    /// Whether a report permits the loss of a key that a write has created at `revision`.
    fn may_lose(&self, index: usize, key: &str, revision: u64) -> bool {
        let mut later = self.declared.iter().filter(|it| index < it.2);
        later.any(|(report, map, _)| Self::permits_loss(report, map, key, revision))
    }

    fn permits_loss(report: &RecoveryReport, map: &ClusterMap, key: &str, revision: u64) -> bool {
        let (vnode, owner) = map.locate(key.as_bytes());
        let moves = map.pending().moves.values();
        let moves = moves.filter(|known| known.vnodes.contains(vnode, key.as_bytes()));
        let mut groups = moves
            .flat_map(|known| [known.from, known.to])
            .chain([owner]);
        groups.any(|group| {
            let recovered = report.groups.iter().find(|it| it.group == group.0);
            let complete = recovered.and_then(|it| it.complete_revision);
            complete.is_some_and(|complete| revision > complete)
        })
    }

    /// Whether a report says that the transaction at `revision` may be partly applied.
    fn may_be_partial(&self, revision: u64) -> bool {
        let mut bounds = self
            .declared
            .iter()
            .filter_map(|it| it.0.consistent_revision);
        bounds.any(|consistent| revision > consistent)
    }

    /// Returns the keys of the acknowledged writes, with their revisions.
    pub(crate) fn acknowledged(&self) -> Vec<(String, u64)> {
        let mut keys = Vec::new();
        for write in &self.writes {
            if let Some(revision) = write.acknowledged {
                keys.extend(write.keys.iter().map(|key| (key.clone(), revision)));
            }
        }
        keys
    }

    /// Returns the violations, and the number of acknowledged writes that are lost.
    pub(crate) fn check(&self, stored: &BTreeMap<String, u64>) -> (Vec<String>, u64) {
        let (mut wrong, mut lost, mut revisions) = (Vec::new(), 0, BTreeSet::new());
        for (index, write) in self.writes.iter().enumerate() {
            let found = write.keys.iter().find_map(|key| stored.get(key).copied());
            let Some(revision) = write.acknowledged.or(found) else {
                continue;
            };
            let name = format!(
                "recovery: the write of {:?} at revision {revision}",
                write.keys
            );
            if !revisions.insert(revision) || revision <= write.after {
                wrong.push(format!(
                    "{name} repeats a revision, or follows {}",
                    write.after
                ));
            }
            let missing = write.keys.iter().filter(|key| !stored.contains_key(*key));
            let missing: Vec<&String> = missing.collect();
            lost += u64::from(!missing.is_empty() && write.acknowledged.is_some());
            let may_lose = |key: &String| self.may_lose(index, key, revision);
            // The group of the smallest key decides. If it has lost the decision, participants without a Commit abort.
            let is_aborted = found.is_none() && write.keys.iter().min().is_some_and(may_lose);
            if !is_aborted && !missing.iter().copied().all(may_lose) {
                wrong.push(format!(
                    "{name} lacks {missing:?}, which no report declared"
                ));
            }
            if found.is_some() && !missing.is_empty() && !self.may_be_partial(revision) {
                wrong.push(format!(
                    "{name} is partly applied, which no report declared"
                ));
            }
        }
        if revisions.is_empty() {
            wrong.push("recovery: no write of the ledger succeeded".to_owned());
        }
        (wrong, lost)
    }
}
