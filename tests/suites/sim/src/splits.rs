//! The fault `split`: an operator splits, merges and pins a directory while clients use it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::set_split::Action;
use caucus_api::placement::{MoveVnodes, SetSplit};
use caucus_ring::{ClusterMap, SplitMode, SplitRange};
use caucus_router::Router;
use tokio::time::sleep;

use crate::clients::Client;
use crate::faults::SimFaultKind;
use crate::plan::SimPlan;
use crate::scene::{Scene, deadline};
use crate::wire::HostId;
use crate::world::SimWorld;
use crate::{ledger, plain};

/// The maximum number of operator requests per fault.
const REQUESTS_MAX: u64 = 5;
/// The maximum pause after a request, in ms. Some requests therefore arrive while the previous one is still running.
const REQUEST_PAUSE_MAX: u64 = 1500;
/// The maximum number of fronts that write for splits at a time. The cost of the linearizability check grows exponentially
/// with the writes of unknown outcome to one register.
const WRITERS_MAX: usize = 2;
/// The number of listings per fault and front.
const LISTINGS: u64 = 10;
/// The maximum pause after a listing, in ms.
const LISTING_PAUSE_MAX: u64 = 500;
/// The sampling interval of [`SplitProgress`], in ms.
const CHECK_INTERVAL: u64 = 20;

/// Split points around the lists `l0` and `l1` and the registers `r0` and `r1`. The empty one is the prefix itself. The
/// points between two keys that a transaction writes together are the most frequent.
const REGISTER_POINTS: &[&str] = &["", "l1", "l1", "m", "r0", "r05", "r1", "r1", "s"];
/// Split points among keys that start with a number.
const NUMBER_POINTS: &[&str] = &["", "12", "15", "2", "3", "5", "7"];
/// Split points around the keys `a` and `guarded`.
const TAKER_POINTS: &[&str] = &["", "a", "b", "guarded"];

/// A directory that the clients use.
struct UsedDirectory {
    prefix: String,
    /// The candidate split points, without the prefix.
    points: &'static [&'static str],
    /// The directory's number, if it holds registers and lists.
    registers: Option<u64>,
}

impl UsedDirectory {
    fn draw(plan: &SimPlan, random: &mut fastrand::Rng) -> UsedDirectory {
        let number = random.u64(0..plan.directories);
        let (prefix, points, registers) = match random.u8(0..12) {
            0..4 if plan.recovers_groups() => {
                let number = random.u64(0..ledger::DIRECTORIES);
                (format!("{}{number}/", ledger::PREFIX), NUMBER_POINTS, None)
            }
            4 if plan.has_odd => ("/taken/".to_owned(), TAKER_POINTS, None),
            5 | 6 => (format!("/lease/{number}/"), NUMBER_POINTS, None),
            7..10 => (format!("/p/{number}/"), REGISTER_POINTS, Some(number)),
            // This directory has watchers of its own.
            _ => ("/p/0/".to_owned(), REGISTER_POINTS, Some(0)),
        };
        UsedDirectory {
            prefix,
            points,
            registers,
        }
    }

    /// Returns a random request that concerns the directory.
    fn request(&self, map: &ClusterMap, random: &mut fastrand::Rng) -> Operation {
        let known = map.splits().directory(self.prefix.as_bytes());
        let is_pinned = known.is_some_and(|known| known.mode == SplitMode::Pinned);
        let group = random.choice(map.groups()).map_or(0, |group| group.id.0);
        let action = match random.u8(0..12) {
            _ if map.pending().is_paused => return Operation::Pause(false),
            0..8 if is_pinned => Action::Release,
            0..3 if known.is_some() => Action::Merge,
            3 if known.is_some() => {
                return Operation::MoveVnodes(MoveVnodes {
                    vnodes: vec![u32::from(map.vnode(self.prefix.as_bytes()).0)],
                    to: group,
                });
            }
            4 => Action::Pin,
            5 if known.is_some() => Action::Release,
            6..9 => Action::Replace,
            _ => Action::Add,
        };
        let count = random.usize(1..=3);
        let points = (0..count).map(|_| self.points[random.usize(0..self.points.len())]);
        let points: BTreeSet<&str> = points.collect();
        let key = |point: &str| Bytes::from(format!("{}{point}", self.prefix));
        Operation::SetSplit(SetSplit {
            action: action.into(),
            prefix: key(""),
            points: points.into_iter().map(key).collect(),
            to: if random.u8(0..3) == 0 { group } else { 0 },
        })
    }
}

/// Simulates an operator who changes the ranges of one directory several times. If the directory holds registers,
/// clients on all fronts write and list it meanwhile.
pub(crate) fn split(world: &SimWorld, host: HostId, mut random: fastrand::Rng) {
    let Some(alive) = world.hosts[host].alive() else {
        return;
    };
    let (scene, directory) = (&world.scene, UsedDirectory::draw(&world.plan, &mut random));
    if let Some(number) = directory.registers {
        for front in &world.hosts[world.fronts()] {
            let Some(router) = front.alive().map(|alive| alive.router) else {
                continue;
            };
            if Arc::strong_count(&scene.split_writers) <= WRITERS_MAX {
                let (visitor, repeater) =
                    (Client::new(scene, &router), Client::new(scene, &router));
                let held = scene.split_writers.clone();
                front.spawn(async move {
                    tokio::join!(visitor.visit(number), repeater.repeat_writes(number));
                    drop(held);
                });
            }
            let prefix = directory.prefix.clone();
            front.spawn(list(scene.clone(), router, prefix, random.fork()));
        }
    }
    world.hosts[host].spawn(operate(scene.clone(), alive.router, directory, random));
}

async fn operate(
    scene: Arc<Scene>,
    router: Router,
    directory: UsedDirectory,
    mut random: fastrand::Rng,
) {
    for _ in 0..random.u64(1..=REQUESTS_MAX) {
        let Some(map) = router.map().filter(|_| !scene.recorder.is_over()) else {
            return;
        };
        let operation = directory.request(&map, &mut random);
        // Some requests are rejected, and the response does not cover their completion, so it is ignored.
        drop(router.operate(operation, deadline()).await);
        sleep(Duration::from_millis(random.u64(0..REQUEST_PAUSE_MAX))).await;
    }
}

async fn list(scene: Arc<Scene>, router: Router, prefix: String, mut random: fastrand::Rng) {
    for _ in 0..LISTINGS {
        if scene.recorder.is_over() {
            return;
        }
        plain::list_directory(&scene, &router, &prefix).await;
        sleep(Duration::from_millis(random.u64(0..LISTING_PAUSE_MAX))).await;
    }
}

/// Returns the newest map that a front has.
fn front_map(world: &SimWorld) -> Option<Arc<ClusterMap>> {
    let fronts = world.hosts[world.fronts()].iter();
    let maps = fronts.filter_map(|front| front.alive()?.router.map());
    maps.max_by_key(|map| map.epoch())
}

/// Describes a split or merge that is incomplete although nothing holds it back.
pub(crate) fn unfinished(world: &SimWorld) -> Option<String> {
    let map = front_map(world)?;
    let pending = map.pending();
    let mut directories = map.splits().directories.iter();
    let directory = directories.find(|directory| directory.target.is_some())?;
    // Range moves wait for membership changes, which a lost disk can block until an operator intervenes.
    let has_lost_disk = world.hosts.iter().any(|host| host.damage().is_some());
    if pending.is_paused || (has_lost_disk && !pending.replicas.is_empty()) {
        return None;
    }
    Some(format!(
        "a split or merge did not complete: {directory:?}; moves {:?}; membership changes {:?}",
        pending.moves, pending.replicas
    ))
}

/// Follows the cluster map to count the completed splits and merges.
#[derive(Debug, Default)]
pub(crate) struct SplitProgress {
    /// The directories that have a target, each with the ranges that it had when the target was first seen.
    changing: BTreeMap<Vec<u8>, Vec<SplitRange>>,
    epoch: u64,
    next: u64,
}

impl SplitProgress {
    /// Returns the name in the fault statistics of each change that has completed since the last call.
    pub(crate) fn look(&mut self, world: &SimWorld) -> Vec<&'static str> {
        let mut completed = Vec::new();
        if world.now < self.next || !world.plan.kinds.contains(&SimFaultKind::Split) {
            return completed;
        }
        self.next = world.now + CHECK_INTERVAL;
        let Some(map) = front_map(world).filter(|map| map.epoch().0 > self.epoch) else {
            return completed;
        };
        self.epoch = map.epoch().0;
        self.changing.retain(|prefix, before| {
            let known = map.splits().directory(prefix);
            if known.is_some_and(|known| known.target.is_some()) {
                return true;
            }
            let ranges = known.map_or(&[][..], |known| &known.ranges[..]);
            if ranges != before.as_slice() {
                completed.push(match ranges.is_empty() {
                    true => "completed-merge",
                    false => "completed-split",
                });
            }
            false
        });
        for directory in &map.splits().directories {
            if directory.target.is_some() {
                let before = self.changing.entry(directory.prefix.clone());
                before.or_insert_with(|| directory.ranges.clone());
            }
        }
        completed
    }
}
