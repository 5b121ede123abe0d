//! Runs one seed of follower mode: faults, healing, and the final checks.

use std::sync::Arc;

use caucus_follow::{FollowState, Phase};
use caucus_ring::GroupId;

use super::check::check;
use super::clients::FollowClient;
use super::link::SimSource;
use super::load::SourceLoad;
use super::operator::FollowOperator;
use super::stage::FollowStage;
use super::store::EtcdModel;
use crate::host::{ProcessHandles, Program};
use crate::judge;
use crate::nemesis::Nemesis;
use crate::plan::SimPlan;
use crate::run::look;
use crate::trace::Trace;
use crate::wire::HostId;
use crate::world::SimWorld;

/// The salt of the scenario's random stream.
const SALT: u64 = 0x666f_6c6c_6f77;
/// The timeout of each final check, in ms. A forced promotion gives an unknown lease a TTL of a minute.
const LIMIT: u64 = 120_000;
/// The time for which the clients of both sides continue in the final state, in ms.
const AFTER: u64 = 1500;
/// The interval between comparisons of the replicas, in ms.
const COMPARE_EVERY: u64 = 1000;
/// The maximum time from a change of the phase to the crash of the driver's node, in ms.
const KILL_WITHIN: u64 = 400;

/// The rare paths that a long run must reach, by their names in the summary.
pub(crate) const RARE_PATHS: [&str; 10] = [
    "planned-promotion",
    "forced-promotion",
    "lost-tail",
    "aborted-promotion",
    "late-fence",
    "caught-up",
    "stopped-following",
    "compacted-stream",
    "inherited-lease",
    "driver-kill",
];

/// Runs a seed. Returns its world, and the number of responses that were checked.
pub(crate) fn simulate(plan: SimPlan, trace: Trace) -> (SimWorld, usize) {
    let mut run = FollowRun::new(super::plan::adapt(plan), trace);
    run.inject_faults();
    if let Some(state) = run.finish() {
        let verdict = check(&run.stage.source.lock().store, &run.stage.log(), &state);
        match verdict {
            Ok(()) => run.count_paths(&state),
            Err(why) => run.world.fail(why),
        }
    }
    let checked = run.stage.log().sightings.len();
    (run.world, checked)
}

struct FollowRun {
    world: SimWorld,
    stage: Arc<FollowStage>,
    load: SourceLoad,
    random: fastrand::Rng,
}

impl FollowRun {
    fn new(plan: SimPlan, trace: Trace) -> FollowRun {
        let mut random = fastrand::Rng::with_seed(plan.seed ^ SALT);
        let operator = FollowOperator::draw(&mut random, plan.length);
        trace.record_event(0, format!("{plan:?} {operator:?}"));
        let mut store = EtcdModel::new();
        let load = SourceLoad::new(&plan, &mut store, random.fork());
        let source = SimSource::new(store, random.fork());
        let mut world = SimWorld::new(plan, trace);
        let stage = Arc::new(FollowStage::new(&world, source, random.fork()));
        let first_front = world.fronts().start;
        for (id, host) in world.hosts.iter_mut().enumerate() {
            host.program = match id < first_front {
                true => node(stage.clone()),
                false => front(stage.clone(), id, (id == first_front).then_some(operator)),
            };
            host.boot();
        }
        FollowRun {
            world,
            stage,
            load,
            random,
        }
    }

    /// Runs the source and all hosts for one step.
    fn step(&mut self) {
        let (now, is_over) = (self.world.now, self.stage.log().is_over);
        let mut side = self.stage.source.lock();
        side.advance(now);
        if !is_over {
            self.load.write(&mut side.store, now);
        }
        drop(side);
        self.world.step();
        look(&mut self.world);
    }

    fn run_for(&mut self, ms: u64) {
        let end = self.world.now + ms;
        while self.world.now < end {
            self.step();
        }
    }

    /// Runs until `find` returns a value. Returns `None` if the run has failed, or if that takes too long.
    fn expect<T>(&mut self, failure: &str, find: impl Fn(&FollowRun) -> Option<T>) -> Option<T> {
        let end = self.world.now + LIMIT;
        while self.world.wrong.is_empty() {
            if let Some(found) = find(self) {
                return Some(found);
            }
            self.step();
            if self.world.now >= end {
                let last = self.stage.log().last_event.clone();
                self.world.fail(format!("{failure}: {last}"));
            }
        }
        None
    }

    fn count(&mut self, fault: &'static str) {
        self.stage.trace(fault);
        *self.world.faults.entry(fault).or_default() += 1;
    }

    /// Injects faults for the length of the plan, and then heals them.
    fn inject_faults(&mut self) {
        self.expect("the cluster did not start serving", |run| {
            let map = run.world.hosts.last()?.alive()?.router.map()?;
            let is_active = map.groups().iter().all(|group| group.state.can_serve());
            (map.has_owners() && is_active).then_some(())
        });
        let mut nemesis = Nemesis::new(self.world.plan.seed);
        let end = self.world.now + self.world.plan.length;
        let (mut phases, mut kill_at) = (0, None);
        while self.world.now < end && self.world.wrong.is_empty() {
            let now = self.world.now;
            nemesis.act(&mut self.world);
            let fault = self.load.disturb(&mut self.stage.source.lock(), now);
            if let Some(fault) = fault {
                self.count(fault);
            }
            // Most phases are too short for a random fault to hit them.
            let seen = self.stage.log().phases.len();
            if std::mem::replace(&mut phases, seen) < seen && self.random.u8(0..4) == 0 {
                kill_at = Some(now + self.random.u64(0..KILL_WITHIN));
            }
            if kill_at.take_if(|at| *at <= now).is_some() {
                self.kill_driver(&mut nemesis);
            }
            self.step();
        }
        nemesis.heal(&mut self.world);
        self.stage.log().healed_at = Some(self.world.now);
        let mut side = self.stage.source.lock();
        (side.is_unreachable, side.has_faults) = (false, false);
    }

    /// Restarts the node of the placement leader, unless it has another fault.
    fn kill_driver(&mut self, nemesis: &mut Nemesis) {
        let leader = self.world.leaders.newest(GroupId::PLACEMENT.0);
        let host = leader.and_then(|(_, host)| nemesis.host(&self.world, host..host + 1));
        if let Some(host) = host {
            self.count("driver-kill");
            self.world.hosts[host].restart(false, u64::MAX);
        }
    }

    /// Requires progress after the faults, and returns the last state of the follower.
    fn finish(&mut self) -> Option<Arc<FollowState>> {
        let state = self.expect(
            "the promotion did not complete, and the source is not in charge",
            |run| run.stage.log().settled.clone(),
        )?;
        let is_promoted = state.promotions > 0;
        let writes = |run: &FollowRun| match is_promoted {
            true => run.stage.log().acknowledged().count() as u64,
            false => run.stage.source.lock().store.revision(),
        };
        let before = writes(self);
        self.run_for(AFTER);
        self.expect("the side in charge accepts no writes", |run| {
            (writes(run) > before).then_some(())
        })?;
        self.stage.log().is_over = true;
        let front = self.world.fronts().start;
        let process = self.expect("a router did not reconnect to its cluster", |run| {
            run.world.hosts[front].alive()
        })?;
        let client = FollowClient::new(&self.stage, &process.router);
        self.world.hosts[front].spawn(client.close(is_promoted));
        let failure = match is_promoted {
            true => "the leases did not expire with all their keys",
            false => "the follower did not catch up",
        };
        let last = self.expect(failure, |run| run.stage.log().closed)?;
        self.expect("a watch did not reach the last revision", |run| {
            let log = run.stage.log();
            let has_arrived = |host: HostId| log.watched.get(&host).is_some_and(|it| *it >= last);
            run.world.fronts().all(has_arrived).then_some(())
        })?;
        self.compare_replicas();
        Some(state)
    }

    fn compare_replicas(&mut self) {
        let end = self.world.now + LIMIT;
        while let Some(why) = judge::divergence(&self.world) {
            if self.world.now >= end {
                let why = format!("the replicas did not converge: {why}");
                return self.world.fail(why);
            }
            self.run_for(COMPARE_EVERY);
        }
    }

    /// Adds the rare paths that the run has reached to its summary.
    fn count_paths(&mut self, state: &FollowState) {
        let (side, log) = (self.stage.source.lock(), self.stage.log());
        let (store, is_promoted) = (&side.store, state.promotions > 0);
        let is_forced = state.diverged_at > 0;
        let has_been = |phase: Phase| log.phases.iter().any(|(_, name)| *name == phase.name());
        let inherited = store.keys_at(state.diverged_at).unwrap_or(store.keys());
        let has_leases = inherited.values().any(|record| record.lease != 0);
        let paths = [
            ("planned-promotion", is_promoted && !is_forced),
            ("forced-promotion", is_forced),
            (
                "lost-tail",
                is_forced && state.diverged_at < store.revision(),
            ),
            ("aborted-promotion", has_been(Phase::Aborting)),
            ("late-fence", store.late_fences > 0),
            ("caught-up", !is_promoted),
            ("stopped-following", log.stops > 0),
            ("compacted-stream", store.overtaken_streams > 0),
            ("inherited-lease", is_promoted && has_leases),
        ];
        let reached = paths.into_iter().filter(|(_, is_reached)| *is_reached);
        self.world.faults.extend(reached.map(|(name, _)| (name, 1)));
    }
}

fn node(stage: Arc<FollowStage>) -> Program {
    Arc::new(move |process: &ProcessHandles| {
        let follower = stage.follower(process);
        tokio::spawn(stage.clone().observe(follower.clone()));
        tokio::spawn(follower.drive(process.node));
    })
}

fn front(stage: Arc<FollowStage>, id: HostId, operator: Option<FollowOperator>) -> Program {
    Arc::new(move |process: &ProcessHandles| {
        let follower = stage.follower(process);
        let client = || FollowClient::new(&stage, &process.router);
        tokio::spawn(client().read_snapshots());
        tokio::spawn(client().read_accounts());
        tokio::spawn(client().watch(id));
        tokio::spawn(client().write(follower.clone()));
        if let Some(operator) = operator {
            tokio::spawn(operator.play(stage.clone(), follower));
        }
    })
}
