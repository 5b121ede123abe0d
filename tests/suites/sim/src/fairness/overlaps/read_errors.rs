//! The cluster rebuilds a replica with a lasting read error, within the limits of `balance.auto_rebuild`.

use std::sync::PoisonError;

use bytes::Bytes;
use caucus_api::txn::{TxnBuilder, below};
use caucus_engine::{Space, keys};
use caucus_placement::catalog::AUTOMATIC_REBUILDS_MAX;
use caucus_ring::{GroupId, ReplicaId, Revision};
use caucus_router::Listing;

use super::{FRONT, OverlapResult, OverlapRun, POLL_BOUND, SteadyLoad, boot, is_ready, plan};
use crate::host::ProcessHandles;
use crate::judge;
use crate::run::look;
use crate::scene::{deadline, put};
use crate::trace::Trace;
use crate::wire::HostId;
use crate::{TURN, entropy};

const DIRECTORY: &str = "/unreadable/keys/";
/// The time after which a series of read errors is lasting, in ms.
const LASTING_AFTER: u64 = 60_000;
/// The time from the first read error within which the old replica leaves its group, in ms.
const REMOVAL_BOUND: u64 = LASTING_AFTER + 20_000;
const REQUEST_INTERVAL: u64 = 1000;

/// A cluster in which one node's replicas of one group become unreadable.
struct UnreadableCase {
    run: OverlapRun,
    group: GroupId,
    /// The host that leads the group at first.
    victim: HostId,
}

impl UnreadableCase {
    fn start(auto_rebuild: bool) -> OverlapResult<UnreadableCase> {
        entropy::seed(1);
        let mut random = fastrand::Rng::with_seed(1);
        let mut plan = plan(1, SteadyLoad::Committing, &mut random);
        plan.tuning.limits.auto_rebuild = auto_rebuild;
        let world = boot(plan, SteadyLoad::Committing, Trace::new(false));
        let mut run = OverlapRun { world, random };
        run.until("the start", |world| world.hosts.iter().all(is_ready))?;
        let key = Bytes::from(format!("{DIRECTORY}first"));
        run.write(TxnBuilder::new().put(&key, put(1)))?;
        run.world.wait(POLL_BOUND, |_| false);
        let group = run.map()?.locate(&key).1;
        let leader = run.world.leaders.newest(group.0);
        let (_, victim) = leader.ok_or("the group has no leader")?;
        Ok(UnreadableCase { run, group, victim })
    }

    fn process(&self, host: HostId) -> OverlapResult<ProcessHandles> {
        let alive = self.run.world.hosts[host].alive();
        alive.ok_or_else(|| format!("host {host} has stopped"))
    }

    /// Returns the victim's replica according to the map.
    fn replica(&self) -> OverlapResult<Option<ReplicaId>> {
        let (map, node) = (self.run.map()?, self.process(self.victim)?.node);
        let replica = map.group(self.group).and_then(|it| it.replica_on(node));
        Ok(replica.map(|it| it.id))
    }

    /// Sends a request that needs the state of a replica. A listing leaves a leader running, and a write stops a follower.
    fn send_request(&self, replica: ReplicaId) -> OverlapResult {
        let replicas = self.process(self.victim)?.replicas;
        let running = replicas.group(self.group.0, replica.0);
        let is_leader = running.is_some_and(|it| it.leadership().here);
        let router = self.process(FRONT)?.router;
        let key = Bytes::from(format!("{DIRECTORY}{}", self.run.world.now));
        self.run.world.hosts[FRONT].spawn(async move {
            if is_leader {
                let span = below(&Bytes::from(DIRECTORY));
                let listing = Listing {
                    start: span.start,
                    end: span.end,
                    limit: 1,
                    ..Listing::default()
                };
                drop(router.list(&listing, Revision(0), deadline()).await);
            } else {
                let txn = TxnBuilder::new().put(&key, put(1));
                drop(router.txn(txn.build(), None, deadline()).await);
            }
        });
        Ok(())
    }

    /// Makes the state of the victim's replica unreadable, and returns that replica.
    fn break_replica(&self) -> OverlapResult<ReplicaId> {
        let replica = self.replica()?.ok_or("the victim has no replica")?;
        let replicas = self.process(self.victim)?.replicas;
        let running = replicas.group(self.group.0, replica.0);
        let storage = running.ok_or("the replica has stopped")?.view().storage();
        let engine = &self.run.world.hosts[self.victim].engine;
        engine.fail_reads(Space::State, keys::prefix_range(storage));
        Ok(replica)
    }

    /// Breaks the victim's replica, and returns whether the cluster removes it.
    fn fail_replica(&mut self) -> OverlapResult<bool> {
        let replica = self.break_replica()?;
        let replicas = self.process(self.victim)?.replicas;
        let start = self.run.world.now;
        while self.replica()? == Some(replica) {
            if self.run.world.now >= start + REMOVAL_BOUND {
                assert_eq!(replicas.unreadable_replicas().len(), 1);
                return Ok(false);
            }
            self.send_request(replica)?;
            self.run.world.wait(REQUEST_INTERVAL, |_| false);
        }
        assert!(self.run.world.now >= start + LASTING_AFTER);
        Ok(true)
    }

    /// Waits until the victim has a voter with the state of the other replicas.
    fn await_rebuild(&mut self) -> OverlapResult {
        let (group, node) = (self.group, self.process(self.victim)?.node);
        self.run.until_map("a rebuild", |map| {
            let replica = map.group(group).and_then(|it| it.replica_on(node));
            replica.is_some_and(|it| it.role.votes()) && map.pending().replicas.is_empty()
        })?;
        judge::converge(&mut self.run.world);
        look(&mut self.run.world);
        assert_eq!(self.run.world.wrong, Vec::<String>::new());
        Ok(())
    }
}

#[test]
fn an_unreadable_replica_is_rebuilt_until_the_limit() -> OverlapResult {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut case = UnreadableCase::start(true)?;
    for round in 0..AUTOMATIC_REBUILDS_MAX {
        assert!(case.fail_replica()?, "rebuild {round} has not started");
        case.await_rebuild()?;
    }
    assert!(!case.fail_replica()?, "a rebuild has exceeded the limit");
    Ok(())
}

#[test]
fn an_unreadable_replica_stays_without_auto_rebuild_but_stops_leading() -> OverlapResult {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut case = UnreadableCase::start(false)?;
    assert!(!case.fail_replica()?);
    let leader = case.run.world.leaders.newest(case.group.0);
    assert!(leader.is_some_and(|(_, host)| host != case.victim));
    Ok(())
}

#[test]
fn a_node_starts_with_an_unreadable_placement_replica_and_rebuilds_it() -> OverlapResult {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut case = UnreadableCase::start(true)?;
    case.group = GroupId::PLACEMENT;
    let leader = case.run.world.leaders.newest(case.group.0);
    (_, case.victim) = leader.ok_or("the placement group has no leader")?;
    let (node, replica) = (case.process(case.victim)?.node, case.break_replica()?);
    case.run.world.hosts[case.victim].restart(false, u64::MAX);
    case.run.world.wait(LASTING_AFTER, |_| false);
    case.run.until_map("a new replica", |map| {
        let current = map.placement().replica_on(node);
        current.is_some_and(|it| it.id != replica)
    })?;
    case.await_rebuild()
}
