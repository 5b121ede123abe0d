//! The scenario of overlaps that random faults miss, because they need an idle watch or a large move. It uses the cluster
//! of the fairness phase without a load.

mod leases;
#[cfg(test)]
mod read_errors;
mod retention;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{Abort, MoveVnodes, SetRoute};
use caucus_api::txn::{TxnBuilder, below};
use caucus_engine::{Space, keys};
use caucus_ring::{ClusterMap, GroupId, Revision, Rule, RuleEntry, wire};
use caucus_router::Router;
use caucus_router::watch::{End, WatchSpec, WatchUpdate};
use tokio::time::{Duration, sleep};

use super::load::SteadyLoad;
use super::prober::{describe, require};
use super::run::{FRONT, boot, is_ready, plan};
use crate::host::Host;
use crate::judge;
use crate::run::look;
use crate::scene::{deadline, put};
use crate::trace::Trace;
use crate::world::SimWorld;

/// The length of a step, in ms. A change of the rules must fit into [`RESPONSE_DELAY_MAX`].
const STEP: u64 = 4;
/// The time within which a change must be complete, in ms.
const CHANGE_BOUND: u64 = 30_000;
/// The time within which a watch receives the events and the position of every group, in ms.
const POLL_BOUND: u64 = 3000;
/// A router abandons a poll soon after this time, in ms.
const RESPONSE_DELAY_MAX: u64 = 1200;
/// The number of keys in a large directory, which one log entry cannot delete.
const LARGE_KEYS: usize = 2100;
const TXN_KEYS: usize = 300;
/// One in this many seeds runs the steps of [`retention`] instead, which vary little and wait for a long time.
const SEEDS_PER_RETENTION_RUN: u64 = 10;
/// The seeds with this remainder run the steps of [`leases`] instead, except in the search for a planted bug.
const LEASE_RUN_REMAINDER: u64 = 5;
const WATCHED: &str = "/watched/";
const UNWATCHED: &str = "/unwatched/";

type OverlapResult<T = ()> = Result<T, String>;
/// The revision of each event, and the end of the watch.
type WatchedRevisions = Receiver<Result<u64, End>>;

struct OverlapRun {
    world: SimWorld,
    random: fastrand::Rng,
}

pub(crate) fn simulate_overlaps(seed: u64, trace: Trace) -> SimWorld {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut plan = plan(seed, SteadyLoad::Committing, &mut random);
    (plan.step, plan.sync_max) = (STEP, STEP);
    plan.link_conditions.delay_min = STEP;
    plan.link_conditions.delay_max = random.u64(STEP..=2 * STEP);
    let is_retention_run = seed.is_multiple_of(SEEDS_PER_RETENTION_RUN);
    let is_lease_run =
        seed % SEEDS_PER_RETENTION_RUN == LEASE_RUN_REMAINDER && !caucus_planted::any();
    if is_retention_run || is_lease_run {
        plan.tuning.shard.move_bytes_per_second = retention::MOVE_BYTES_PER_SECOND;
    }
    let world = boot(plan, SteadyLoad::Committing, trace);
    let mut run = OverlapRun { world, random };
    let result = run.play(is_retention_run, is_lease_run);
    look(&mut run.world);
    match result {
        Ok(()) => judge::converge(&mut run.world),
        Err(why) => run.world.fail(why),
    }
    look(&mut run.world);
    run.world
}

impl OverlapRun {
    fn play(&mut self, is_retention_run: bool, is_lease_run: bool) -> OverlapResult {
        self.until("the start", |world| world.hosts.iter().all(is_ready))?;
        if is_retention_run {
            return self.overtake_pinned_work();
        }
        if is_lease_run {
            return self.move_leases();
        }
        let watch = self.watch()?;
        for round in 0..self.random.u8(2..=4) {
            self.change_under_idle_watch(&watch, round)?;
        }
        self.delay_response_past_rule(&watch)?;
        self.interrupt_purge()
    }

    /// Opens a watch across all groups. In half of the runs, its router also keeps replacing other watches.
    fn watch(&mut self) -> OverlapResult<WatchedRevisions> {
        let front = &self.world.hosts[FRONT];
        let router = front.alive().ok_or("the router has stopped")?.router;
        if self.random.bool() {
            front.spawn(churn(router, self.random.fork()));
        }
        let watch = self.spawn_watch(prefix_watch(WATCHED))?;
        self.world.wait(POLL_BOUND, |_| false);
        Ok(watch)
    }

    /// Starts a task that opens a watch and reads its events without delay.
    fn spawn_watch(&self, spec: WatchSpec) -> OverlapResult<WatchedRevisions> {
        let front = &self.world.hosts[FRONT];
        let router = front.alive().ok_or("the router has stopped")?.router;
        let (mut watches, (sender, receiver)) = (router.watches(), channel());
        front.spawn(async move {
            let opened = watches.open(1, &spec, deadline()).await;
            opened.expect("a healthy cluster opens a watch");
            loop {
                match watches.next().await.update {
                    WatchUpdate::Events { events, .. } => {
                        for event in events {
                            _ = sender.send(Ok(event.revision));
                        }
                    }
                    WatchUpdate::Ended(end) => _ = sender.send(Err(end)),
                }
            }
        });
        Ok(receiver)
    }

    /// Compacts the history above the watch's last event, and changes the routing. The watch must continue.
    fn change_under_idle_watch(&mut self, watch: &WatchedRevisions, round: u8) -> OverlapResult {
        self.write(self.in_all_groups(UNWATCHED)?)?;
        let revision = self.write(self.in_all_groups(UNWATCHED)?)?;
        self.world.wait(POLL_BOUND, |_| false);
        self.compact(revision)?;
        let prefix = format!("{WATCHED}idle-{round}/");
        let key = Bytes::from(format!("{prefix}key"));
        if self.random.bool() {
            let to = self.start_move(&key)?;
            self.until_map("a move", |map| {
                map.locate(&key).1 == to && map.pending().moves.is_empty()
            })?;
        } else {
            let old = self.start_rule(&prefix)?;
            self.until_map("a rule", |map| map.rules().version() > old)?;
        }
        self.put_watched(watch, &key)
    }

    /// Delays the event of a deletion until a new rule has relocated the key. The rule requires a compaction, so the
    /// watch may end, but it must not skip the event.
    fn delay_response_past_rule(&mut self, watch: &WatchedRevisions) -> OverlapResult {
        let prefix = format!("{WATCHED}late-{}/", self.random.u16(..));
        let key = Bytes::from(format!("{prefix}key"));
        self.put_watched(watch, &key)?;
        let map = self.map()?;
        let leader = self.world.leaders.newest(map.locate(&key).1.0);
        let (_, leader) = leader.ok_or("a group has no leader")?;
        self.world.wire.cut_all(&[(leader, FRONT)]);
        let revision = self.write(self.in_all_groups(WATCHED)?.remove(&key))?;
        let next = self.write(self.in_all_groups(UNWATCHED)?)?;
        self.compact(next)?;
        let old = self.start_rule(&prefix)?;
        let has_rule = |map: &ClusterMap| map.rules().version() > old;
        self.world.wait(RESPONSE_DELAY_MAX, |world| {
            map_of(&world.hosts[FRONT]).is_some_and(|map| has_rule(&map))
        });
        self.world.wire.heal(leader, FRONT);
        self.until_map("a rule", has_rule)?;
        let mut received = self.receive(watch);
        let end = received.pop_if(|it| matches!(it, Err(End::Compacted { .. })));
        let is_complete = received == vec![Ok(revision); map.groups().len() + 1];
        match is_complete || (end.is_some() && received.is_empty()) {
            true => Ok(()),
            false => Err(format!("a delayed watch received {received:?}")),
        }
    }

    /// Aborts a large move after its copy. All nodes lose power when the destination has deleted a part of that copy.
    fn interrupt_purge(&mut self) -> OverlapResult {
        let directory = self.random.u16(..);
        let key = |number: usize| Bytes::from(format!("/large/{directory}/{number:04}"));
        let all = Vec::from_iter((0..LARGE_KEYS).map(key));
        for some in all.chunks(TXN_KEYS) {
            self.write(puts(some.iter()))?;
        }
        let (first, last) = (&all[0], &all[LARGE_KEYS - 1]);
        let (vnode, to) = (self.map()?.vnode(first).0, self.start_move(first)?);
        let has_copy = |world: &SimWorld, is_whole: bool| {
            let serving = world.hosts.iter().filter_map(|it| it.alive());
            serving.flat_map(|it| it.replicas.groups()).any(|it| {
                it.id() == to.0 && stores(&it, vnode, last) && stores(&it, vnode, first) == is_whole
            })
        };
        self.until("a copy", |world| has_copy(world, true))?;
        // The deletion may begin before the response arrives, and the flip may precede the request.
        let router = self.router()?;
        self.world.hosts[0].spawn(async move {
            drop(router.operate(Operation::Abort(Abort {}), deadline()).await);
        });
        if self
            .world
            .wait(CHANGE_BOUND, |world| has_copy(world, false))
        {
            self.world.faults.insert("interrupted-purge", 1);
            for host in self.world.nodes() {
                self.world.hosts[host].restart(true, 0);
            }
        }
        self.until_map("an abort", |map| map.pending().moves.is_empty())?;
        // The final check reads the leaders, so each group needs one.
        let groups = self.map()?.groups().len();
        self.until("an election", |world| {
            let serving = world.hosts.iter().filter_map(|it| it.alive());
            let replicas = serving.flat_map(|it| it.replicas.groups());
            replicas.filter(|it| it.leadership().here).count() > groups
        })?;
        self.world.wait(POLL_BOUND, |_| false);
        Ok(())
    }

    fn put_watched(&mut self, watch: &WatchedRevisions, key: &Bytes) -> OverlapResult {
        let revision = self.write(TxnBuilder::new().put(key, put(1)))?;
        let received = self.receive(watch);
        match received == [Ok(revision)] {
            true => Ok(()),
            false => Err(format!(
                "an idle watch received {received:?} for {revision}"
            )),
        }
    }

    fn receive(&mut self, watch: &WatchedRevisions) -> Vec<Result<u64, End>> {
        // The random part varies the age of the pending polls.
        self.world
            .wait(POLL_BOUND + self.random.u64(..1000), |_| false);
        watch.try_iter().collect()
    }

    /// Returns a transaction that puts one key in each group.
    fn in_all_groups(&self, prefix: &str) -> OverlapResult<TxnBuilder> {
        let map = self.map()?;
        let all = (0..256).map(|number| Bytes::from(format!("{prefix}{number}/key")));
        let by_group = BTreeMap::from_iter(all.map(|key| (map.locate(&key).1, key)));
        Ok(puts(by_group.values()))
    }

    /// Starts to move the vnode of a key, and returns the destination.
    fn start_move(&mut self, key: &[u8]) -> OverlapResult<GroupId> {
        let map = self.map()?;
        let (vnode, from) = map.locate(key);
        let others = Vec::from_iter(map.groups().iter().filter(|it| it.id != from));
        let to = self.random.choice(others).ok_or("no other group")?.id;
        let vnodes = vec![u32::from(vnode.0)];
        self.operate(Operation::MoveVnodes(MoveVnodes { vnodes, to: to.0 }))?;
        Ok(to)
    }

    /// Requests a rule that spreads a prefix over all vnodes, and returns the old version of the rules.
    fn start_rule(&mut self, prefix: &str) -> OverlapResult<u64> {
        let old = self.map()?.rules().version();
        let rule = wire::RuleEntry::from(&RuleEntry {
            prefix: prefix.into(),
            rule: Rule::WholeKey,
        });
        self.operate(Operation::SetRoute(SetRoute {
            prefix: rule.prefix.into(),
            kind: rule.kind,
            segments: rule.segments,
            version: None,
        }))?;
        Ok(old)
    }

    fn operate(&mut self, operation: Operation) -> OverlapResult {
        let router = self.router()?;
        let result = self.call(async move { router.operate(operation, deadline()).await })?;
        require(result.refusal.is_empty(), result.detail)
    }

    fn compact(&mut self, revision: u64) -> OverlapResult {
        let router = self.router()?;
        self.call(async move { router.compact(Revision(revision), deadline()).await })
    }

    fn write(&mut self, txn: TxnBuilder) -> OverlapResult<u64> {
        let router = self.router()?;
        let done = self
            .call(async move { router.txn(txn.build(), None, deadline()).await })?
            .done;
        require(done.problem.is_none(), &done)?;
        Ok(done.revision)
    }

    /// Runs a request on the first node, which keeps it away from the watch's router.
    fn call<T: Send + 'static, E: Debug + Send + 'static>(
        &mut self,
        request: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> OverlapResult<T> {
        let ((sender, receiver), request) = (channel(), Box::pin(request));
        self.world.hosts[0].spawn(async move {
            let result = request.await.map_err(describe);
            _ = sender.send(result);
        });
        for _ in 0..CHANGE_BOUND / STEP {
            self.world.step();
            if let Ok(result) = receiver.try_recv() {
                return result;
            }
        }
        Err("a request has not returned".to_owned())
    }

    fn router(&self) -> OverlapResult<Router> {
        Ok(self.world.hosts[0]
            .alive()
            .ok_or("a node has stopped")?
            .router)
    }

    fn map(&self) -> OverlapResult<Arc<ClusterMap>> {
        map_of(&self.world.hosts[0]).ok_or_else(|| "a node has no map".to_owned())
    }

    fn until(&mut self, what: &str, holds: impl Fn(&SimWorld) -> bool) -> OverlapResult {
        match self.world.wait(CHANGE_BOUND, holds) {
            true => Ok(()),
            false => Err(format!("{what} is incomplete at {} ms", self.world.now)),
        }
    }

    fn until_map(&mut self, what: &str, holds: impl Fn(&ClusterMap) -> bool) -> OverlapResult {
        self.until(what, |world| {
            world
                .hosts
                .iter()
                .all(|it| map_of(it).is_some_and(|map| holds(&map)))
        })
    }
}

fn map_of(host: &Host) -> Option<Arc<ClusterMap>> {
    host.alive()?.router.map()
}

fn stores(replica: &caucus_raft::Group, vnode: u16, key: &[u8]) -> bool {
    let view = replica.view();
    let stored = keys::current(view.storage(), vnode, key);
    matches!(view.engine().get(Space::State, &stored), Ok(Some(_)))
}

fn puts<'a>(keys: impl Iterator<Item = &'a Bytes>) -> TxnBuilder {
    keys.fold(TxnBuilder::new(), |txn, key| txn.put(key, put(1)))
}

fn prefix_watch(prefix: &str) -> WatchSpec {
    let span = below(&Bytes::from(prefix.to_owned()));
    WatchSpec {
        start: span.start,
        end: Some(span.end),
        ..WatchSpec::default()
    }
}

async fn churn(router: Router, mut random: fastrand::Rng) {
    let mut watches = router.watches();
    loop {
        let spec = prefix_watch(&format!("{UNWATCHED}{}", random.u8(..10)));
        // The request fails while the nodes restart.
        drop(watches.open(random.u64(..4), &spec, deadline()).await);
        sleep(Duration::from_millis(random.u64(10..200))).await;
    }
}
