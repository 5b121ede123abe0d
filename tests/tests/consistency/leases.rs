//! The lease workload: each lease is granted, attached to keys in several groups, renewed, read, and then revoked or
//! left to expire.

use std::time::Duration;

use caucus_history::history::Type;
use caucus_planted::NameProfile;
use caucus_tests::http::Client;
use caucus_tests::kv;
use caucus_tests::random::Random;
use caucus_tests::wait::{Stopwatch, pause};
use serde_json::{Value, json};

use crate::scene::RunContext;

/// The longest TTL that the workload uses.
pub(super) const TTL_MAX: Duration = Duration::from_secs(3);
/// The number of directories over which the keys are spread.
const DIRECTORIES: u64 = 6;
const KEYS: u64 = 3;
/// The maximum time that a client waits for its lease to expire. The final checks look for the lease again.
const END_WAIT: Duration = Duration::from_secs(8);

pub(super) fn play(scene: &RunContext, number: u64) {
    let mut lessee = Lessee {
        scene,
        nodes: scene.nodes(),
        random: Random::nth(scene.seed, 600 + number),
        at: number as usize,
        lease: String::new(),
        keys: Vec::new(),
    };
    while !scene.recorder.is_over() {
        lessee.life();
    }
}

/// A client that uses one lease at a time.
struct Lessee<'s> {
    scene: &'s RunContext,
    nodes: Vec<Client>,
    random: Random,
    at: usize,
    lease: String,
    keys: Vec<String>,
}

impl Lessee<'_> {
    /// Runs the lifecycle of one lease, from grant to revocation or expiry.
    fn life(&mut self) {
        let number = self.scene.recorder.value();
        self.lease = format!("{:016x}", (self.scene.seed << 40) + number + 1);
        let ttl = TTL_MAX.as_secs() - self.random.below(2);
        let names = NameProfile::RECIPE.texts(self.scene.seed ^ number, KEYS as usize);
        let key = |at: u64| {
            let name = &names[at as usize];
            format!("/lease/{}/{number}-{name}", (number + at) % DIRECTORIES)
        };
        self.keys = (0..KEYS).map(key).collect();
        let granted = self.grant(ttl);
        let attached = granted && self.attach(number);
        let renewals = self.random.below(6);
        for _ in 0..renewals {
            self.look();
            if !attached || !self.keep_alive() {
                break;
            }
            let begun = Stopwatch::start();
            while begun.elapsed() < Duration::from_secs(ttl) / 3 && !self.scene.recorder.is_over() {
                pause();
            }
        }
        if self.random.below(2) == 0 {
            self.revoke();
            self.look();
        } else {
            self.await_end();
        }
    }

    /// Waits until the lease's keys are deleted.
    fn await_end(&mut self) {
        let begun = Stopwatch::start();
        while begun.elapsed() < END_WAIT && !self.scene.recorder.is_over() {
            if self.look().is_some_and(|there| !there) {
                self.keep_alive();
                return;
            }
            (0..10).for_each(|_| pause());
        }
    }

    /// Sends a request and records it with its outcome. Returns true on success, false if the lease does not exist, and
    /// `None` if the outcome is unknown.
    fn send_and_record(
        &mut self,
        what: Value,
        request: (&str, &str, Value),
    ) -> Option<(bool, Value)> {
        let by = format!("lessee-{}", self.scene.recorder.process());
        let mut value = what;
        value["lease"] = self.lease.clone().into();
        self.scene
            .recorder
            .record_event(Type::Invoke, &by, "lessee", value.clone());
        self.at += 1;
        let at = self.scene.member(self.at);
        let (method, target, body) = request;
        let body = body.to_string();
        let sent = self.nodes[at].request(method, target, &[], body.as_bytes());
        let response = sent.ok();
        let done = response
            .as_ref()
            .is_some_and(|response| response.status < 300);
        let json = response.filter(|response| !response.body.is_empty());
        let json = json.map_or(Value::Null, |response| response.json());
        if value["do"] == "look" && done {
            let results = json["results"].as_array().expect("results").iter();
            let seen = results.map(|result| result["get"]["items"][0]["value"].clone());
            value["seen"] = seen.collect();
        }
        // A revoke that was sent once and got any other response may still have been applied.
        let is_gone = json["code"] == "lease_not_found" || json["failed"] == "lease_not_found";
        let kind = match (done, is_gone) {
            (true, _) => Type::Ok,
            (false, true) => Type::Fail,
            (false, false) => Type::Info,
        };
        self.scene
            .recorder
            .record_event(kind, &by, "lessee", value.clone());
        match kind {
            Type::Ok => Some((true, value)),
            Type::Fail => Some((false, value)),
            Type::Invoke | Type::Info => None,
        }
    }

    fn grant(&mut self, ttl: u64) -> bool {
        let body = json!({"ttl": ttl, "lease": self.lease});
        let what = json!({"do": "grant", "ttl": ttl});
        let outcome = self.send_and_record(what, ("POST", "/v1/leases?timeout=3", body));
        outcome.is_some_and(|(done, _)| done)
    }

    fn attach(&mut self, value: u64) -> bool {
        let put = |key: &String| json!({"put": {"key": key, "value": value, "lease": self.lease}});
        let body = json!({"then": self.keys.iter().map(put).collect::<Vec<_>>()});
        let what = json!({"do": "attach", "keys": self.keys, "value": value});
        let outcome = self.send_and_record(what, ("POST", "/v1/txn?timeout=3", body));
        outcome.is_some_and(|(done, _)| done)
    }

    /// Sends a keepalive. Returns false if the lease does not exist.
    fn keep_alive(&mut self) -> bool {
        let target = format!("/v1/leases/{}/keepalive?timeout=2", self.lease);
        let outcome =
            self.send_and_record(json!({"do": "keepalive"}), ("POST", &target, json!({})));
        outcome.is_none_or(|(done, _)| done)
    }

    fn revoke(&mut self) {
        let target = format!("/v1/leases/{}?timeout=3", self.lease);
        self.send_and_record(json!({"do": "revoke"}), ("DELETE", &target, json!({})));
    }

    /// Reads the lease's keys and returns whether any exists.
    fn look(&mut self) -> Option<bool> {
        let get = |key: &String| json!({"get": {"key": key}});
        let body = json!({"then": self.keys.iter().map(get).collect::<Vec<_>>()});
        let what = json!({"do": "look", "keys": self.keys});
        let (_, value) = self.send_and_record(what, ("POST", "/v1/txn?timeout=3", body))?;
        let seen = value["seen"].as_array()?;
        Some(seen.iter().any(|value| !value.is_null()))
    }
}

/// Returns the number of remaining leases plus their keys, or `None` if a request fails.
pub(super) fn left(client: &mut Client) -> Option<usize> {
    let leases = client.request("GET", "/v1/leases", &[], b"").ok()?;
    let keys = json!({"then": [{"get": {"prefix": "/lease/"}}]});
    let (status, keys) = kv::txn(client, &keys)?;
    if leases.status != 200 || status != 200 {
        return None;
    }
    let leases = leases.json()["leases"].as_array().map_or(0, Vec::len);
    let keys = keys["results"][0]["get"]["items"].as_array()?.len();
    Some(leases + keys)
}
