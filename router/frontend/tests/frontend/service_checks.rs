//! The owner of health checks on a node with real groups, and with scripted probes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::CheckImpairment;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_frontend::Accessor;
use caucus_recipes::Freshness;
use caucus_recipes::services::check::{self, CheckHost};
use caucus_recipes::services::{self, Health, Instance, Status};
use caucus_ring::{GroupId, NodeId, Revision};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::disconnects::node::InProcessNode;

const SECOND: Duration = Duration::from_secs(1);

fn deadline() -> Instant {
    Instant::now() + 30 * SECOND
}

/// An instance's address selects the result of its probes: `silent` uses up the timeout, `slow` passes after 9 s, and
/// `down` fails at once.
struct ScriptedProbes {
    system: Accessor,
    is_broken: AtomicBool,
    is_all_down: AtomicBool,
    impairment: Mutex<CheckImpairment>,
}

impl CheckHost for ScriptedProbes {
    fn node(&self) -> NodeId {
        self.system.local_node().unwrap()
    }

    fn led_groups(&self) -> Vec<GroupId> {
        let map = self.system.map().unwrap();
        map.groups().iter().map(|group| group.id).collect()
    }

    fn call(&self, _: NodeId, request: Bytes, _: Duration) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            let request: Value = serde_json::from_slice(&request).unwrap();
            let address = &request["target"]["address"];
            if address == "silent" {
                sleep(SECOND * request["timeout_s"].as_u64().unwrap() as u32).await;
            }
            if address == "slow" {
                sleep(9 * SECOND).await;
            }
            let is_up = address == "up" || address == "slow";
            let observation = if self.is_broken.load(Ordering::Relaxed) {
                json!({"inconclusive": "broken"})
            } else if !is_up || self.is_all_down.load(Ordering::Relaxed) {
                json!({"unreachable": "failed"})
            } else {
                json!({"answered": {"status": "passing", "note": "connected"}})
            };
            Some(
                json!({"observation": observation, "addresses": []})
                    .to_string()
                    .into(),
            )
        })
    }

    fn report(&self, impairment: CheckImpairment) {
        *self.impairment.lock().unwrap() = impairment;
    }
}

impl ScriptedProbes {
    fn start(node: &InProcessNode) -> Arc<ScriptedProbes> {
        let probes = Arc::new(ScriptedProbes {
            system: node.accessor.as_system(),
            is_broken: false.into(),
            is_all_down: false.into(),
            impairment: Mutex::default(),
        });
        tokio::spawn(check::run(
            node.accessor.clone(),
            probes.clone(),
            Default::default(),
        ));
        probes
    }

    async fn register(&self, service: &str, id: &str, instance: Value) {
        let instance: Instance = serde_json::from_value(instance).unwrap();
        let stored =
            services::register(&self.system, service, id, &instance, None, None, deadline());
        stored.await.unwrap();
    }

    async fn health(&self, service: &str) -> Vec<Health> {
        let shown = services::show(&self.system, service, Freshness::Latest, deadline());
        shown
            .await
            .unwrap()
            .0
            .into_iter()
            .map(|it| it.health)
            .collect()
    }

    fn unverified(&self) -> u64 {
        self.impairment.lock().unwrap().unverified_instances
    }
}

fn expiring(address: &str) -> Value {
    let check = json!({"tcp": 1, "interval": 1, "timeout": 1});
    json!({"address": address, "port": 1, "ttl": 6, "critical_after": 1, "check": check})
}

fn health(status: Status, note: &str) -> Health {
    let note = note.to_owned();
    Health { status, note }
}

#[tokio::test(start_paused = true)]
async fn without_evidence_an_instance_keeps_its_status_and_its_lease() {
    let node = InProcessNode::start(&Default::default()).await;
    let probes = ScriptedProbes::start(&node);
    for address in ["down", "up"] {
        probes.register("web", address, expiring(address)).await;
    }
    sleep(3 * SECOND).await;
    probes.is_broken.store(true, Ordering::Relaxed);
    sleep(3 * SECOND).await;
    let revision = probes.system.highest();
    sleep(30 * SECOND).await;
    let kept = [Status::Critical, Status::Passing].map(|it| health(it, "no evidence: broken"));
    assert_eq!(probes.health("web").await, kept);
    assert_eq!(
        (probes.unverified(), probes.system.highest()),
        (2, revision)
    );

    probes.is_broken.store(false, Ordering::Relaxed);
    sleep(30 * SECOND).await;
    assert_eq!(
        probes.health("web").await,
        [health(Status::Passing, "connected")]
    );
    assert_eq!(probes.unverified(), 0);
}

#[tokio::test(start_paused = true)]
async fn silent_instances_do_not_delay_the_checks_of_others() {
    let node = InProcessNode::start(&Default::default()).await;
    let probes = ScriptedProbes::start(&node);
    probes.register("web", "up", expiring("up")).await;
    let check = json!({"tcp": 1, "interval": 10, "timeout": 10});
    let silent = json!({"address": "silent", "port": 1, "ttl": 60, "check": check});
    let ids = Vec::from_iter((0..600).map(|id| id.to_string()));
    let registrations = ids
        .iter()
        .map(|id| probes.register("crowd", id, silent.clone()));
    futures::future::join_all(registrations).await;
    sleep(35 * SECOND).await;
    assert_eq!(
        probes.health("crowd").await,
        vec![health(Status::Critical, "failed"); 600]
    );
    assert_eq!(
        probes.health("web").await,
        [health(Status::Passing, "connected")]
    );
    probes.is_all_down.store(true, Ordering::Relaxed);
    sleep(2 * SECOND).await;
    assert_eq!(
        probes.health("web").await,
        [health(Status::Critical, "failed")]
    );
}

#[tokio::test(start_paused = true)]
async fn a_failure_that_cannot_be_written_ends_the_renewals() {
    let node = InProcessNode::start(&Default::default()).await;
    let probes = ScriptedProbes::start(&node);
    probes.register("web", "up", expiring("up")).await;
    sleep(3 * SECOND).await;
    // The default step starts a restore of all keys, which suspends the checker's writes.
    let system = &probes.system;
    let started = system.record_restore_step(Default::default(), deadline());
    started.await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(
        probes.health("web").await,
        [health(Status::Passing, "connected")]
    );
    probes.is_all_down.store(true, Ordering::Relaxed);
    sleep(30 * SECOND).await;
    assert_eq!(probes.health("web").await, []);
}

#[tokio::test(start_paused = true)]
async fn a_lasting_lack_of_slots_causes_no_writes() {
    let node = InProcessNode::start(&Default::default()).await;
    let probes = ScriptedProbes::start(&node);
    let check = json!({"tcp": 1, "interval": 10, "timeout": 10});
    let slow = json!({"address": "slow", "port": 1, "ttl": 60, "check": check});
    let ids = Vec::from_iter((0..900).map(|id| id.to_string()));
    let registrations = ids
        .iter()
        .map(|id| probes.register("crowd", id, slow.clone()));
    futures::future::join_all(registrations).await;
    // Each instance may write the note once, in the first rounds of 21 s.
    sleep(150 * SECOND).await;
    let revision = probes.system.highest();
    sleep(100 * SECOND).await;
    assert_eq!(probes.system.highest(), revision);
    assert_eq!(
        probes.health("crowd").await,
        vec![health(Status::Passing, "connected"); 900]
    );
}

#[tokio::test(start_paused = true)]
async fn the_index_of_earlier_releases_is_removed() {
    let node = InProcessNode::start(&Default::default()).await;
    let (system, key) = (
        node.accessor.as_system(),
        Bytes::from("/@checks/all/web\0a"),
    );
    let txn = TxnBuilder::new().put(&key, Put::default());
    system.execute(txn, None, deadline()).await.unwrap();
    ScriptedProbes::start(&node);
    sleep(SECOND).await;
    let found = system.get(key, false, Revision(0), deadline()).await;
    assert_eq!(found.unwrap().record, None);
}

/// Release 0.1.0 has stored no reason for a critical status, and a crash could leave an instance without an index entry.
#[tokio::test(start_paused = true)]
async fn the_instances_of_earlier_releases_are_checked_with_or_without_an_index_entry() {
    let node = InProcessNode::start(&Default::default()).await;
    let system = node.accessor.as_system();
    let up = r#"{"address":"up","port":1,"ttl":6,"check":{"tcp":1,"interval":1,"timeout":1}}"#;
    let down = up.replace("up", "down");
    let health_key = "/@service/web/h/stopped";
    let drawn = system
        .draw_for_key(health_key.as_bytes(), None, deadline())
        .await;
    let alive = drawn.unwrap();
    let grant = TxnBuilder::new().grant(alive, 6);
    system.execute(grant, None, deadline()).await.unwrap();
    for (key, value, lease) in [
        ("/@service/web/i/indexed", up, 0),
        ("/@checks/all/web\0indexed", "", 0),
        ("/@service/web/i/stopped", &down, 0),
        (health_key, r#"{"status":"passing"}"#, alive),
        ("/@service/web/i/unindexed", up, 0),
    ] {
        let put = Put {
            value: value.to_owned().into(),
            lease,
            ..Put::default()
        };
        let txn = TxnBuilder::new().put(&Bytes::from(key), put);
        system.execute(txn, None, deadline()).await.unwrap();
    }
    let probes = ScriptedProbes::start(&node);
    sleep(10 * SECOND).await;
    let passing = health(Status::Passing, "connected");
    let expected = [passing.clone(), health(Status::Critical, "failed"), passing];
    assert_eq!(probes.health("web").await, expected);
}
