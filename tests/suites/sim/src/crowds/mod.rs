//! Crowds: hundreds of watches per router, which fall behind and resume together while the cluster changes.

mod watch;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_ring::Revision;
use caucus_router::Router;
use caucus_router::watch::{WatchMessage, Watches};
use tokio::time::{Instant, sleep, timeout_at};

use self::watch::CrowdWatch;
use crate::faults::SimFaultKind;
use crate::host::ProcessHandles;
use crate::scene::{Scene, deadline};
use crate::world::SimWorld;
use crate::{moves, nemesis, splits};

const CONNECTIONS_PER_FRONT: u64 = 8;
const WATCHES_PER_CONNECTION: u64 = 25;
/// The interval at which a connection reopens its ended watches.
const TICK: Duration = Duration::from_millis(200);
/// The longest pause of a slow consumer, in ticks. It exceeds the time after which a router ends a stalled watch.
const PAUSE_TICKS_MAX: u32 = 175;
/// The interval between two disturbances, in ms.
const DISTURBANCE_INTERVAL: u64 = 3_000;
/// The time from the last write of a healed cluster until every watch must have reached it, in ms.
const CATCH_UP_MAX: u64 = 10_000;

/// The watches of one connection, which survive restarts of their router. A watch's index is its ID.
type ConnectionWatches = Arc<Mutex<Vec<CrowdWatch>>>;

/// The crowds of a run.
#[derive(Default)]
pub(crate) struct Crowds {
    connections: Mutex<Vec<ConnectionWatches>>,
    /// The end of the last disconnection, in ms, or 0 while the crowds are connected.
    disconnected_until: AtomicU64,
    /// The number of watches that have ended as compacted.
    compacted: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}

/// Adds a crowd to the workloads of each front, if the plan has crowds.
pub(crate) fn install(world: &mut SimWorld) {
    if !world.plan.has_crowds() {
        return;
    }
    let mut random = fastrand::Rng::with_seed(world.plan.seed ^ 0x6372_6f77);
    let mut numbers = 0_u64..;
    // A quiet front must have no watches.
    let fronts = world.plan.fronts - usize::from(world.plan.has_quiet);
    for front in world.fronts().take(fronts) {
        let mut own: Vec<ConnectionWatches> = Vec::new();
        for _ in 0..CONNECTIONS_PER_FRONT {
            let numbers = numbers.by_ref().take(WATCHES_PER_CONNECTION as usize);
            let watches = numbers.map(|it| CrowdWatch::draw(it, &world.plan, &mut random));
            own.push(Arc::new(Mutex::new(watches.collect())));
        }
        lock(&world.scene.crowds.connections).extend_from_slice(&own);
        let (scene, others) = (world.scene.clone(), world.hosts[front].program.clone());
        let seeds = Mutex::new(random.fork());
        world.hosts[front].program = Arc::new(move |handles: &ProcessHandles| {
            others(handles);
            for (index, states) in own.iter().enumerate() {
                let connection = CrowdConnection {
                    scene: scene.clone(),
                    router: handles.router.clone(),
                    watches: handles.router.watches(),
                    states: states.clone(),
                    closed: (0..WATCHES_PER_CONNECTION).collect(),
                    random: lock(&seeds).fork(),
                };
                tokio::spawn(connection.run(index.is_multiple_of(4)));
            }
        });
    }
}

/// Disconnects the crowds, or changes the cluster under them, more often than the nemesis would. Runs once per step.
pub(crate) fn disturb(world: &SimWorld) {
    let disconnected_until = &world.scene.crowds.disconnected_until;
    if disconnected_until.load(Relaxed) <= world.now {
        disconnected_until.store(0, Relaxed);
    }
    if !world.plan.has_crowds() || world.now % DISTURBANCE_INTERVAL >= world.plan.step {
        return;
    }
    let mut random = fastrand::Rng::with_seed(world.plan.seed.rotate_left(32) ^ world.now);
    let host = world.fronts().start;
    match random.u8(..8) {
        0 | 1 => disconnected_until.store(world.now + random.u64(300..5_000), Relaxed),
        2 | 3 => nemesis::compact(world, host, random.u64(0..300)),
        4 => splits::split(world, host, random),
        _ => moves::move_vnodes(world, host, random),
    }
}

/// Requires every watch to reach the last write in time, and completes the history.
pub(crate) fn check(world: &mut SimWorld) {
    let scene = world.scene.clone();
    let connections = lock(&scene.crowds.connections).clone();
    let until = scene.until.load(Relaxed);
    let late = || {
        connections
            .iter()
            .find_map(|states| lock(states).iter().find_map(|it| it.lag(until)))
    };
    world.wait(CATCH_UP_MAX, |_| late().is_none());
    if let Some(lag) = late() {
        world.fail(format!("{CATCH_UP_MAX} ms after the last write, {lag}"));
    }
    for states in &connections {
        lock(states).iter_mut().for_each(|it| it.flush(&scene));
    }
    let watches = connections.len() as u64 * WATCHES_PER_CONNECTION;
    let counts = [
        (SimFaultKind::Crowd.name(), watches),
        ("compacted-watch", scene.crowds.compacted.load(Relaxed)),
    ];
    world
        .faults
        .extend(counts.into_iter().filter(|it| it.1 > 0));
}

/// One consumer. It never reopens a silent watch, so a watch that the router has forgotten stays behind.
struct CrowdConnection {
    scene: Arc<Scene>,
    router: Router,
    watches: Watches,
    states: ConnectionWatches,
    /// The watches to open at the next tick.
    closed: Vec<u64>,
    random: fastrand::Rng,
}

impl CrowdConnection {
    async fn run(mut self, is_slow: bool) {
        let mut pause = 0_u32;
        while !self.scene.recorder.is_over() {
            if pause > 0 {
                pause -= 1;
                sleep(TICK).await;
            } else if self.scene.crowds.disconnected_until.load(Relaxed) > 0 {
                self.watches = self.router.watches();
                self.closed = (0..WATCHES_PER_CONNECTION).collect();
                sleep(TICK).await;
            } else if is_slow && self.random.u8(..40) == 0 {
                pause = self.random.u32(..=PAUSE_TICKS_MAX);
            } else {
                self.vary();
                self.tick().await;
            }
        }
        while !self.request_final_progress() {
            self.tick().await;
        }
    }

    /// Occasionally restarts a watch at another revision, or requests its progress.
    fn vary(&mut self) {
        let id = self.random.u64(..WATCHES_PER_CONNECTION);
        let highest = self.router.highest();
        match self.random.u8(..30) {
            0 if self.watches.close(id) => {
                let distance_max = 1_u64 << self.random.u8(..12);
                let after = highest.0.saturating_sub(self.random.u64(..distance_max));
                lock(&self.states)[id as usize].restart(&self.scene, after);
                self.closed.push(id);
            }
            1..=3 => self.watches.reach(id, highest),
            _ => {}
        }
    }

    /// Returns whether all watches have reached the last write. Those that cover its key get no progress request.
    fn request_final_progress(&mut self) -> bool {
        let until = self.scene.until.load(Relaxed);
        let mut has_arrived = until > 0;
        for (id, state) in (0_u64..).zip(lock(&self.states).iter()) {
            if state.lag(until).is_some() {
                has_arrived = false;
                if !state.covers_last_write() {
                    self.watches.reach(id, Revision(until));
                }
            }
        }
        has_arrived
    }

    async fn tick(&mut self) {
        for id in std::mem::take(&mut self.closed) {
            let spec = lock(&self.states)[id as usize].spec();
            if self.watches.open(id, &spec, deadline()).await.is_err() {
                self.closed.push(id);
            }
        }
        let end = Instant::now() + TICK;
        while let Ok(message) = timeout_at(end, self.watches.next()).await {
            self.receive(message);
        }
    }

    fn receive(&mut self, message: WatchMessage) {
        let id = message.watch;
        if !lock(&self.states)[id as usize].receive(&self.scene, message.update) {
            self.closed.push(id);
        }
    }
}
