//! The model of request de-duplication and idempotency keys.

use std::collections::{BTreeMap, BTreeSet};

use caucus_api::shard::{Batch, Outcome, RequestId};

use super::super::super::{WriteRejection, WriteVerdict};
use super::ModelFault;

type ModelRequestId = (u64, u64);

/// The requests of one entry, kept while any of them is retained.
#[derive(Default)]
struct Executed {
    /// The highest revision, including evicted requests.
    revision: u64,
    remembered: BTreeMap<ModelRequestId, Outcome>,
}

struct ModelIdempotencyKey {
    time: u64,
    fingerprint: u64,
    outcome: Outcome,
}

pub(in super::super) struct Ids {
    pub(in super::super) floor: u64,
    entries: BTreeMap<u64, Executed>,
    /// The requests of the entry that is being applied.
    now: Executed,
    finished: BTreeMap<u64, u64>,
    /// All ids ever executed.
    ever: BTreeSet<ModelRequestId>,
    names: BTreeMap<ModelRequestId, ModelIdempotencyKey>,
    time: u64,
    items_max: usize,
}

impl Ids {
    pub(super) fn new(items_max: usize) -> Ids {
        Ids {
            floor: 0,
            entries: BTreeMap::new(),
            now: Executed::default(),
            finished: BTreeMap::new(),
            ever: BTreeSet::new(),
            names: BTreeMap::new(),
            time: 0,
            items_max,
        }
    }

    /// Returns the number of retained idempotency keys.
    pub(in super::super) fn names(&self) -> usize {
        self.names.len()
    }

    pub(super) fn begin(&mut self, batch: &Batch, fault: Option<ModelFault>) {
        for progress in &batch.progress {
            let below = self.finished.entry(progress.session).or_default();
            *below = progress.finished_below.max(*below);
            for entry in self.entries.values_mut() {
                let gone = |id: &ModelRequestId| id.0 == progress.session && id.1 < *below;
                entry.remembered.retain(|id, _| !gone(id));
            }
        }
        let newest = self.names.values().map(|name| name.time).max();
        self.time = match fault {
            Some(ModelFault::TimeGoesBack) => batch.time_ms,
            _ => batch.time_ms.max(newest.unwrap_or(0)),
        };
        if fault != Some(ModelFault::NeverForgetsNames) {
            self.names
                .retain(|_, name| name.time >= batch.forget_before_ms);
        }
    }

    pub(super) fn end(&mut self, index: u64, fault: Option<ModelFault>) {
        self.entries.insert(index, std::mem::take(&mut self.now));
        self.entries.retain(|_, entry| !entry.remembered.is_empty());
        while self.remembered() > self.items_max
            && let Some((_, oldest)) = self.entries.pop_first()
        {
            if fault != Some(ModelFault::NoFloor) {
                self.floor = self.floor.max(oldest.revision);
            }
        }
    }

    fn remembered(&self) -> usize {
        let counts = self.entries.values().map(|entry| entry.remembered.len());
        counts.sum()
    }

    /// Returns the verdict for a duplicate or expired id, without executing the request.
    pub(super) fn seen(
        &self,
        id: &RequestId,
        fingerprint: u64,
        fault: Option<ModelFault>,
    ) -> Option<WriteVerdict> {
        let name = (id.session, id.sequence);
        if fault == Some(ModelFault::ExecutesTwice) {
            return None;
        }
        if fingerprint != 0 {
            let known = self.names.get(&name)?;
            return Some(match known.fingerprint == fingerprint {
                true => WriteVerdict::Done(known.outcome),
                false => WriteVerdict::Refused(WriteRejection::IdempotencyKeyReused),
            });
        }
        let mut entries = self.entries.values().chain([&self.now]);
        if let Some(outcome) = entries.find_map(|entry| entry.remembered.get(&name)) {
            return Some(WriteVerdict::Done(*outcome));
        }
        let finished = self.finished.get(&id.session);
        let expired = finished.is_some_and(|below| id.sequence < *below) || id.stamp < self.floor;
        expired.then_some(WriteVerdict::Refused(WriteRejection::Expired))
    }

    pub(super) fn executed(&mut self, id: &RequestId, fingerprint: u64, outcome: Outcome) {
        let name = (id.session, id.sequence);
        if fingerprint != 0 {
            let stored = ModelIdempotencyKey {
                time: self.time,
                fingerprint,
                outcome,
            };
            self.names.insert(name, stored);
            return;
        }
        self.ever.insert(name);
        self.now.revision = self.now.revision.max(outcome.revision);
        self.now.remembered.insert(name, outcome);
    }
}
