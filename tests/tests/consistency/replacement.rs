//! A cluster grows from three nodes and four groups to six nodes and twelve groups, then shrinks to three different
//! nodes and four groups. Along the way, nodes are killed while directories are split and merged. Every lock and lease
//! held at the start must still be held at the end.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::kv;
use caucus_tests::process::{Finished, run_at};
use caucus_tests::servers::Servers;
use caucus_tests::wait::{Stopwatch, wait_for, wait_until};
use serde_json::{Value, json};

use crate::nemesis::{Nemesis, NemesisFault};
use crate::scene::RunContext;
use crate::{LIMIT, splits};

const SEED: u64 = 7;
/// The number of nodes that join, which equals the initial number of nodes.
const JOINING: u32 = 3;
const GROUPS: u32 = 4;
const MORE_GROUPS: u32 = 8;
const LEASES: usize = 1000;
/// The lease TTL. It exceeds the response delays that a busy machine causes.
const TTL_S: u64 = 60;
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(5);

/// Runs an operator command.
fn operate(servers: &Servers, args: &str) -> Finished {
    run_at(&servers.endpoints(), &format!("{args} -o json"))
}

#[test]
fn all_nodes_and_some_groups_are_replaced() {
    let servers = Servers::start_with_room(JOINING, JOINING, "");
    grow(&servers, GROUPS);
    crate::play(SEED, servers, JOINING, &[NemesisFault::Kill], |nemesis| {
        let scene = nemesis.scene;
        let held = HeldLeases::take(scene);
        std::thread::scope(|scope| {
            let (over, keeper) = held.keep(scope, scene);
            let done = travel(nemesis);
            // On a busy machine, the check takes longer than the TTL, so the renewals must continue.
            held.check(scene);
            drop(over);
            keeper.join().expect("all leases survive");
            held.revoke(scene);
            done
        })
    });
}

fn travel(nemesis: &mut Nemesis<'_>) -> Vec<NemesisFault> {
    let mut done = Vec::new();
    let mut inject = |nemesis: &mut Nemesis<'_>| {
        splits::begin(nemesis.servers, done.len());
        nemesis.inject(NemesisFault::Kill);
        done.push(NemesisFault::Kill);
    };
    nemesis.await_responses("progress before the first change", 100);
    for _ in 0..JOINING {
        nemesis.servers.join();
        nemesis.scene.set_members(nemesis.servers.nodes());
    }
    let more = format!("group add --count {MORE_GROUPS}");
    operate(nemesis.servers, &more).succeeds();
    inject(nemesis);
    await_rebalanced(nemesis.servers, GROUPS + MORE_GROUPS);
    for leaves in 1..=JOINING {
        let replace = format!("node replace {leaves} --with {}", leaves + JOINING);
        operate(nemesis.servers, &replace).succeeds();
        // Kill a node while the leaving node's replicas are moving.
        inject(nemesis);
        // Stop sending requests to the leaving node, which no longer receives updates.
        nemesis.scene.set_members(leaves + 1..=2 * JOINING);
        operate(nemesis.servers, &format!("{replace} --wait")).succeeds();
        nemesis.servers.kill_first_member();
        nemesis.await_responses("progress without one of the initial nodes", 100);
    }
    for group in 1..=MORE_GROUPS {
        operate(nemesis.servers, &format!("group remove {group}")).succeeds();
    }
    inject(nemesis);
    for group in 1..=MORE_GROUPS {
        operate(nemesis.servers, &format!("group remove {group} --wait")).succeeds();
    }
    splits::finish(nemesis.servers, done.len() - 1);
    await_rebalanced(nemesis.servers, GROUPS);
    nemesis.await_responses("progress after the last change", 100);
    done
}

/// Grows a new cluster to `groups` groups.
fn grow(servers: &Servers, groups: u32) {
    wait_until("a report from every node", LIMIT, || {
        operate(servers, "cluster upgrade").code == Some(0)
    });
    let first = operate(servers, "group list").json();
    let first = first.as_array().expect("groups").len() as u32;
    if first < groups {
        let more = format!("group add --count {}", groups - first);
        operate(servers, &more).succeeds();
    }
    await_rebalanced(servers, groups);
}

/// Waits until there are `groups` groups, each owns vnodes, and no move is planned or in progress.
fn await_rebalanced(servers: &Servers, groups: u32) {
    wait_until("rebalancing to finish", 4 * LIMIT, || {
        let (plan, now) = (
            operate(servers, "rebalance plan"),
            operate(servers, "rebalance"),
        );
        if plan.code != Some(0) || now.code != Some(0) {
            return false;
        }
        let (plan, now) = (plan.json(), now.json());
        let is_empty = |list: &Value| list.as_array().is_some_and(Vec::is_empty);
        let is_quiet = [&plan["replicas"], &now["planned"], &now["moves"]];
        let all = now["groups"].as_array().expect("groups");
        let has_vnodes = |group: &&Value| group["vnodes"] != json!(0);
        all.len() == groups as usize
            && all.iter().filter(has_vnodes).count() == all.len()
            && is_quiet.into_iter().all(is_empty)
    });
}

/// A lock, and leases with one key each, spread over all groups.
struct HeldLeases {
    lock: Value,
    leases: Vec<String>,
}

impl HeldLeases {
    fn take(scene: &RunContext) -> HeldLeases {
        let mut nodes = scene.nodes();
        let client = &mut nodes[0];
        let lock = json!({"ttl": TTL_S, "owner": "trip"});
        let lock = client.post("/v1/locks/trip/acquire", &lock).done();
        let mut held = HeldLeases {
            leases: Vec::new(),
            lock,
        };
        let mut renewed = Stopwatch::start();
        for number in 0..LEASES {
            let client = &mut nodes[0];
            let granted = client.post("/v1/leases", &json!({ "ttl": TTL_S })).done();
            let lease = granted["lease"].as_str().expect("a lease").to_owned();
            let target = format!("{}?lease={lease}", kv::path(&key(number)));
            let headers = [("content-type", "application/json")];
            let put = client.request("PUT", &target, &headers, b"1");
            assert_eq!(put.expect("the node responds").status, 201);
            held.leases.push(lease);
            // On a busy machine, granting all leases takes longer than the first lease's TTL.
            if renewed.elapsed() >= KEEP_ALIVE_EVERY {
                held.keep_once(scene, &mut nodes);
                renewed = Stopwatch::start();
            }
        }
        held
    }

    /// Renews the lock and all leases. Panics if any of them has expired.
    fn keep_once(&self, scene: &RunContext, nodes: &mut [Client]) {
        let lock = self.lock["lease"].as_str().expect("a lease");
        let leases = self.leases.iter().map(|lease| &**lease);
        let all: Vec<&str> = leases.chain([lock]).collect();
        let mut at = 0;
        let renewal = wait_for("the leases to be renewed", LIMIT, || {
            at += 1;
            keep_alive(&mut nodes[scene.member(at)], &all)
        });
        let gone = renewal.iter().filter(|one| one["ttl"] == json!(0)).count();
        assert_eq!((renewal.len(), gone), (all.len(), 0), "leases have expired");
    }

    /// Renews the lock and all leases until the returned sender is dropped.
    fn keep<'s>(
        &'s self,
        scope: &'s Scope<'s, '_>,
        scene: &'s RunContext,
    ) -> (Sender<()>, ScopedJoinHandle<'s, ()>) {
        let (sender, over) = channel();
        let keeper = scope.spawn(move || {
            let mut nodes = scene.nodes();
            while let Err(RecvTimeoutError::Timeout) = over.recv_timeout(KEEP_ALIVE_EVERY) {
                self.keep_once(scene, &mut nodes);
            }
        });
        (sender, keeper)
    }

    fn check(&self, scene: &RunContext) {
        let client = &mut scene.nodes()[scene.member(0)];
        let shown = client.get("/v1/locks/trip").done();
        assert_eq!(shown["holders"][0]["token"], self.lock["token"]);
        for (number, lease) in self.leases.iter().enumerate() {
            let record = kv::get(client, &key(number)).expect("the key of a renewed lease exists");
            assert_eq!(record["lease"], json!(lease));
        }
    }

    /// The run's final checks wait until no lease is left, but not for the length of this TTL.
    fn revoke(&self, scene: &RunContext) {
        let client = &mut scene.nodes()[scene.member(0)];
        let lock = self.lock["lease"].as_str().expect("a lease");
        for lease in self.leases.iter().map(|lease| &**lease).chain([lock]) {
            wait_until("the lease to be revoked", LIMIT, || {
                let response = client.request("DELETE", &format!("/v1/leases/{lease}"), &[], b"");
                response.is_ok_and(|response| matches!(response.status, 200 | 404))
            });
        }
    }
}

fn key(number: usize) -> String {
    format!("/trip/{number}/kept")
}

fn keep_alive(node: &mut Client, leases: &[&str]) -> Option<Vec<Value>> {
    let request = json!({ "leases": leases });
    let response = node
        .try_send("POST", "/v1/leases/keepalive?timeout=4", &request)
        .ok();
    let response = response.filter(|response| response.status == 200)?;
    response.json()["leases"].as_array().cloned()
}
