//! The final phase of a run. After all faults are healed, the cluster must converge and serve requests, and every
//! response must be consistent.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::TxnOpResponse;
use caucus_api::shard::RangeRead;
use caucus_api::txn::{TxnBuilder, below};
use caucus_engine::keys::{self, state_kind};
use caucus_engine::{Direction, Space};
use caucus_history::history::{Process, Type};
use caucus_history::record::line;
use caucus_ring::{ClusterMap, GroupId, Vnode};
use caucus_router::Router;
use serde_json::Value;
use tokio::time::sleep;

use crate::clients::{Client, shown};
use crate::host::ProcessHandles;
use crate::scene::{Scene, deadline};
use crate::splits;
use crate::world::SimWorld;

/// The records of a replica's state, without the storage id prefix.
type Content = BTreeMap<Bytes, Bytes>;

/// The time for which clients continue after all faults are healed, in ms.
const AFTER: u64 = 15_000;
/// The timeout for each convergence check, in ms.
const LIMIT: u64 = 120_000;
/// The interval between convergence checks, in ms.
const CHECK_INTERVAL: u64 = 1_000;

/// Runs the final checks once all faults are healed.
pub(crate) fn end(world: &mut SimWorld) {
    let end = world.now + AFTER;
    world.wait(AFTER + 1, |world| world.now >= end);
    world.scene.recorder.end();
    let front = world.fronts().start;
    let alive = |world: &SimWorld| world.hosts[front].alive();
    if !world.wait(LIMIT, |world| alive(world).is_some()) {
        return world.fail("a router did not reconnect to its cluster");
    }
    let router = alive(world)
        .expect("the router was just seen serving")
        .router;
    let scene = world.scene.clone();
    world.hosts[front].spawn(close(scene, router.clone()));
    let is_closed = |world: &SimWorld| world.scene.until.load(Ordering::Relaxed) > 0;
    if !world.wait(LIMIT, is_closed) {
        let standing = standing(world);
        return world.fail(format!(
            "the cluster did not recover after all faults were healed: {standing}"
        ));
    }
    crate::crowds::check(world);
    let watches = world.watches;
    let arrived = |world: &SimWorld| world.scene.arrived.load(Ordering::Relaxed) >= watches;
    if !world.wait(LIMIT, arrived) {
        world.fail("a watch did not reach the last revision");
    }
    world.wait(LIMIT, |world| splits::unfinished(world).is_none());
    if let Some(why) = splits::unfinished(world) {
        return world.fail(why);
    }
    crate::lock_liveness::check(world, router);
    converge(world);
}

/// Waits until the replicas of each group are identical, and store only the group's own records.
pub(crate) fn converge(world: &mut SimWorld) {
    let end = world.now + LIMIT;
    while let Some(why) = divergence(world).or_else(|| foreign_record(world)) {
        if world.now >= end {
            return world.fail(format!("the replicas did not converge: {why}"));
        }
        world.wait(CHECK_INTERVAL, |_| false);
    }
}

/// Describes a pending repair or a difference between replicas, or returns `None` if the replicas have converged.
pub(crate) fn divergence(world: &SimWorld) -> Option<String> {
    crate::repairs::missing(world).or_else(|| differences(world))
}

/// Describes a record that a leader stores for another group, although it takes part in no move.
fn foreign_record(world: &SimWorld) -> Option<String> {
    let serving = || world.hosts.iter().filter_map(|it| it.alive());
    let maps = serving().filter_map(|it| it.router.map());
    let map = maps.max_by_key(|it| it.epoch())?;
    let replicas = serving().flat_map(|it| it.replicas.groups());
    replicas
        .filter(|it| it.leadership().here)
        .find_map(|leader| {
            let (group, mut moves) = (GroupId(leader.id()), map.pending().moves.values());
            if group == GroupId::PLACEMENT || moves.any(|it| it.from == group || it.to == group) {
                return None;
            }
            let mut records = content(&leader).ok()?.into_keys();
            let key = records.find(|key| owner(&map, key).is_some_and(|it| it != group))?;
            Some(format!("group {group} keeps the foreign record {key:?}"))
        })
}

/// Returns the owner of a key, a lease or an attachment in a [`Content`]. History stays in place until a compaction.
fn owner(map: &ClusterMap, record: &[u8]) -> Option<GroupId> {
    let stored = [&keys::prefix_range(1).start[..], record].concat();
    if let Some((vnode, _)) = keys::parse_lease(1, &stored) {
        return Some(map.owner(Vnode(vnode)));
    }
    let current = keys::parse_current(1, &stored).map(|it| it.1);
    let attached = keys::parse_attached(1, &stored).map(|it| it.1);
    Some(map.locate(current.or(attached)?).1)
}

/// Returns a description of every replica's status.
fn standing(world: &mut SimWorld) -> String {
    let messages = Arc::new(Mutex::new(Vec::new()));
    for host in world.nodes() {
        let Some(alive) = world.hosts[host].alive() else {
            let mut messages = messages.lock().expect("the mutex is not poisoned");
            messages.push(format!("host {host}: not serving"));
            continue;
        };
        for (group, replica) in alive.replicas.stored() {
            let Some(running) = alive.replicas.group(group, replica) else {
                continue;
            };
            let messages = messages.clone();
            world.hosts[host].spawn(async move {
                let (leads, progress) = (running.leadership(), running.progress());
                let confirmed = running.confirm().await;
                let mut messages = messages.lock().expect("the mutex is not poisoned");
                messages.push(format!(
                    "host {host}: group {group}: {leads:?} {progress:?} {confirmed:?}"
                ));
            });
        }
    }
    world.wait(10 * CHECK_INTERVAL, |_| false);
    let messages = messages.lock().expect("the mutex is not poisoned");
    messages.join("; ")
}

/// Performs a last write, which the watchers wait for, and records the final state.
async fn close(scene: Arc<Scene>, router: Router) {
    let mut client = Client::new(&scene, &router);
    let last = loop {
        if let Some(revision) = client.write_last().await {
            break revision;
        }
        sleep(Duration::from_millis(200)).await;
    };
    let read = TxnBuilder::new().range(RangeRead {
        span: Some(below(&"/p/".into())),
        ..RangeRead::default()
    });
    let read = read.build();
    let done = loop {
        match router.txn(read.clone(), None, deadline()).await {
            Ok(response) => break response.done,
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    };
    let Some(TxnOpResponse::Ranged(ranged)) =
        done.responses.first().and_then(|a| a.response.as_ref())
    else {
        panic!("unexpected response to a read: {done:?}");
    };
    let state: Vec<Value> = ranged.items.iter().map(shown).collect();
    let harness = Process::Other("harness".to_owned());
    let mut line = line(Type::Ok, harness, "final", Value::from(state));
    line.rev = Some(done.revision);
    scene.recorder.write(line);
    scene.until.store(last, Ordering::Relaxed);
}

/// Describes the first difference between the replicas of a group, or returns `None` if all are identical.
fn differences(world: &SimWorld) -> Option<String> {
    let mut states: BTreeMap<u32, (usize, u64, Content)> = BTreeMap::new();
    for host in world.nodes().filter(|it| world.hosts[*it].has_booted) {
        // A host with a corrupt disk may have lost its node or some replicas, but the remaining replicas must match the others.
        let is_corrupt = world.hosts[host].damage().is_some();
        let Some(alive) = world.hosts[host].alive() else {
            match is_corrupt {
                true => continue,
                false => return Some(format!("host {host} has not recovered")),
            }
        };
        for (group, replica) in alive.replicas.stored() {
            match replica_state(&alive, (group, replica)) {
                Ok(Some((applied, content))) => {
                    let Some((other, at, first)) = states.get(&group) else {
                        states.insert(group, (host, applied, content));
                        continue;
                    };
                    let pair = format!("group {group}: hosts {other} and {host}");
                    if *at != applied {
                        return Some(format!("{pair} have applied up to {at} and {applied}"));
                    }
                    if let Some(key) = difference(first, &content) {
                        return Some(format!("{pair} differ at key {key:x?}"));
                    }
                }
                Ok(None) | Err(_) if is_corrupt => {}
                Ok(None) => {
                    return Some(format!(
                        "host {host}: failed to read the state of group {group}"
                    ));
                }
                Err(why) => return Some(format!("host {host}: group {group} {why}")),
            }
        }
    }
    None
}

/// Returns a replica's applied index and state, or `None` if the state is unreadable. Fails with the reason if the
/// replica is not running.
fn replica_state(
    alive: &ProcessHandles,
    (group, replica): (u32, u64),
) -> Result<Option<(u64, Content)>, String> {
    let running = alive.replicas.group(group, replica);
    let running = running.ok_or("doesn't run")?;
    let progress = running.progress();
    match progress.stopped {
        Some(why) => Err(format!("has stopped: {why}")),
        None => Ok(content(&running)
            .ok()
            .map(|content| (progress.applied, content))),
    }
}

/// Returns the first key at which two states differ.
fn difference(one: &Content, other: &Content) -> Option<Bytes> {
    let keys = one.keys().chain(other.keys());
    let mut differing = keys.filter(|key| one.get(*key) != other.get(*key));
    differing.next().cloned()
}

/// Returns a replica's state without the vnode records, because the batching of their updates depends on how many
/// entries the replica applied at once.
fn content(replica: &caucus_raft::Group) -> Result<Content, caucus_engine::Error> {
    let view = replica.view();
    let range = keys::prefix_range(view.storage());
    let engine = view.engine();
    let mut scan = engine.scan(Space::State, &range.start, &range.end, Direction::Forward)?;
    let mut content = Content::new();
    while let Some((key, value)) = scan.next()? {
        let key = key.slice(range.start.len()..);
        if !matches!(key[0], state_kind::VNODE | state_kind::JOURNAL) {
            content.insert(key, value);
        }
    }
    Ok(content)
}
