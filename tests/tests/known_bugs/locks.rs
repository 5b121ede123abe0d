//! etcd's lock: a holder cannot tell that its lease has expired, so only a fencing token makes the lock safe (see
//! Jepsen's report on etcd 3.4.3).

use caucus_history::Recorder;
use caucus_history::history::Type;
use caucus_tests::wait::{LIMIT, wait_for};
use serde_json::{Value, json};

use crate::gateway::{EtcdGatewayClient, encode, number, range};
use crate::members::Members;
use crate::scene::{failing_checkers, judge, turn};

const NAME: &str = "subject";
/// etcd's minimum TTL. These tests renew no lease.
const SHORT_S: u64 = 2;
const LONG_S: u64 = 60;

/// A client that holds the lock or believes that it does.
struct Holder {
    name: String,
    key: Value,
    token: u64,
}

/// Acquires the lock, waiting as long as necessary.
fn lock(recorder: &Recorder, gateway: &mut EtcdGatewayClient, ttl_s: u64) -> Holder {
    let name = format!("locker-{}", recorder.value());
    let record = |token: &Value| json!({"lock": NAME, "token": token});
    recorder.record_event(Type::Invoke, &name, "lock", record(&Value::Null));
    let lease = gateway.must("lease/grant", &json!({"TTL": ttl_s}));
    let body = json!({"name": encode(NAME), "lease": lease["ID"]});
    let key = gateway.must("lock/lock", &body)["key"].take();
    let found = gateway.must("kv/range", &json!({"key": key}));
    let token = number(&found["kvs"][0]["create_revision"]);
    recorder.record_event(Type::Ok, &name, "lock", record(&token.into()));
    Holder { name, key, token }
}

impl Holder {
    /// Performs a write that only the holder may perform. If `guarded` is set, the write requires that the lock's key
    /// is still the one that this holder created.
    fn act(&self, recorder: &Recorder, gateway: &mut EtcdGatewayClient, guarded: bool) {
        let record = json!({"lock": NAME, "token": self.token});
        recorder.record_event(Type::Invoke, &self.name, "guarded", record.clone());
        let token = self.token.to_string();
        let compare = json!({"key": self.key, "target": "CREATE", "create_revision": token});
        let put = json!({"request_put": {"key": encode("/guarded"), "value": encode(&token)}});
        let compares = if guarded { vec![compare] } else { vec![] };
        let body = json!({"compare": compares, "success": [put]});
        let response = gateway.must("kv/txn", &body);
        let kind = match response["succeeded"] == json!(true) {
            true => Type::Ok,
            false => Type::Fail,
        };
        recorder.record_event(kind, &self.name, "guarded", record);
    }
}

/// One holder pauses for longer than its TTL, a second client acquires the lock, and then the first holder resumes.
fn two_holders(what: &str, guarded: bool) -> Option<Vec<&'static str>> {
    let _turn = turn();
    let members = Members::start(&[])?;
    let recorder = Recorder::new();
    let mut gateway = EtcdGatewayClient::new(&members.address(0));
    let first = lock(&recorder, &mut gateway, SHORT_S);
    first.act(&recorder, &mut gateway, guarded);
    let second = lock(
        &recorder,
        &mut EtcdGatewayClient::new(&members.address(1)),
        LONG_S,
    );
    second.act(
        &recorder,
        &mut EtcdGatewayClient::new(&members.address(1)),
        guarded,
    );
    first.act(&recorder, &mut gateway, guarded);
    Some(failing_checkers(&judge(what, &recorder.history())))
}

#[test]
fn lock_without_fencing_lets_two_holders_write() {
    if let Some(refused) = two_holders("etcd lock", false) {
        assert_eq!(refused, ["locks"]);
    }
}

#[test]
fn lock_with_fencing_rejects_the_stale_holder() {
    if let Some(refused) = two_holders("etcd lock with token", true) {
        assert_eq!(refused, [""; 0]);
    }
}

/// A client that waits for longer than its own TTL is still granted the lock, although its key no longer exists.
#[test]
fn lock_is_granted_to_a_waiter_whose_lease_expired() {
    let _turn = turn();
    let Some(members) = Members::start(&[]) else {
        return;
    };
    let recorder = Recorder::new();
    let mut gateway = EtcdGatewayClient::new(&members.address(0));
    let mut waiter = EtcdGatewayClient::new(&members.address(1));
    lock(&recorder, &mut gateway, LONG_S);
    std::thread::scope(|scope| {
        scope.spawn(|| lock(&recorder, &mut waiter, LONG_S));
        let mut queue = wait_for("the waiter's key", LIMIT, || {
            let found = gateway.must("kv/range", &range(NAME));
            found["kvs"]
                .as_array()
                .filter(|keys| keys.len() == 2)
                .cloned()
        });
        queue.sort_by_key(|key| number(&key["create_revision"]));
        // etcd expires a lease by revoking it. Explicit revocations end the waiter's lease first, at any load.
        for key in queue.iter().rev() {
            gateway.must("lease/revoke", &json!({"ID": key["lease"]}));
        }
    });
    let found = judge("etcd lock without lease", &recorder.history());
    assert_eq!(failing_checkers(&found), ["locks"]);
}
