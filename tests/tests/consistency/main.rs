//! Consistency tests: real processes run under fault injection, and `caucus-history` checks every client response
//! against one total order.
//!
//! ```text
//!  registers, compares, lists, multi-key transactions ─────┐
//!  bank, sets, counters, causal pairs, leases ─────────────┤
//!  ZooKeeper clients that resume their sessions ───────────┤
//!  pipelined ZooKeeper requests with watches ──────────────┤
//!  gets and listings at every consistency level ───────────┤
//!  contenders: refusals and timeouts of recipes ───────────┤
//!  HTTP and etcd watchers that reconnect to another node ──┼─▶ Recorder ─▶ all checkers
//!  lockers: a fencing token and a write guarded by it ─────┤        ▲
//!  nemesis: processes, network, disks, clocks ─────────────┘        │
//!  final checks: healed, converged, nothing leaked ─────────────────┘
//! ```
//!
//! A failed run saves its history in `target/tmp`.

mod backups;
mod bank;
mod causal;
mod client;
mod contenders;
mod counters;
mod ending;
mod etcd_watchers;
mod faults;
mod group_recovery;
mod leases;
mod lockers;
mod nemesis;
mod nodes;
mod offline_recovery;
mod pauses;
mod readers;
mod registers;
mod replacement;
mod runs;
mod scene;
mod sets;
mod soak;
mod splits;
mod watchers;
mod znode_connection;
mod znodes;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use caucus_history::history::{History, Type};
use caucus_tests::random::Random;
use caucus_tests::report_skip;
use caucus_tests::servers::Servers;
use serde_json::json;

use nemesis::{Nemesis, NemesisFault};
use scene::RunContext;

const LIMIT: Duration = Duration::from_secs(90);
const NODES: u32 = 3;
const CLIENTS: u64 = 4;
const RUN: Duration = Duration::from_secs(60);

/// The results of a run.
struct ConsistencyReport {
    responses: usize,
    faults: Vec<NemesisFault>,
    history: History,
}

fn run(seed: u64, faults: &[NemesisFault], time: Duration) -> ConsistencyReport {
    let servers = Servers::start(NODES, &settings(seed));
    let faults = possible(&servers, faults);
    play(seed, servers, 0, &faults, |nemesis| {
        nemesis.play(&faults, time)
    })
}

/// Executes a run in which `inject_faults` injects these faults. `room` is the number of nodes that may join.
fn play(
    seed: u64,
    mut servers: Servers,
    room: u32,
    faults: &[NemesisFault],
    inject_faults: impl FnOnce(&mut Nemesis<'_>) -> Vec<NemesisFault>,
) -> ConsistencyReport {
    let members = servers.nodes();
    let all = *members.start()..=members.end() + room;
    let addresses = all.map(|node| servers.address(node));
    let scene = Arc::new(RunContext::new(seed, addresses.collect(), members));
    let names: Vec<&str> = faults.iter().map(|fault| fault.name()).collect();
    let header = json!({
        "seed": seed, "nodes": NODES, "nemesis": names, "effects": true,
        "least": {"all": 300, "during": 1, "after": 50, "placed": 50},
    });
    scene
        .recorder
        .record_event(Type::Info, "harness", "header", header);
    let saver = HistorySaver(Arc::clone(&scene));
    bank::open(&scene);
    let mut actors = actors(&scene);
    actors.extend([readers::play, znodes::play].map(|play| spawn(&scene, play)));
    let until = Arc::new(AtomicU64::new(0));
    let watchers = watchers(&scene, &until);
    let mut nemesis = Nemesis {
        servers: &mut servers,
        scene: &scene,
        random: Random::nth(seed, 1000),
    };
    let done = inject_faults(&mut nemesis);
    scene.recorder.end();
    actors.into_iter().for_each(join);
    until.store(ending::last(&servers, &scene), Ordering::Release);
    watchers.into_iter().for_each(join);
    ending::await_recovery(&servers);
    ending::every_key_is_free(&servers);
    let groups = ending::replicas_agree(&servers);
    ending::nodes_agree(&servers);
    eprintln!("seed {seed}: {done:?}; the replicas of {groups} groups agree");
    let history = scene.recorder.history();
    assert!(
        nodes::made_progress(&history) && znodes::made_progress(&history),
        "too few ZooKeeper requests succeeded"
    );
    ConsistencyReport {
        responses: judge(&saver),
        faults: done,
        history,
    }
}

/// With an odd seed, the cluster truncates its Raft logs early, so that nodes that were down catch up from snapshots.
fn settings(seed: u64) -> String {
    match seed % 2 {
        0 => String::new(),
        _ => "[raft]\nlog_bytes_max = 1048576\nlog_bytes_kept = 65536\n".to_owned(),
    }
}

/// Saves the history of a failed run, whatever the cause of the failure.
struct HistorySaver(Arc<RunContext>);

impl HistorySaver {
    fn file(&self) -> PathBuf {
        let name = format!("consistency-{}.jsonl", self.0.seed);
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(name)
    }
}

impl Drop for HistorySaver {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (file, seed) = (self.file(), self.0.seed);
            let text = self.0.recorder.history().to_text();
            match std::fs::write(&file, text) {
                Ok(()) => eprintln!("seed {seed}: the history is in {}", file.display()),
                Err(error) => eprintln!("seed {seed}: {}: {error}", file.display()),
            }
        }
    }
}

/// Returns the faults that this host supports.
fn possible(servers: &Servers, faults: &[NemesisFault]) -> Vec<NemesisFault> {
    let mut possible = Vec::new();
    for fault in faults {
        match fault.is_possible(servers) {
            Ok(()) => possible.push(*fault),
            Err(why) => report_skip(&format!("{}: {why}", fault.name())),
        }
    }
    possible
}

fn spawn(
    scene: &Arc<RunContext>,
    work: impl FnOnce(&RunContext) + Send + 'static,
) -> JoinHandle<()> {
    let scene = Arc::clone(scene);
    std::thread::spawn(move || work(&scene))
}

fn actors(scene: &Arc<RunContext>) -> Vec<JoinHandle<()>> {
    let mut actors: Vec<JoinHandle<()>> = Vec::new();
    for n in 0..CLIENTS {
        actors.push(spawn(scene, move |scene| registers::play(scene, n)));
    }
    for n in 0..2 {
        actors.push(spawn(scene, move |scene| lockers::play(scene, n)));
        actors.push(spawn(scene, move |scene| bank::play(scene, n)));
        actors.push(spawn(scene, move |scene| counters::play(scene, n)));
        actors.push(spawn(scene, move |scene| sets::add(scene, n)));
        actors.push(spawn(scene, move |scene| sets::look(scene, n)));
        actors.push(spawn(scene, move |scene| leases::play(scene, n)));
        actors.push(spawn(scene, move |scene| nodes::play(scene, n)));
    }
    for n in 0..contenders::CLIENTS {
        actors.push(spawn(scene, move |scene| contenders::play(scene, n)));
    }
    let pair = Arc::new(AtomicU64::new(0));
    let of_writer = Arc::clone(&pair);
    actors.push(spawn(scene, move |scene| causal::write(scene, &of_writer)));
    actors.push(spawn(scene, move |scene| causal::read(scene, &pair)));
    actors
}

fn watchers(scene: &Arc<RunContext>, until: &Arc<AtomicU64>) -> Vec<JoinHandle<()>> {
    let prefixes = ["/p/", "/p/0/", "/"].into_iter().enumerate();
    let watchers = prefixes.map(|(n, prefix)| {
        let until = Arc::clone(until);
        spawn(scene, move |scene| {
            watchers::watch(scene, n, prefix, &until)
        })
    });
    let until = Arc::clone(until);
    let etcd = spawn(scene, move |scene| etcd_watchers::watch(scene, &until));
    watchers.chain([etcd]).collect()
}

#[track_caller]
fn join(actor: JoinHandle<()>) {
    if let Err(panic) = actor.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Checks the history and returns the number of responses checked. Panics on any violation.
fn judge(saver: &HistorySaver) -> usize {
    let (history, seed) = (saver.0.recorder.history(), saver.0.seed);
    let checked = caucus_history::check(&history);
    let found = checked.violations;
    eprintln!(
        "seed {seed}: {} lines, {} responses checked, {} indeterminate writes that were applied",
        history.lines.len(),
        checked.responses,
        checked.placed
    );
    if !found.is_empty() {
        let shown: Vec<String> = found.iter().take(20).map(ToString::to_string).collect();
        panic!(
            "seed {seed}: {} violations:\n{}",
            found.len(),
            shown.join("\n")
        );
    }
    checked.responses
}
