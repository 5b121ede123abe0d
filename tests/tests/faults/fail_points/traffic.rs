//! Workloads that exercise every fail point and record the responses that they receive.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use caucus_tests::corruption::{INCOMPRESSIBLE_BYTES, incompressible};
use caucus_tests::http::Client;
use caucus_tests::kv::{self, encoded};
use caucus_tests::load::WriteLoad;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, Stopwatch, pause, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

use crate::fail_points::transfers::{self, TransferOutcomes};

const WRITERS: usize = 3;
/// The size of the values that grow a Raft log.
const LARGE_BYTES: usize = 128 << 10;
/// The number of large values after which a log is truncated past the position of a node that is down.
const CUT_VALUES: u64 = 48;
/// The time that a truncation takes. A node checks its log sizes every second, and truncates a log at the second check
/// unless more than the retained size was appended in between.
const CUT_TAKES: Duration = Duration::from_secs(4);
/// The timeout for writing the large values, which a cluster without a quorum cannot accept.
const CUT_LIMIT: Duration = Duration::from_secs(30);
/// The TTL of the renewed lease. It exceeds most leader outages.
const KEPT_TTL_S: u64 = 30;
/// The time between a split and a merge.
const SPLIT_INTERVAL: Duration = Duration::from_secs(2);
/// The idle time after which a stream is reopened.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the options of a cluster that truncates its logs early.
pub(crate) fn options() -> Options {
    Options::nodes(3)
        .set("raft.log_bytes_max=1048576")
        .set("raft.log_bytes_kept=524288")
}

/// A client that fails over to the next node when a request fails.
struct Clients {
    addresses: Vec<String>,
    at: usize,
    client: Client,
}

impl Clients {
    fn new(addresses: &[String]) -> Clients {
        Clients {
            client: Client::new(&addresses[0]),
            addresses: addresses.to_vec(),
            at: 0,
        }
    }

    fn next(&mut self) {
        pause();
        self.at = (self.at + 1) % self.addresses.len();
        self.client = Client::new(&self.addresses[self.at]);
    }

    /// Sends a POST and returns the response body on success.
    fn post(&mut self, target: &str, body: &Value) -> Option<Value> {
        match self.client.try_send("POST", target, body) {
            Ok(response) if response.status < 300 => Some(response.json()),
            Ok(_) | Err(_) => {
                self.next();
                None
            }
        }
    }
}

/// All running workloads.
pub(crate) struct BackgroundTraffic {
    load: WriteLoad,
    stop: Arc<AtomicBool>,
    outcomes: Arc<Mutex<TransferOutcomes>>,
    watchers: Vec<TransferWatcher>,
    others: Vec<JoinHandle<()>>,
    kept: Arc<RenewedLease>,
    filling: Arc<Filling>,
}

/// Controls the rate at which the logs grow.
#[derive(Default)]
struct Filling {
    at_full_speed: AtomicBool,
    values: AtomicU64,
}

impl BackgroundTraffic {
    pub(crate) fn start(cluster: &DevCluster) -> BackgroundTraffic {
        let addresses: Vec<String> = cluster.nodes().map(|node| cluster.address(node)).collect();
        let mut client = cluster.client(1);
        let old = kv::put(&mut client, "/old/a/key", &json!(1));
        let old = old["revision"].as_u64().expect("a number");
        let from = kv::put(&mut client, "/old/a/key", &json!(2));
        let from = from["revision"].as_u64().expect("a number");
        let body = json!({ "revision": from });
        // Nodes may already be stalling at several fail points in a row.
        let compacted = client.post("/v1/compact?timeout=30", &body);
        // 410 means that an earlier attempt succeeded but its response arrived too late.
        assert!([200, 410].contains(&compacted.status), "{compacted:?}");

        let stop = Arc::new(AtomicBool::new(false));
        let outcomes = Arc::<Mutex<TransferOutcomes>>::default();
        let kept = Arc::<RenewedLease>::default();
        let filling = Arc::<Filling>::default();
        let work = |mut turn: Box<dyn FnMut() + Send>| {
            let stop = stop.clone();
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    turn();
                }
            })
        };
        let others = vec![
            work(transfer(&addresses, &outcomes)),
            work(fill_logs(&addresses, &filling)),
            work(let_leases_expire(&addresses)),
            work(keep_alive(&addresses, &kept)),
            work(watch_compacted_history(&addresses, old)),
            work(split_and_merge(&addresses)),
        ];
        let watchers = addresses
            .iter()
            .map(|address| TransferWatcher::start(address, from + 1, &stop));
        BackgroundTraffic {
            watchers: watchers.collect(),
            load: WriteLoad::start(cluster, WRITERS),
            stop,
            outcomes,
            others,
            kept,
            filling,
        }
    }

    /// Waits until each writer has made progress.
    pub(crate) fn await_progress(&self) {
        self.load.await_progress(20, LIMIT);
    }

    /// Waits for a log to be truncated past the position of a node that is down, so that the node receives a snapshot
    /// when it restarts.
    pub(crate) fn cut_logs(&self) {
        let begun = Stopwatch::start();
        let values = || self.filling.values.load(Ordering::Relaxed);
        let goal = values() + CUT_VALUES;
        self.filling.at_full_speed.store(true, Ordering::Relaxed);
        while values() < goal && begun.elapsed() < CUT_LIMIT {
            pause();
        }
        self.filling.at_full_speed.store(false, Ordering::Relaxed);
        let begun = Stopwatch::start();
        while begun.elapsed() < CUT_TAKES {
            pause();
        }
    }

    /// Waits until the cluster is available, stops the workloads, and checks the stored data against the recorded
    /// responses. All nodes must be running.
    pub(crate) fn finish(self, cluster: &DevCluster) {
        self.await_progress();
        let mut client = cluster.client(1);
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.others {
            thread.join().expect("a client panicked");
        }
        // Check the lease first: its keepalives have stopped, and the other checks may outlast its TTL.
        self.kept.check(&mut client);
        let ledgers = self.load.finish();
        let mut outcomes = self.outcomes.lock().expect("the mutex is not poisoned");
        outcomes.await_unlocked(&mut client, LIMIT);
        assert!(
            outcomes.done.len() > 50,
            "only {} transfers",
            outcomes.done.len()
        );
        for node in cluster.nodes() {
            let (who, mut client) = (format!("node {node}"), cluster.client(node));
            ledgers
                .iter()
                .for_each(|ledger| ledger.check(&mut client, &who));
            outcomes.check(&mut client, &who);
        }
        // A watcher that receives this write has received all earlier ones.
        let end = kv::put(&mut client, &transfers::log(u64::MAX), &json!("end"));
        let end = end["revision"].as_u64().expect("a number");
        for watcher in self.watchers {
            watcher.check(&outcomes, end);
        }
        wait_until("leases without keepalives to expire", LIMIT, || {
            kv::list(&mut client, "/ending/").is_empty()
        });
    }
}

type WorkloadStep = Box<dyn FnMut() + Send>;

fn transfer(addresses: &[String], outcomes: &Arc<Mutex<TransferOutcomes>>) -> WorkloadStep {
    let (mut clients, outcomes) = (Clients::new(addresses), outcomes.clone());
    Box::new(move || {
        let mut outcomes = outcomes.lock().expect("the mutex is not poisoned");
        if !outcomes.transfer(&mut clients.client) {
            clients.next();
        }
    })
}

/// Moves the account `/fail/1/balance` to another group and back, as a range of a split directory.
fn split_and_merge(addresses: &[String]) -> WorkloadStep {
    let mut clients = Clients::new(addresses);
    let split = json!({"action": "split", "prefix": "/fail/1/", "at": ["/fail/1/b"]});
    let mut requests = [split, json!({"action": "merge", "prefix": "/fail/1/"})];
    Box::new(move || {
        if clients.post("/v1/splits", &requests[0]).is_some() {
            requests.swap(0, 1);
            let begun = Stopwatch::start();
            while begun.elapsed() < SPLIT_INTERVAL {
                pause();
            }
        }
    })
}

/// Writes large values to one directory, and so to one group, so that even a short outage leaves a node behind the
/// truncated log.
fn fill_logs(addresses: &[String], filling: &Arc<Filling>) -> WorkloadStep {
    let (mut clients, mut turn) = (Clients::new(addresses), 0_u64);
    let filling = filling.clone();
    let pieces = (LARGE_BYTES / INCOMPRESSIBLE_BYTES) as u64;
    let value: String = (0..pieces).map(incompressible).collect();
    let value = json!(value).to_string();
    let headers = [("content-type", "application/json")];
    Box::new(move || {
        turn += 1;
        let path = kv::path(&format!("/large/of/k{}", turn % 8));
        let put = clients
            .client
            .request("PUT", &path, &headers, value.as_bytes());
        match put {
            Ok(response) if response.status < 300 => {
                filling.values.fetch_add(1, Ordering::Relaxed);
                let pauses = if filling.at_full_speed.load(Ordering::Relaxed) {
                    1
                } else {
                    30
                };
                (0..pauses).for_each(|_| pause());
            }
            Ok(_) | Err(_) => clients.next(),
        }
    })
}

/// Grants leases with keys in several groups and lets them expire.
fn let_leases_expire(addresses: &[String]) -> WorkloadStep {
    let (mut clients, mut turn) = (Clients::new(addresses), 0_u64);
    Box::new(move || {
        turn += 1;
        let Some(lease) = grant(&mut clients, 1) else {
            return;
        };
        // Every other lease has no keys, so it expires in its home group alone, on a different code path.
        for directory in 0..3 * (turn % 2) {
            let key = format!("/ending/{}/k{turn}", (turn + directory) % 7);
            let target = format!("{}?lease={lease}", kv::path(&key));
            let put = clients.client.request("PUT", &target, &[], b"1");
            if !put.is_ok_and(|response| response.status < 300) {
                return clients.next();
            }
        }
        (0..20).for_each(|_| pause());
    })
}

fn grant(clients: &mut Clients, ttl: u64) -> Option<String> {
    let granted = clients.post("/v1/leases", &json!({ "ttl": ttl }))?;
    Some(granted["lease"].as_str().expect("a lease").to_owned())
}

/// A renewed lease, and the losses among its predecessors.
#[derive(Default)]
struct RenewedLease {
    lease: Mutex<Option<GrantedLease>>,
    /// The leases that ended before their TTL expired.
    lost: Mutex<Vec<String>>,
}

struct GrantedLease {
    lease: String,
    /// The time since the last acknowledged keepalive was sent.
    since: Stopwatch,
}

impl GrantedLease {
    fn get(clients: &mut Clients) -> Option<GrantedLease> {
        let since = Stopwatch::start();
        let lease = grant(clients, KEPT_TTL_S)?;
        Some(GrantedLease { lease, since })
    }

    /// Whether the TTL has elapsed. The lease may be gone only if an outage prevented keepalives for that long.
    fn ttl_has_elapsed(&self) -> bool {
        self.since.elapsed() >= Duration::from_secs(KEPT_TTL_S)
    }
}

impl RenewedLease {
    fn check(&self, client: &mut Client) {
        let lost = self.lost.lock().expect("the mutex is not poisoned");
        assert!(
            lost.is_empty(),
            "leases ended before their TTL expired: {lost:?}"
        );
        let held = self.lease.lock().expect("the mutex is not poisoned");
        let held = held.as_ref().expect("a lease was granted");
        let shown = wait_for("a response about the lease", LIMIT, || {
            let path = format!("/v1/leases/{}", held.lease);
            let shown = client.request("GET", &path, &[], b"");
            shown.ok().filter(|response| !response.is_retryable())
        });
        assert!(
            shown.status == 200 || held.ttl_has_elapsed(),
            "{}",
            shown.text()
        );
    }
}

fn keep_alive(addresses: &[String], kept: &Arc<RenewedLease>) -> WorkloadStep {
    let (mut clients, kept) = (Clients::new(addresses), kept.clone());
    Box::new(move || {
        let mut held = kept.lease.lock().expect("the mutex is not poisoned");
        let Some(now) = &mut *held else {
            *held = GrantedLease::get(&mut clients);
            return;
        };
        let since = Stopwatch::start();
        let request = json!({ "leases": [now.lease] });
        if let Some(response) = clients.post("/v1/leases/keepalive", &request) {
            if response["leases"][0]["ttl"] == json!(KEPT_TTL_S) {
                now.since = since;
            } else {
                if !now.ttl_has_elapsed() {
                    let lost = format!("{} after {:?}", now.lease, now.since.elapsed());
                    kept.lost
                        .lock()
                        .expect("the mutex is not poisoned")
                        .push(lost);
                }
                // Until a new lease is granted, the final check sees this one, whose TTL has elapsed.
                if let Some(next) = GrantedLease::get(&mut clients) {
                    *now = next;
                }
            }
        }
        pause();
    })
}

/// Watches from a compacted revision. Any node that responds must report the compaction.
fn watch_compacted_history(addresses: &[String], old: u64) -> WorkloadStep {
    let (addresses, mut turn) = (addresses.to_vec(), 0);
    Box::new(move || {
        turn += 1;
        let address = &addresses[turn % addresses.len()];
        let query = format!("/v1/watch?prefix={}&from={old}", encoded("/old/"));
        // The error arrives either immediately or at the end of the stream.
        if let Ok(Ok(mut watching)) = NdjsonMessages::try_open(address, &query, None) {
            watching.set_response_timeout(STREAM_IDLE_TIMEOUT);
            let message = watching.message().ok().flatten();
            let changes = message.is_some_and(|message| message["event"] == "changes");
            assert!(!changes, "a watch received compacted changes");
        }
        (0..20).for_each(|_| pause());
    })
}

/// A watcher of all transfers on one node.
struct TransferWatcher {
    who: String,
    end: Arc<AtomicU64>,
    thread: JoinHandle<BTreeMap<String, u64>>,
}

impl TransferWatcher {
    fn start(address: &str, from: u64, stop: &Arc<AtomicBool>) -> TransferWatcher {
        let end = Arc::new(AtomicU64::new(u64::MAX));
        let mut follower = TransferStream {
            address: address.to_owned(),
            at: from - 1,
            seen: BTreeMap::new(),
        };
        let (until, stop) = (end.clone(), stop.clone());
        let thread = std::thread::spawn(move || {
            while follower.at < until.load(Ordering::Relaxed) {
                follower.follow(&until, &stop);
            }
            follower.seen
        });
        TransferWatcher {
            who: address.to_owned(),
            end,
            thread,
        }
    }

    fn check(self, outcomes: &TransferOutcomes, end: u64) {
        self.end.store(end, Ordering::Relaxed);
        let who = &self.who;
        wait_until("the watcher to receive all changes", LIMIT, || {
            self.thread.is_finished()
        });
        let seen = self
            .thread
            .join()
            .unwrap_or_else(|_| panic!("{who}: the watcher panicked"));
        for number in &outcomes.done {
            let key = transfers::log(*number);
            assert!(seen.contains_key(&key), "{who}: no event for {key}");
        }
    }
}

struct TransferStream {
    address: String,
    /// The revision up to which all changes have been received.
    at: u64,
    /// The revision of each received key. Each key is written once.
    seen: BTreeMap<String, u64>,
}

impl TransferStream {
    /// Consumes one stream until it ends.
    fn follow(&mut self, until: &AtomicU64, stop: &AtomicBool) {
        let query = format!("/v1/watch?prefix={}", encoded("/log/"));
        let Ok(Ok(mut watching)) = NdjsonMessages::try_open(&self.address, &query, Some(self.at))
        else {
            return pause();
        };
        watching.set_response_timeout(STREAM_IDLE_TIMEOUT);
        while let Ok(Some(message)) = watching.message() {
            self.take(&message);
            let ended = stop.load(Ordering::Relaxed) && self.at >= until.load(Ordering::Relaxed);
            if ended || message["event"] == "end" {
                return;
            }
        }
    }

    fn take(&mut self, message: &Value) {
        if message["event"] != "changes" {
            return;
        }
        let revision = message["revision"].as_u64().expect("a number");
        assert!(revision > self.at, "{message} after {}", self.at);
        self.at = revision;
        for change in message["changes"].as_array().expect("changes") {
            let key = change["key"].as_str().expect("a key").to_owned();
            let before = self.seen.insert(key, revision);
            assert_eq!(before, None, "duplicate event: {change}");
        }
    }
}
