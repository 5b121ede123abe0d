//! A known bug in etcd's leases.

use caucus_history::Recorder;
use std::time::Duration;

use caucus_history::history::Type;
use caucus_tests::http::Client;
use caucus_tests::wait::{LIMIT, Stopwatch, pause, wait_until};
use serde_json::{Value, json};

use crate::gateway::{EtcdGatewayClient, Failed, number};
use crate::members::{COUNT, Members};
use crate::scene::{failing_checkers, judge, turn};

/// The number of leases that a leader revokes concurrently. The other revocations wait for these.
const REVOKED_AT_ONCE: u32 = 16;
const LEASES: usize = 200;
const TTL_S: u64 = 5;
/// The time between pausing the followers and the first lease expiry. The leader keeps its role for about a second.
const MOMENT: Duration = Duration::from_millis(100);
/// The observation period. It exceeds the leader's timeout for a proposal that never commits.
const WATCHED: Duration = Duration::from_secs(12);
const ATTEMPTS: usize = 3;

/// Makes and records one lease call. Returns whether the lease still exists.
fn call(
    recorder: &Recorder,
    gateway: &mut EtcdGatewayClient,
    lease: &str,
    what: &str,
) -> Option<bool> {
    let by = format!("holder-{}", recorder.value());
    let record = json!({"lease": lease, "do": what});
    recorder.record_event(Type::Invoke, &by, "lease", record.clone());
    let (path, body) = match what {
        "renew" => ("lease/keepalive", json!({"ID": lease})),
        _ => ("lease/grant", json!({"ID": lease, "TTL": TTL_S})),
    };
    let mut response = match gateway.call(path, &body) {
        Ok(response) => response,
        Err(Failed::Never(_)) => {
            recorder.record_event(Type::Fail, &by, "lease", record);
            return None;
        }
        Err(Failed::Unknown(_)) => {
            recorder.record_event(Type::Info, &by, "lease", record);
            return None;
        }
    };
    if what == "renew" {
        response = response["result"].take();
    }
    let ttl = number(&response["TTL"]);
    let mut response_record = record;
    match ttl {
        0 => response_record["gone"] = Value::from(true),
        ttl => response_record["ttl"] = Value::from(ttl),
    }
    recorder.record_event(Type::Ok, &by, "lease", response_record);
    Some(ttl > 0)
}

/// etcd issues 12528 and 15247: a leader keeps revoking expired leases after it has lost its leadership, even if its
/// successor has renewed them. Fixed in 3.4.31.
#[test]
fn deposed_leader_revokes_renewed_leases() {
    let _turn = turn();
    let Some(members) = Members::start(&[]) else {
        return;
    };
    for attempt in 1..=ATTEMPTS {
        let recorder = Recorder::new();
        change_the_leader(&recorder, &members);
        let found = judge("etcd leases", &recorder.history());
        if found.is_empty() {
            continue;
        }
        eprintln!("attempt {attempt}");
        assert_eq!(failing_checkers(&found), ["leases"]);
        assert!(found[0].why.contains("before its time"), "{found:?}");
        return;
    }
    panic!("no lease was lost in {ATTEMPTS} attempts");
}

/// Lets leases expire on a leader whose followers are paused, so that it cannot revoke them. Then pauses the leader,
/// lets the others elect a new one, renews the remaining leases there, and resumes the old leader.
fn change_the_leader(recorder: &Recorder, members: &Members) {
    let old = members.leader(0).expect("a leader");
    let others = [(old + 1) % COUNT, (old + 2) % COUNT];
    let clock = Stopwatch::start();
    let mut gateway = EtcdGatewayClient::new(&members.address(old));
    let mut leases: Vec<String> = (0..LEASES)
        .map(|_| (1000 + recorder.value()).to_string())
        .collect();
    leases.retain(|lease| call(recorder, &mut gateway, lease, "grant") == Some(true));
    wait_until("the leases to be about to expire", LIMIT, || {
        clock.elapsed() > Duration::from_secs(TTL_S) - MOMENT
    });
    others.iter().for_each(|other| members.pause(*other));
    let mut old_one = Client::new(&members.address(old));
    wait_until("the leader to start revoking leases", LIMIT, || {
        let metrics = old_one.request("GET", "/metrics", &[], b"");
        let text = metrics.expect("metrics").text();
        let pending = caucus_metrics::text::sum(&text, "etcd_server_proposals_pending", &[]);
        pending.is_some_and(|pending| pending >= f64::from(REVOKED_AT_ONCE))
    });
    members.pause(old);
    others.iter().for_each(|other| members.proceed(*other));
    wait_until("a new leader", LIMIT, || {
        members
            .leader(others[0])
            .is_some_and(|leader| leader != old)
    });
    let mut gateway = EtcdGatewayClient::new(&members.address(others[0]));
    // The leases whose revocation the old leader had already replicated are legitimately gone.
    for _ in 0..2 {
        leases.retain(|lease| call(recorder, &mut gateway, lease, "renew") == Some(true));
    }
    members.proceed(old);
    let clock = Stopwatch::start();
    while clock.elapsed() < WATCHED {
        for lease in &leases {
            if call(recorder, &mut gateway, lease, "renew") == Some(false) {
                return;
            }
        }
        pause();
    }
}
