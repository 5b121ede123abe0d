//! The invariants of an ordinary cluster, and the comparison of its keys with the acknowledged writes.

use std::sync::mpsc::{Receiver, TryRecvError};

use caucus_api::placement::consistency_check::Outcome;
use caucus_ring::GroupId;
use caucus_router::Router;
use futures::future::try_join_all;
use tokio::time::{Duration, Instant, sleep};

use super::fixtures;
use crate::careless::cluster::{OperatedCluster, RESPONSE_BOUND, RuleResult};
use crate::careless::machines::all_groups;
use crate::scene::deadline;
use crate::{judge, ledger};

/// The time within which the replicas must be identical, and their consistency checks complete, in ms.
const CONVERGENCE_BOUND: u64 = 60_000;

/// Stops the writers, and checks that the reports cover every lost write.
pub(super) fn check_writes(cluster: &mut OperatedCluster, writers: &[Receiver<()>]) -> RuleResult {
    let scene = cluster.world.scene.clone();
    scene.recorder.end();
    cluster.wait_until(RESPONSE_BOUND, |_| {
        writers
            .iter()
            .all(|it| it.try_recv() != Err(TryRecvError::Empty))
    })?;
    cluster.note("the operator reads the ledger");
    cluster.call(ledger::read_back(scene.clone(), cluster.router.clone()))?;
    let stored = scene.ledger.lock().stored.take().unwrap_or_default();
    let (wrong, lost) = scene.ledger.lock().check(&stored);
    wrong.iter().for_each(|why| cluster.note(why));
    if lost > 0 {
        cluster.count("reported-loss");
    }
    wrong
        .first()
        .map_or(Ok(()), |why| Err(format!("loss: {why}")))
}

pub(super) fn check(cluster: &mut OperatedCluster) -> RuleResult {
    let router = cluster.router.clone();
    // The later checks delete the leases and keys whose relations this one covers.
    let groups = Vec::from_iter(all_groups(&cluster.map).map(|it| it.id));
    let checks = Vec::from_iter(groups.into_iter().map(|it| verify(router.clone(), it)));
    let verified = cluster.call(try_join_all(checks))?;
    let routed = cluster.call(fixtures::check_routing(router.clone()))?;
    let leased = cluster.call(fixtures::check_leases(router))?;
    cluster.note(format!(
        "leases: {leased:?}; routing: {routed:?}; verification: {verified:?}"
    ));
    let checked = leased.and(routed).and(verified);
    checked.map_err(|why| format!("invariant: {why}"))?;
    let end = cluster.world.now + CONVERGENCE_BOUND;
    while let Some(why) = judge::divergence(&cluster.world) {
        if cluster.world.now >= end {
            return Err(format!("invariant: the replicas do not converge: {why}"));
        }
        cluster.wait(230)?;
    }
    Ok(())
}

/// Runs `caucus group verify` until a new check is complete, which rebalancing can prevent.
async fn verify(router: Router, group: GroupId) -> Result<(), String> {
    let end = Instant::now() + Duration::from_millis(CONVERGENCE_BOUND);
    let mut status = router.consistency(group, true, deadline()).await;
    let mut previous = status.as_ref().ok().map(|it| it.last.clone());
    while Instant::now() < end {
        sleep(Duration::from_millis(250)).await;
        if router.map().is_some_and(|map| map.is_gone(group)) {
            return Ok(());
        }
        let starts = !status.as_ref().is_ok_and(|it| it.is_checking);
        status = router.consistency(group, starts, deadline()).await;
        let Ok(response) = &status else { continue };
        let is_new = *previous.get_or_insert_with(|| response.last.clone()) != response.last;
        if let Some(check) = response.last.as_ref().filter(|_| is_new) {
            match check.outcome() {
                Outcome::Consistent if check.is_unreconciled => break,
                Outcome::Consistent if !check.is_partial => return Ok(()),
                Outcome::Consistent | Outcome::Incomplete => {}
                Outcome::Quarantined | Outcome::Mismatch => break,
            }
        }
    }
    Err(format!(
        "the verification of group {group} ends with {status:?}"
    ))
}
