//! Starts the cluster of the fairness phase and its load, and runs the probes.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caucus_access::Accessor;
use caucus_ring::ClusterMap;
use caucus_router::RouterOptions;
use serde_json::{Value, json};

use super::load::{self, SteadyLoad};
use super::prober::{ProbeScript, Prober, ROOT, STEP};
use super::{changes, leases, operator, reads, recipes, writes};
use crate::host::{Host, Program};
use crate::plan::SimPlan;
use crate::run::look;
use crate::trace::Trace;
use crate::tuning::Tuning;
use crate::wire::{HostId, LinkConditions};
use crate::world::{SimWorld, settings};

const SALT: u64 = 0x6661_6972;
/// One node is free for a replica of each group.
const NODES: usize = 4;
/// The host without replicas. Its requests take the most hops, so it loses every race.
pub(super) const FRONT: HostId = NODES;
/// One group is free for a directory of the load.
const GROUPS: u32 = 4;
/// The time in which a load reaches its steady state, in ms.
const WARM_UP: u64 = 1000;
/// The timeout of the start and of each set of scripts, in ms. The bounds of the probes end a script earlier.
const LIMIT: u64 = 300_000;
/// The number of changes of the cluster in an abridged phase.
const CHANGES_DRAWN: usize = 2;

pub(crate) struct FairnessOptions {
    pub(crate) seed: u64,
    /// `None` lets the seed draw the load.
    pub(crate) load: Option<SteadyLoad>,
    /// Whether the seed draws only some changes of the cluster, which take the longest to simulate.
    pub(crate) is_abridged: bool,
}

/// Runs the phase. Returns its world, and the fields of its report.
pub(crate) fn simulate(options: &FairnessOptions, trace: Trace) -> (SimWorld, Value) {
    let mut random = fastrand::Rng::with_seed(options.seed ^ SALT);
    let drawn = SteadyLoad::draw(&mut random);
    let load = options.load.unwrap_or(drawn);
    let plan = plan(options.seed, load, &mut random);
    trace.record_event(0, format!("fairness phase: {load:?} {plan:?}"));
    let mut world = boot(plan, load, trace);
    world.wait(LIMIT, |world| world.hosts.iter().all(is_ready));
    let Some(probers) = clients(&world) else {
        world.fail("the cluster of the fairness phase did not start serving");
        look(&mut world);
        return (world, json!({}));
    };
    let results = Arc::default();
    let loaders = probers.iter().map(|prober| Prober {
        results: Arc::clone(&results),
        ..prober.clone()
    });
    let loaders = loaders.collect();
    let mut run = FairnessRun {
        world,
        probers,
        loaders,
        random,
        is_complete: true,
    };
    if run.execute(&[(FRONT, load::PREPARE)]) {
        run.start_load(load);
        run.probe(options.is_abridged);
    }
    run.finish(load)
}

pub(super) fn plan(seed: u64, load: SteadyLoad, random: &mut fastrand::Rng) -> SimPlan {
    // Over slow links, few transactions suffice to keep a key locked. A recipe takes many round trips.
    let delay_min = match load == SteadyLoad::Recipes {
        true => STEP,
        false => 2 * STEP,
    };
    let mut tuning = Tuning::default();
    // Colocation would turn the load into transactions of one group.
    tuning.limits.is_auto = false;
    SimPlan {
        nodes: NODES,
        voters: 3,
        groups: GROUPS,
        fronts: 1,
        step: STEP,
        link_conditions: LinkConditions {
            delay_min,
            // A longer delay is rounded up to the next step.
            delay_max: delay_min + random.u64(0..=1),
            loss: 0,
        },
        sync_max: STEP,
        rates: Vec::new(),
        tuning,
        kinds: Vec::new(),
        ..SimPlan::basic(seed, 0)
    }
}

pub(super) fn boot(plan: SimPlan, load: SteadyLoad, trace: Trace) -> SimWorld {
    let mut world = SimWorld::new(plan, trace);
    for (id, host) in world.hosts.iter_mut().enumerate() {
        let mut settings = settings(&world.plan, id);
        settings.roles.router = true;
        settings.raft = caucus_raft::Options::default();
        // A request may wait for the work that was queued before it, in each of two groups.
        settings.router.timeout =
            RouterOptions::default().timeout + Duration::from_millis(2 * load.backlog_ms());
        let program: Program = Arc::new(|_| ());
        let numbers = (world.plan.sync_max, 1000, world.plan.seed ^ id as u64);
        *host = Host::new(id, world.wire.clone(), settings, program, numbers);
        host.boot();
    }
    world
}

pub(super) fn is_ready(host: &Host) -> bool {
    let map = host.alive().and_then(|alive| alive.router.map());
    map.is_some_and(|map| {
        map.has_owners() && map.groups().iter().all(|group| group.state.can_serve())
    })
}

/// Returns a client for each host.
fn clients(world: &SimWorld) -> Option<Vec<Prober>> {
    let results = Arc::default();
    let client = |host: &Host| {
        let alive = host.alive().filter(|_| is_ready(host))?;
        let router = alive.router;
        let map = router.map()?;
        let directories = directories(&map);
        // Only a participant holds locks, so the lease has its home in one.
        let home = map.locate(directories[1].as_bytes()).1;
        Some(Prober {
            accessor: Accessor::new(router.clone(), alive.auth_cache, None),
            router,
            directories,
            lease: (1..1000).find(|id| map.owner(map.ring().lease_vnode(*id)) == home)?,
            results: Arc::clone(&results),
        })
    };
    world.hosts.iter().map(client).collect()
}

fn directories(map: &ClusterMap) -> Arc<[String]> {
    let mut groups = BTreeSet::new();
    let names = (0..1000).map(|number| format!("{ROOT}{number:03}/"));
    let firsts = names.filter(|name| groups.insert(map.locate(name.as_bytes()).1));
    firsts.take(3).collect()
}

struct FairnessRun {
    world: SimWorld,
    /// The clients of the probes, by host.
    probers: Vec<Prober>,
    /// The clients of the load, which have separate results.
    loaders: Vec<Prober>,
    random: fastrand::Rng,
    /// Whether every script has reached its end.
    is_complete: bool,
}

impl FairnessRun {
    fn start_load(&mut self, load: SteadyLoad) {
        let first_host = self.random.usize(..=FRONT);
        let start = |world: &SimWorld, number: usize| {
            let host = (first_host + number) % world.hosts.len();
            world.hosts[host].spawn(load.play(self.loaders[host].clone(), number));
        };
        for number in 0..load.clients() {
            start(&self.world, number);
        }
        self.world.wait(WARM_UP, |_| false);
        if load.has_lock_queue() {
            // By Little's law, the backlog needs as many clients as the saturated keys serve in that time.
            let before = self.loaders[0].results().successes;
            self.world.wait(load.backlog_ms(), |_| false);
            let served = self.loaders[0].results().successes - before;
            for number in load.clients()..served as usize {
                start(&self.world, number);
            }
        }
    }

    fn probe(&mut self, is_abridged: bool) {
        let node = self.random.usize(..NODES);
        let reads = reads::SCRIPTS.iter();
        let reads = reads.flat_map(|script| [(node, *script), (FRONT, *script)]);
        self.execute(&Vec::from_iter(reads));
        self.execute(&[(FRONT, operator::COMPACTION)]);
        let others = [
            writes::SCRIPTS,
            leases::SCRIPTS,
            recipes::SCRIPTS,
            operator::SCRIPTS,
        ];
        let others = others.concat().into_iter();
        let others = Vec::from_iter(others.map(|script| (self.random.usize(..=FRONT), script)));
        self.execute(&others);
        let mut changes = changes::SCRIPTS.to_vec();
        while is_abridged && changes.len() > CHANGES_DRAWN {
            changes.remove(self.random.usize(..changes.len()));
        }
        for change in changes {
            // An unfinished change would block the next ones.
            if !self.execute(&[(FRONT, change)]) {
                break;
            }
        }
    }

    /// Runs scripts concurrently, and returns whether all have reached their end.
    fn execute(&mut self, scripts: &[(HostId, ProbeScript)]) -> bool {
        let mut ends = Vec::new();
        for (host, script) in scripts {
            let end = Arc::new(OnceLock::<bool>::new());
            ends.push(end.clone());
            let running = script(self.probers[*host].clone());
            self.world.hosts[*host].spawn(async move {
                let is_complete = running.await.is_some();
                end.get_or_init(|| is_complete);
            });
        }
        // A task that panics also drops its reference.
        self.world.wait(LIMIT, |_| {
            ends.iter().all(|end| Arc::strong_count(end) == 1)
        });
        look(&mut self.world);
        let is_complete = ends.iter().all(|end| end.get() == Some(&true));
        self.is_complete &= is_complete;
        is_complete
    }

    fn finish(mut self, load: SteadyLoad) -> (SimWorld, Value) {
        let (probes, steady) = (self.probers[0].results(), self.loaders[0].results());
        let mut failures = Vec::new();
        for (owner, results) in [("", &probes), ("the load's ", &steady)] {
            let failed = results.failures.iter();
            failures.extend(failed.map(|(name, why)| format!("{owner}`{name}` {why}")));
        }
        if failures.is_empty() && (!self.is_complete || steady.successes == 0) {
            failures.push("a script or the load has not run to its end".to_owned());
        }
        if !failures.is_empty() {
            let (load, failures) = (load.name(), failures.join("; "));
            self.world
                .fail(format!("fairness under the load `{load}`: {failures}"));
        }
        let details = json!({
            "load": load.name(),
            "load_requests": steady.successes,
            "load_worst_ms": steady.worst_ms,
            "worst_ms": probes.worst_ms,
            "checked": probes.successes,
        });
        (self.world, details)
    }
}
