//! A black-box test of strict serializability: the revision order explains every response and agrees with real time,
//! regardless of which node served a request and which nodes failed.
//!
//! etcd clients concurrently write, read and compare keys in many groups while nodes are killed. Afterwards the key
//! histories show what happened at each revision, and every response is checked against them:
//!
//! - A write appears at its revision and nowhere else.
//! - A read returns the state at the revision in its header, in key order. That state survives a power loss.
//! - A compare is evaluated against the state just before its transaction, which writes nothing if the compare fails.
//! - No response has a lower revision than one that any client received before the request started.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use caucus_etcd_wire::OpRequest;
use caucus_etcd_wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::{
    Compare, DeleteRangeRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use caucus_power::Loss;
use caucus_tests::http::Client;
use caucus_tests::random::Random;
use caucus_tests::{DevCluster, Options, kv};
use tonic::Status;
use tonic::transport::Channel;

use crate::etcd::node;
use crate::etcd::requests::put;

const CLIENTS: u64 = 6;
const OPERATIONS: u64 = 250;
const DIRECTORIES: u64 = 6;
const PREFIX: &str = "/serial/";

/// Returns a key. Each directory has two keys.
fn key(number: u64) -> String {
    let directory = number % DIRECTORIES;
    format!("{PREFIX}{directory}/{}", number / DIRECTORIES % 2)
}

/// A request and its response. The start and end times come from a shared counter, so they are totally ordered.
#[derive(Debug)]
struct RecordedOperation {
    begun: u64,
    ended: u64,
    revision: u64,
    what: SerialOperation,
}

#[derive(Debug)]
enum SerialOperation {
    Put {
        key: String,
        value: String,
    },
    Deleted {
        key: String,
    },
    /// A read that returned these keys, with their revisions and values.
    Read {
        prefix: String,
        found: BTreeMap<String, (u64, String)>,
    },
    /// A compare-and-swap that sets both keys to `value` if both were at these revisions.
    Swapped {
        keys: [(String, u64); 2],
        value: String,
        succeeded: bool,
    },
}

/// A small deterministic random number generator. Only variety matters, not quality.
struct Lcg(u64);

impl Lcg {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

struct Actor {
    name: u64,
    channels: Vec<Channel>,
    moments: Arc<AtomicU64>,
    dice: Lcg,
    events: Vec<RecordedOperation>,
    /// The last observed revision of each key.
    seen: HashMap<String, u64>,
}

impl Actor {
    async fn play(mut self) -> Vec<RecordedOperation> {
        for turn in 0..OPERATIONS {
            let at = self.dice.roll(self.channels.len() as u64) as usize;
            let mut client = KvClient::new(self.channels[at].clone());
            let begun = self.moments.fetch_add(1, Ordering::SeqCst);
            // A failed request gives no information, so it is not recorded.
            if let Ok((revision, what)) = self.act(&mut client, turn).await {
                let ended = self.moments.fetch_add(1, Ordering::SeqCst);
                self.events.push(RecordedOperation {
                    begun,
                    ended,
                    revision,
                    what,
                });
            }
        }
        self.events
    }

    async fn act(
        &mut self,
        client: &mut KvClient<Channel>,
        turn: u64,
    ) -> Result<(u64, SerialOperation), Status> {
        let key = key(self.dice.roll(2 * DIRECTORIES));
        let value = format!("{}.{turn}", self.name);
        match self.dice.roll(10) {
            0..3 => {
                let put = put(&key, value.as_str());
                let response = client.put(put).await?.into_inner();
                let revision = response.header.expect("a header").revision as u64;
                Ok((revision, SerialOperation::Put { key, value }))
            }
            3 => {
                let delete = DeleteRangeRequest {
                    key: key.clone().into(),
                    ..DeleteRangeRequest::default()
                };
                let response = client.delete_range(delete).await?.into_inner();
                let revision = response.header.expect("a header").revision as u64;
                match response.deleted {
                    0 => Ok((
                        revision,
                        SerialOperation::Read {
                            prefix: key,
                            found: BTreeMap::new(),
                        },
                    )),
                    _ => Ok((revision, SerialOperation::Deleted { key })),
                }
            }
            4..6 => self.swap(client, key, value).await,
            6..8 => self.read(client, key, Vec::new()).await,
            _ => {
                self.read(client, PREFIX.to_owned(), b"/serial0".to_vec())
                    .await
            }
        }
    }

    async fn read(
        &mut self,
        client: &mut KvClient<Channel>,
        prefix: String,
        range_end: Vec<u8>,
    ) -> Result<(u64, SerialOperation), Status> {
        let range = RangeRequest {
            key: prefix.clone().into(),
            range_end: range_end.into(),
            ..RangeRequest::default()
        };
        let response = client.range(range).await?.into_inner();
        let revision = response.header.as_ref().expect("a header").revision as u64;
        let found = found(response);
        self.seen.extend(
            found
                .iter()
                .map(|(key, (revision, _))| (key.clone(), *revision)),
        );
        Ok((revision, SerialOperation::Read { prefix, found }))
    }

    async fn swap(
        &mut self,
        client: &mut KvClient<Channel>,
        one: String,
        value: String,
    ) -> Result<(u64, SerialOperation), Status> {
        let step = 1 + self.dice.roll(DIRECTORIES - 1);
        let other = (0..2 * DIRECTORIES)
            .map(|n| key(n + step))
            .find(|other| *other != one);
        let keys = [one, other.expect("another key exists")];
        let keys = keys.map(|key| {
            let revision = self.seen.get(&key).copied().unwrap_or(0);
            (key, revision)
        });
        let then = keys.iter().map(|(key, _)| RequestOp {
            request: Some(OpRequest::RequestPut(put(key, value.as_str()))),
        });
        let compares = keys.iter().map(|(key, revision)| Compare {
            key: key.clone().into(),
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(*revision as i64)),
            ..Compare::default()
        });
        let txn = TxnRequest {
            compare: compares.collect(),
            success: then.collect(),
            failure: Vec::new(),
        };
        let response = client.txn(txn).await?.into_inner();
        let revision = response.header.expect("a header").revision as u64;
        let succeeded = response.succeeded;
        Ok((
            revision,
            SerialOperation::Swapped {
                keys,
                value,
                succeeded,
            },
        ))
    }
}

fn found(response: RangeResponse) -> BTreeMap<String, (u64, String)> {
    let ascends = response.kvs.is_sorted_by(|a, b| a.key < b.key);
    assert!(ascends, "{response:?}");
    assert_eq!(response.count, response.kvs.len() as i64, "{response:?}");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
    let pair = |kv: caucus_etcd_wire::mvccpb::KeyValue| {
        (text(&kv.key), (kv.mod_revision as u64, text(&kv.value)))
    };
    response.kvs.into_iter().map(pair).collect()
}

/// The writes of each key by revision. `None` is a deletion.
struct KeyHistories(BTreeMap<String, BTreeMap<u64, Option<String>>>);

impl KeyHistories {
    fn read(client: &mut Client) -> KeyHistories {
        let mut truth = BTreeMap::new();
        for number in 0..2 * DIRECTORIES {
            let key = key(number);
            let target = format!("{}?history&limit=1000", kv::path(&key));
            let response = client
                .request("GET", &target, &[], b"")
                .expect("the node responds");
            let page = response.json();
            assert_eq!(page.get("below"), None, "the history exceeds one page");
            let mut changes = BTreeMap::new();
            for change in page["changes"].as_array().expect("changes") {
                let revision = change["revision"].as_u64().expect("a number");
                let value = change["value"].as_str().map(str::to_owned);
                let before = changes.insert(revision, value);
                assert!(before.is_none(), "two changes of {key} at {revision}");
            }
            truth.insert(key, changes);
        }
        KeyHistories(truth)
    }

    /// Returns the modification revision and value of a key at a revision.
    fn at(&self, key: &str, revision: u64) -> Option<(u64, String)> {
        let (changed, value) = self.0[key].range(..=revision).next_back()?;
        value.clone().map(|value| (*changed, value))
    }

    fn changed(&self, key: &str, revision: u64) -> Option<&Option<String>> {
        self.0[key].get(&revision)
    }

    fn check(&self, event: &RecordedOperation) {
        let at = event.revision;
        match &event.what {
            SerialOperation::Put { key, value } => {
                assert_eq!(
                    self.changed(key, at),
                    Some(&Some(value.clone())),
                    "{event:?}"
                );
            }
            SerialOperation::Deleted { key } => {
                assert_eq!(self.changed(key, at), Some(&None), "{event:?}")
            }
            SerialOperation::Read { prefix, found } => {
                let keys = self.0.keys().filter(|key| key.starts_with(prefix));
                let state = keys.filter_map(|key| Some((key.clone(), self.at(key, at)?)));
                assert_eq!(*found, state.collect(), "{event:?}");
            }
            SerialOperation::Swapped {
                keys,
                value,
                succeeded,
            } => {
                // A transaction that wrote nothing reports its read revision, which may belong to another write.
                let before = at - u64::from(*succeeded);
                let held = keys.iter().all(|(key, expected)| {
                    let stood = self.at(key, before).map_or(0, |(revision, _)| revision);
                    stood == *expected
                });
                let story = || keys.each_ref().map(|(key, _)| &self.0[key]);
                assert_eq!(held, *succeeded, "{event:?}\n{:?}", story());
                for (key, _) in keys {
                    let mut changes = self.0[key].iter();
                    let written = changes.find(|(_, written)| written.as_ref() == Some(value));
                    let written = written.map(|(revision, _)| *revision);
                    assert_eq!(written, succeeded.then_some(at), "{event:?}: {key}");
                }
            }
        }
    }

    /// Asserts that each value was written at exactly one revision. A swap writes both of its keys at that revision.
    fn check_once(&self) {
        let mut places: HashMap<&str, BTreeSet<u64>> = HashMap::new();
        for changes in self.0.values() {
            for (revision, value) in changes {
                if let Some(value) = value {
                    places.entry(value).or_default().insert(*revision);
                }
            }
        }
        let twice: Vec<_> = places.iter().filter(|(_, at)| at.len() > 1).collect();
        assert!(twice.is_empty(), "written twice: {twice:?}");
    }
}

/// Asserts that a request that starts after a response with revision R gets at least R, or more than R if it writes.
fn check_real_time(events: &[RecordedOperation]) {
    let mut by_end: Vec<&RecordedOperation> = events.iter().collect();
    by_end.sort_by_key(|event| event.ended);
    let mut by_begin: Vec<&RecordedOperation> = events.iter().collect();
    by_begin.sort_by_key(|event| event.begun);
    let (mut highest_revision, mut ended) = (0, by_end.iter().peekable());
    for event in by_begin {
        while let Some(before) = ended.next_if(|before| before.ended < event.begun) {
            highest_revision = highest_revision.max(before.revision);
        }
        let writes = match &event.what {
            SerialOperation::Put { .. } | SerialOperation::Deleted { .. } => true,
            SerialOperation::Swapped { succeeded, .. } => *succeeded,
            SerialOperation::Read { .. } => false,
        };
        let least = highest_revision + u64::from(writes);
        assert!(
            event.revision >= least,
            "{event:?} started after revision {highest_revision} was returned"
        );
    }
}

#[test]
fn responses_are_strictly_serializable() {
    let mut cluster = DevCluster::start(Options::nodes(3).power());
    let moments = Arc::new(AtomicU64::new(0));
    // Use worker threads, because killing a node blocks this thread.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build();
    let events: Vec<RecordedOperation> = runtime.expect("a runtime").block_on(async {
        let actors = (0..CLIENTS).map(|name| Actor {
            name,
            channels: cluster
                .nodes()
                .map(|number| node(&cluster, number))
                .collect(),
            moments: moments.clone(),
            dice: Lcg(name.wrapping_mul(77) + 5),
            events: Vec::new(),
            seen: HashMap::new(),
        });
        let playing: Vec<_> = actors.map(|actor| tokio::spawn(actor.play())).collect();
        // Kill each node after a fraction of the operations has started.
        for (victim, part) in [(2, 4), (3, 2)] {
            let goal = 2 * CLIENTS * OPERATIONS / part / 2;
            while moments.load(Ordering::SeqCst) < goal {
                tokio::task::yield_now().await;
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
            cluster.kill(victim);
            cluster.revive(victim);
        }
        let mut events = Vec::new();
        for actor in playing {
            events.extend(actor.await.expect("a client panicked"));
        }
        events
    });
    let answered = events.len() as u64;
    assert!(
        answered * 2 > CLIENTS * OPERATIONS,
        "only {answered} responses"
    );
    cluster.lose_power(Loss::All, &mut Random::new(1));
    cluster.up();
    let truth = KeyHistories::read(&mut cluster.client(1));
    for event in &events {
        truth.check(event);
    }
    truth.check_once();
    check_real_time(&events);
}
