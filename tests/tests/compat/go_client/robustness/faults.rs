//! Kills, moves, splits and merges that affect the keys of the running traffic. Each fault waits for proof of its effect.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::time::Duration;

use caucus_tests::random::Random;
use caucus_tests::wait::{LIMIT, Stopwatch, wait_for, wait_until};
use caucus_tests::{DevCluster, kv};
use serde_json::{Value, json};

use super::Recorder;

/// The directory that every kind of traffic writes to.
pub(super) const DIRECTORY: &str = "/registry/pods/";
/// The number of events that must follow each fault.
pub(super) const EVENTS: usize = 40;
/// A split lacks an effect if the traffic has meanwhile abandoned the keys of all ranges but one.
const SPLIT_ATTEMPTS_MAX: usize = 10;
const PLACEMENT_GROUP: u64 = 0;

/// Waits for `count` more events, one of them in the directory, and returns their keys.
pub(super) fn await_events(recorder: &Recorder, count: usize) -> BTreeSet<String> {
    let before = recorder.written_keys().len();
    wait_for("the traffic to write keys", 2 * LIMIT, || {
        let keys = recorder.written_keys().split_off(before);
        let is_enough = keys.len() >= count && keys.iter().any(|key| key.starts_with(DIRECTORY));
        is_enough.then(|| keys.into_iter().collect())
    })
}

/// Injects faults, and adds them and the nodes' logs to the report.
pub(super) struct FaultInjector<'a> {
    cluster: &'a mut DevCluster,
    recorder: &'a Recorder,
    random: Random,
    /// A running node, which receives the requests.
    node: u32,
    /// The keys that the traffic wrote after the last fault.
    keys: BTreeSet<String>,
    log: File,
    begun: Stopwatch,
}

impl<'a> FaultInjector<'a> {
    pub(super) fn new(cluster: &'a mut DevCluster, recorder: &'a Recorder, seed: u64) -> Self {
        FaultInjector {
            cluster,
            recorder,
            random: Random::nth(1, seed),
            node: 1,
            log: File::create(recorder.report.join("faults.log")).expect("the report is writable"),
            begun: Stopwatch::start(),
            keys: await_events(recorder, EVENTS),
        }
    }

    /// Runs at least one round, and more until `duration` has passed. Returns their number.
    pub(super) fn inject(mut self, duration: Duration) -> usize {
        let mut rounds = 0;
        while rounds == 0 || self.begun.elapsed() < duration {
            self.round();
            rounds += 1;
        }
        rounds
    }

    /// Moves, splits and merges the directory. A kill interrupts one of these changes, or hits the split directory.
    fn round(&mut self) {
        let killed_step = self.random.below(4);
        self.move_vnodes(killed_step == 0);
        self.split(killed_step == 1);
        if killed_step == 2 {
            self.kill_leader();
        }
        self.merge(killed_step == 3);
    }

    /// Moves the directory's vnode, and those of a few other keys in its group, to another group.
    fn move_vnodes(&mut self, with_kill: bool) {
        let from = self.owner(DIRECTORY);
        let groups = self.get("/v1/groups").as_array().expect("groups").len() as u64;
        let to = (from + self.random.below(groups - 1)) % groups + 1;
        let others = self.keys.iter().filter(|key| !key.starts_with(DIRECTORY));
        let others = others.take(4).filter(|key| self.owner(key) == from);
        let keys = others.map(String::as_str).chain([DIRECTORY]);
        let vnodes = BTreeSet::from_iter(keys.map(|key| self.place(key, "vnode")));
        let request = json!({"vnodes": vnodes, "to": to});
        self.begin("/v1/vnodes/move", &request, with_kill);
        wait_until("the directory to change its group", LIMIT, || {
            self.owner(DIRECTORY) != from
        });
        self.observe(&format!("moved the directory from group {from}"));
    }

    /// Splits the directory, until the traffic writes to its ranges in several groups.
    fn split(&mut self, with_kill: bool) {
        for attempt in 0..SPLIT_ATTEMPTS_MAX {
            self.change_ranges("split", with_kill && attempt == 0);
            if self.is_spread() {
                return;
            }
        }
        panic!("no split spread the traffic over several groups");
    }

    fn merge(&mut self, with_kill: bool) {
        self.change_ranges("merge", with_kill);
        let directories = &self.get("/v1/splits")["directories"];
        assert_eq!(*directories, json!([]), "the merge had no effect");
    }

    fn change_ranges(&mut self, action: &str, with_kill: bool) {
        let request = json!({"action": action, "prefix": DIRECTORY});
        let epoch = self.begin("/v1/splits", &request, with_kill)["epoch"].as_u64();
        let epoch = epoch.expect("the response has an epoch");
        wait_until(&format!("the {action} to complete"), LIMIT, || {
            let splits = self.get("/v1/splits");
            let directories = splits["directories"].as_array().expect("directories");
            splits["epoch"].as_u64() >= Some(epoch)
                && directories.iter().all(|one| one["changing"] == false)
        });
        self.observe(&format!("completed the {action}"));
    }

    /// Kills the leader of the placement group or of a group in use. Restarts it once a successor has served writes.
    fn kill_leader(&mut self) {
        let index = self.random.below(self.keys.len() as u64) as usize;
        let group = match self.random.below(2) {
            0 => PLACEMENT_GROUP,
            _ => self.owner(self.keys.iter().nth(index).expect("the index is in range")),
        };
        let victim = wait_for("the group to have a leader", LIMIT, || self.leader(group));
        self.node = victim % self.cluster.nodes().end() + 1;
        self.note(&format!("killing node {victim}, which leads group {group}"));
        self.save_log(victim);
        self.cluster.kill(victim);
        wait_until("the group to elect another leader", LIMIT, || {
            self.leader(group).is_some_and(|leader| leader != victim)
        });
        self.observe(&format!("group {group} has another leader"));
        self.cluster.revive(victim);
        self.note(&format!("restarted node {victim}"));
    }

    /// Starts a change, and returns the response.
    fn begin(&mut self, target: &str, request: &Value, with_kill: bool) -> Value {
        self.note(&format!("POST {target} {request}"));
        let response = self.send("POST", target, request);
        if with_kill {
            self.kill_leader();
        }
        response
    }

    /// Records that a fault has taken effect, and waits until the traffic has run in the new state.
    fn observe(&mut self, effect: &str) {
        self.note(effect);
        self.keys = await_events(self.recorder, EVENTS);
    }

    /// Whether the directory's keys in use belong to several groups.
    fn is_spread(&self) -> bool {
        let keys = self.keys.iter().filter(|key| key.starts_with(DIRECTORY));
        let mut owners = keys.map(|key| self.owner(key));
        let first = owners.next();
        owners.any(|owner| Some(owner) != first)
    }

    fn owner(&self, key: &str) -> u64 {
        self.place(key, "group")
    }

    fn place(&self, key: &str, field: &str) -> u64 {
        let place = self.get(&format!("/v1/ring?key={}", kv::encoded(key)));
        place[field].as_u64().expect("the field is a number")
    }

    fn leader(&self, group: u64) -> Option<u32> {
        let leader = self.get(&format!("/v1/groups/{group}"))["leader"].as_u64();
        u32::try_from(leader?).ok()
    }

    fn get(&self, target: &str) -> Value {
        self.send("GET", target, &Value::Null)
    }

    /// Repeats a request until it succeeds: an election, an unfinished change or a lack of keys can cause a refusal.
    fn send(&self, method: &str, target: &str, body: &Value) -> Value {
        let begun = Stopwatch::start();
        wait_for(target, 2 * LIMIT, || {
            let failure = match self
                .cluster
                .client(self.node)
                .try_send(method, target, body)
            {
                Ok(response) if response.status < 300 => return Some(response.json()),
                Ok(response) => response.text(),
                Err(error) => error.to_string(),
            };
            assert!(begun.elapsed() < LIMIT, "{method} {target}: {failure}");
            None
        })
    }

    fn note(&mut self, text: &str) {
        let time = self.begun.elapsed();
        writeln!(self.log, "{time:.3?} {text}").expect("the report is writable");
    }

    /// Appends the log of a node's current process to the report.
    fn save_log(&self, node: u32) {
        let path = self.recorder.report.join(format!("node-{node}.log"));
        let file = File::options().create(true).append(true).open(path);
        let log = self.cluster.log_output(node);
        if let Err(error) = file.and_then(|mut file| file.write_all(log.as_bytes())) {
            eprintln!("failed to save the log of node {node}: {error}");
        }
    }
}

impl Drop for FaultInjector<'_> {
    fn drop(&mut self) {
        self.cluster.nodes().for_each(|node| self.save_log(node));
    }
}
