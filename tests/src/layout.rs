//! Changes where keys are served while clients use them: moves, splits, merges, routing rules and leadership transfers.

use serde_json::{Value, json};

use crate::kv::encoded;
use crate::random::Random;
use crate::servers::Servers;
use crate::wait::{LIMIT, Stopwatch, wait_for, wait_until};

/// Makes one change at a time, and waits for its effect. Every wait panics as soon as a node exits.
#[derive(Debug)]
pub struct LayoutChanger<'s> {
    servers: &'s mut Servers,
    random: Random,
}

impl<'s> LayoutChanger<'s> {
    /// The seed selects the target groups and the new leaders.
    pub fn new(servers: &'s mut Servers, seed: u64) -> LayoutChanger<'s> {
        let random = Random::nth(seed, 3000);
        LayoutChanger { servers, random }
    }

    /// Returns the number of data groups.
    pub fn groups(&mut self) -> u64 {
        self.get("/v1/groups").as_array().expect("groups").len() as u64
    }

    /// Returns the group that serves a key.
    pub fn owner(&mut self, key: &str) -> u64 {
        self.place(key)["group"].as_u64().expect("a group")
    }

    /// Moves the vnode of a key, whose directory must not be split, to another group.
    pub fn move_vnode(&mut self, key: &str) {
        let to = self.other_group(key);
        let request = json!({"vnodes": [self.place(key)["vnode"]], "to": to});
        // A move is rolled back if its keys stay frozen for too long.
        wait_until("the vnode to change its group", 3 * LIMIT, || {
            _ = self.try_send("POST", "/v1/vnodes/move", &request);
            wait_until("the move to end", 2 * LIMIT, || {
                self.get("/v1/rebalance")["moves"] == json!([])
            });
            self.owner(key) == to
        });
    }

    /// Splits a directory, so that another group serves the names from `name` on.
    pub fn split(&mut self, directory: &str, name: &str) {
        let (at, to) = (format!("{directory}{name}"), self.other_group(directory));
        let request = json!({"action": "split", "prefix": directory, "at": [at], "to": to});
        self.change_ranges(&request, 1);
    }

    /// Merges the only split directory.
    pub fn merge(&mut self, directory: &str) {
        self.change_ranges(&json!({"action": "merge", "prefix": directory}), 0);
    }

    /// Spreads the keys of an unused directory over all groups.
    pub fn set_rule(&mut self, directory: &str) {
        let target = format!("/v1/routes?prefix={}", encoded(directory));
        self.send("PUT", &target, &json!({"rule": "key"}));
    }

    /// Transfers the leadership of a data group or of the placement group. The cluster must have several nodes.
    pub fn transfer_leader(&mut self) {
        let groups = self.groups();
        let group = format!("/v1/groups/{}", self.random.below(groups + 1));
        let leader = wait_for("a leader", LIMIT, || self.get(&group)["leader"].as_u64());
        let request = json!({"to": leader % u64::from(*self.servers.nodes().end()) + 1});
        self.send("POST", &format!("{group}/transfer-leader"), &request);
    }

    /// Waits for the clients without making a change.
    pub fn await_condition(&mut self, what: &str, mut is_met: impl FnMut() -> bool) {
        wait_until(what, 3 * LIMIT, || {
            self.assert_running();
            is_met()
        });
    }

    fn assert_running(&mut self) {
        for node in self.servers.nodes() {
            if let Some(status) = self.servers.ended(node) {
                panic!("node {node} exited, {status}");
            }
        }
    }

    fn change_ranges(&mut self, request: &Value, split_directories: usize) {
        let epoch = self.send("POST", "/v1/splits", request)["epoch"].as_u64();
        wait_until(&format!("{request} to complete"), 2 * LIMIT, || {
            let splits = self.get("/v1/splits");
            let directories = splits["directories"].as_array().expect("directories");
            splits["epoch"].as_u64() >= epoch
                && directories.len() == split_directories
                && directories.iter().all(|one| one["changing"] == false)
        });
    }

    fn other_group(&mut self, key: &str) -> u64 {
        let groups = self.groups();
        (self.owner(key) + self.random.below(groups - 1)) % groups + 1
    }

    fn place(&mut self, key: &str) -> Value {
        self.get(&format!("/v1/ring?key={}", encoded(key)))
    }

    fn get(&mut self, target: &str) -> Value {
        self.send("GET", target, &Value::Null)
    }

    /// Repeats a request until it succeeds, because an election or an unfinished change can cause a refusal.
    fn send(&mut self, method: &str, target: &str, body: &Value) -> Value {
        let begun = Stopwatch::start();
        wait_for(target, 3 * LIMIT, || {
            let response = self.try_send(method, target, body);
            let is_late = response.is_err() && begun.elapsed() > 2 * LIMIT;
            assert!(!is_late, "{method} {target} {body}: {response:?}");
            response.ok()
        })
    }

    fn try_send(&mut self, method: &str, target: &str, body: &Value) -> Result<Value, String> {
        self.assert_running();
        match self.servers.client(1).try_send(method, target, body) {
            Ok(response) if response.status < 300 => Ok(response.json()),
            Ok(response) => Err(response.text()),
            Err(error) => Err(error.to_string()),
        }
    }
}
