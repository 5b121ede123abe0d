//! Registers the destination of a move with the leases of the moving keys.

use std::collections::{BTreeMap, BTreeSet};

use caucus_api::shard::{LeaseStep, Txn};
use caucus_api::txn::lease_step;
use caucus_api::{LeaseStepKind, ProblemKind, TxnOp};
use caucus_ring::{ClusterMap, VnodeMove};
use caucus_state::departure::{Departure, LeaseGrantId};
use futures::future::join_all;
use tokio::time::Instant;

use super::REQUEST_TIMEOUT;
use crate::txn::TxnCoordinator;

/// The maximum number of leases registered in one transaction.
const LEASES_MAX: usize = 500;

/// The registrations of one move.
pub(super) struct LeaseRegistrations<'a> {
    txns: &'a TxnCoordinator,
    map: &'a ClusterMap,
    known: &'a VnodeMove,
    /// Leases whose home groups know that the destination has keys attached to them.
    registered: BTreeSet<LeaseGrantId>,
    /// Whether the last registration has failed or was interrupted.
    pub(super) is_incomplete: bool,
    /// The number of registrations that have failed.
    pub(super) failures: usize,
}

impl<'a> LeaseRegistrations<'a> {
    pub(super) fn new(txns: &'a TxnCoordinator, map: &'a ClusterMap, known: &'a VnodeMove) -> Self {
        LeaseRegistrations {
            txns,
            map,
            known,
            registered: BTreeSet::new(),
            is_incomplete: false,
            failures: 0,
        }
    }

    /// Registers the destination with the home groups of leases that have keys in the moving vnodes. Returns `false` if
    /// a registration failed, for example because the lease is ending.
    pub(super) async fn register(&mut self, copy: &Departure) -> bool {
        let mut homes: BTreeMap<u32, Vec<LeaseGrantId>> = BTreeMap::new();
        for lease in copy.leases().difference(&self.registered) {
            let home = self.map.owner(self.map.ring().lease_vnode(lease.0));
            if home != self.known.to {
                homes.entry(home.0).or_default().push(*lease);
            }
        }
        self.is_incomplete = true;
        let groups = homes.iter();
        let done = join_all(groups.map(|(home, leases)| self.register_live(*home, leases))).await;
        self.registered.extend(done.into_iter().flatten());
        let mut wanted = homes.values().flatten();
        self.is_incomplete = wanted.any(|lease| !self.registered.contains(lease));
        self.failures += usize::from(self.is_incomplete);
        !self.is_incomplete
    }

    /// Returns the registered leases. One ending lease fails its batch, whose leases are then registered concurrently: in
    /// sequence, they would take so long that the next pass would find ending leases again.
    async fn register_live(&self, home: u32, leases: &[LeaseGrantId]) -> Vec<LeaseGrantId> {
        let mut registered = Vec::new();
        for batch in leases.chunks(LEASES_MAX) {
            if self.register_at(home, batch).await {
                registered.extend_from_slice(batch);
                continue;
            }
            let done = join_all(batch.chunks(1).map(|one| self.register_at(home, one))).await;
            let results = batch.iter().zip(done);
            registered.extend(results.filter_map(|(lease, is_done)| is_done.then_some(*lease)));
        }
        registered
    }

    async fn register_at(&self, home: u32, leases: &[LeaseGrantId]) -> bool {
        let steps = leases.iter().map(|(id, grant)| {
            let step = LeaseStep {
                group: self.known.to.0,
                grant: *grant,
                ..lease_step(LeaseStepKind::Register, *id)
            };
            TxnOp::Lease(step).into()
        });
        let register = Txn {
            then: steps.collect(),
            ..Txn::default()
        };
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let done = self.txns.run_txn_in(home, register, deadline).await;
        // After the flip, only the destination can delete the keys of an ended lease, so the copy must not wait for that.
        let skips_ended = self.known.is_flipped && leases.len() == 1;
        let is_harmless = |kind: ProblemKind| skips_ended && kind == ProblemKind::LeaseNotFound;
        done.is_ok_and(|done| done.problem.is_none_or(|it| is_harmless(it.kind())))
    }
}
