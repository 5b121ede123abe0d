//! Tests that lease, lock and election requests fail with the same errors as in etcd, over gRPC and through its
//! gateway.

use caucus_etcd_wire::etcdserverpb as pb;
use caucus_etcd_wire::real::Etcd;
use caucus_etcd_wire::v3electionpb as election;
use caucus_etcd_wire::v3lockpb as lock;
use caucus_etcd_wire::{Refusal, check};
use election::LeaderKey;
use election::election_client::ElectionClient;
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use lock::lock_client::LockClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use serde::Serialize;
use serde_json::{Value, json};
use tonic::{Code, Status};

/// The ids of an existing lease and of a missing one.
const LEASE: i64 = 7;
const NO_LEASE: i64 = 99;

enum CoordinationCall {
    Grant(pb::LeaseGrantRequest),
    Revoke(pb::LeaseRevokeRequest),
    TimeToLive(pb::LeaseTimeToLiveRequest),
    Lock(lock::LockRequest),
    Unlock(lock::UnlockRequest),
    Campaign(election::CampaignRequest),
    Proclaim(election::ProclaimRequest),
    Leader(election::LeaderRequest),
    Resign(election::ResignRequest),
}

use CoordinationCall::{
    Campaign, Grant, Leader, Lock, Proclaim, Resign, Revoke, TimeToLive, Unlock,
};

/// The expected result of a request, and the layer that detects an error.
enum ExpectedResult {
    /// The request succeeds.
    Fine,
    /// Stateless validation rejects the request.
    Checked(Refusal),
    /// The store rejects the request.
    Kept(Refusal),
}

use ExpectedResult::{Checked, Fine, Kept};

fn grant(id: i64, ttl: i64) -> CoordinationCall {
    Grant(pb::LeaseGrantRequest { ttl, id })
}

fn revoke(id: i64) -> CoordinationCall {
    Revoke(pb::LeaseRevokeRequest { id })
}

fn time_to_live(id: i64) -> CoordinationCall {
    TimeToLive(pb::LeaseTimeToLiveRequest { id, keys: true })
}

fn lock(name: &'static str, lease: i64) -> CoordinationCall {
    let name = name.into();
    Lock(lock::LockRequest { name, lease })
}

fn unlock(key: &'static str) -> CoordinationCall {
    Unlock(lock::UnlockRequest { key: key.into() })
}

fn campaign(name: &'static str, lease: i64) -> CoordinationCall {
    Campaign(election::CampaignRequest {
        name: name.into(),
        lease,
        value: "v".into(),
    })
}

fn leader(key: &'static str, rev: i64, lease: i64) -> Option<LeaderKey> {
    Some(LeaderKey {
        name: "e".into(),
        key: key.into(),
        rev,
        lease,
    })
}

fn proclaim(leader: Option<LeaderKey>) -> CoordinationCall {
    let value = "w".into();
    Proclaim(election::ProclaimRequest { leader, value })
}

fn resign(leader: Option<LeaderKey>) -> CoordinationCall {
    Resign(election::ResignRequest { leader })
}

fn leader_of(name: &'static str) -> CoordinationCall {
    Leader(election::LeaderRequest { name: name.into() })
}

/// The lease cases, in execution order. Each runs twice, over gRPC and through the gateway.
fn leases() -> Vec<(&'static str, CoordinationCall, ExpectedResult)> {
    let max = check::MAX_LEASE_TTL_S;
    let too_large = || Checked(Refusal::LeaseTtlTooLarge);
    vec![
        ("zero TTL", grant(0, 0), Fine),
        ("negative TTL", grant(0, -1), Fine),
        ("maximum TTL", grant(0, max), Fine),
        ("longer", grant(0, max + 1), too_large()),
        (
            "the id is taken",
            grant(LEASE, 60),
            Kept(Refusal::LeaseExists),
        ),
        (
            "the TTL is checked first",
            grant(LEASE, max + 1),
            too_large(),
        ),
        ("revoke lease 0", revoke(0), Kept(Refusal::LeaseNotFound)),
        (
            "revoke a missing lease",
            revoke(NO_LEASE),
            Kept(Refusal::LeaseNotFound),
        ),
        ("TTL of lease 0", time_to_live(0), Fine),
        ("TTL of a missing lease", time_to_live(NO_LEASE), Fine),
    ]
}

fn locks() -> Vec<(&'static str, CoordinationCall, ExpectedResult)> {
    vec![
        ("a name", lock("l", LEASE), Fine),
        ("no name", lock("", LEASE), Fine),
        (
            "no such lease",
            lock("m", NO_LEASE),
            Kept(Refusal::LeaseNotFound),
        ),
        (
            "a negative lease id",
            lock("m", -1),
            Kept(Refusal::LeaseNotFound),
        ),
        ("not a lock", unlock("none"), Fine),
        ("no key", unlock(""), Checked(Refusal::EmptyKey)),
        ("a lock", unlock("l/7"), Fine),
    ]
}

fn elections() -> Vec<(&'static str, CoordinationCall, ExpectedResult)> {
    let not_leader = || Kept(Refusal::ElectionNotLeader);
    let none = || Checked(Refusal::LeaderNotProvided);
    vec![
        (
            "no leader elected",
            leader_of("e"),
            Kept(Refusal::ElectionNoLeader),
        ),
        ("a candidate", campaign("e", LEASE), Fine),
        (
            "no such lease",
            campaign("f", NO_LEASE),
            Kept(Refusal::LeaseNotFound),
        ),
        ("a leader is elected", leader_of("e"), Fine),
        ("no leader", proclaim(None), none()),
        (
            "no key",
            proclaim(leader("", 1, LEASE)),
            Checked(Refusal::EmptyKey),
        ),
        ("another key", proclaim(leader("e/8", 1, 8)), not_leader()),
        (
            "another revision",
            proclaim(leader("e/7", 1, LEASE)),
            not_leader(),
        ),
        ("no leader to resign", resign(None), none()),
        (
            "resign with an empty key",
            resign(leader("", 1, LEASE)),
            Checked(Refusal::EmptyKey),
        ),
        ("resign from another key", resign(leader("e/8", 1, 8)), Fine),
        (
            "resign with another revision",
            resign(leader("e/7", 1, LEASE)),
            Fine,
        ),
        ("the leader is unchanged", leader_of("e"), Fine),
    ]
}

fn cases() -> Vec<(&'static str, CoordinationCall, ExpectedResult)> {
    let tables = [leases(), locks(), elections()];
    tables.into_iter().flatten().collect()
}

impl CoordinationCall {
    fn check(&self) -> Result<(), Refusal> {
        match self {
            Grant(request) => check::lease_grant(request),
            Unlock(request) => check::unlock(request),
            Proclaim(request) => check::proclaim(request),
            Resign(request) => check::resign(request),
            Revoke(_) | TimeToLive(_) | Lock(_) | Campaign(_) | Leader(_) => Ok(()),
        }
    }

    /// Returns the expected status. The Lock and Election services relay error texts without their codes.
    fn status(&self, error: Refusal) -> Status {
        match self {
            Grant(_) | Revoke(_) | TimeToLive(_) => error.into(),
            _ => error.relayed(),
        }
    }

    async fn over_grpc(&self, etcd: &Etcd) -> Result<(), Status> {
        let mut leases = LeaseClient::new(etcd.channel());
        let mut locks = LockClient::new(etcd.channel());
        let mut elections = ElectionClient::new(etcd.channel());
        match self {
            Grant(request) => leases.lease_grant(*request).await.map(drop),
            Revoke(request) => leases.lease_revoke(*request).await.map(drop),
            TimeToLive(request) => leases.lease_time_to_live(*request).await.map(drop),
            Lock(request) => locks.lock(request.clone()).await.map(drop),
            Unlock(request) => locks.unlock(request.clone()).await.map(drop),
            Campaign(request) => elections.campaign(request.clone()).await.map(drop),
            Proclaim(request) => elections.proclaim(request.clone()).await.map(drop),
            Leader(request) => elections.leader(request.clone()).await.map(drop),
            Resign(request) => elections.resign(request.clone()).await.map(drop),
        }
    }

    async fn through_gateway(&self, etcd: &Etcd) -> (u16, Value) {
        match self {
            Grant(request) => post(etcd, "lease/grant", request).await,
            Revoke(request) => post(etcd, "lease/revoke", request).await,
            TimeToLive(request) => post(etcd, "lease/timetolive", request).await,
            Lock(request) => post(etcd, "lock/lock", request).await,
            Unlock(request) => post(etcd, "lock/unlock", request).await,
            Campaign(request) => post(etcd, "election/campaign", request).await,
            Proclaim(request) => post(etcd, "election/proclaim", request).await,
            Leader(request) => post(etcd, "election/leader", request).await,
            Resign(request) => post(etcd, "election/resign", request).await,
        }
    }
}

async fn post(etcd: &Etcd, path: &str, request: &impl Serialize) -> (u16, Value) {
    let text = serde_json::to_string(request).expect("JSON");
    let request = http::Request::post(format!("http://{}/v3/{path}", etcd.address()));
    let request = request
        .body(Full::<bytes::Bytes>::from(text))
        .expect("a request");
    let client = Client::builder(TokioExecutor::new()).build_http();
    let response = client.request(request).await.expect("the request succeeds");
    let status = response.status().as_u16();
    let body = response.collect().await.expect("a body").to_bytes();
    (status, serde_json::from_slice(&body).expect("JSON"))
}

fn http_status(code: Code) -> u16 {
    match code {
        Code::NotFound => 404,
        Code::FailedPrecondition => 412,
        Code::OutOfRange => 400,
        Code::Unknown => 500,
        other => panic!("unexpected code {other}"),
    }
}

#[test]
fn validation_returns_the_expected_errors() {
    for (what, call, found) in cases() {
        let expected = match found {
            Fine | Kept(_) => Ok(()),
            Checked(error) => Err(error),
        };
        assert_eq!(call.check(), expected, "{what}");
    }
}

#[tokio::test]
async fn etcd_returns_the_same_errors() {
    let Some(etcd) = Etcd::start().await else {
        return;
    };
    let made = grant(LEASE, 60).over_grpc(&etcd).await;
    made.expect("a lease");
    for (what, call, found) in cases() {
        let grpc_response = call.over_grpc(&etcd).await;
        let (status, body) = call.through_gateway(&etcd).await;
        let expected = match found {
            Fine => None,
            Kept(error) | Checked(error) => Some(call.status(error)),
        };
        let Some(expected) = expected else {
            grpc_response.unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(status, 200, "{what}");
            assert!(body["error"].is_null(), "{what}");
            continue;
        };
        let grpc_response = grpc_response.expect_err(what);
        let (code, text) = (expected.code(), expected.message());
        assert_eq!(
            (grpc_response.code(), grpc_response.message()),
            (code, text),
            "{what}"
        );
        assert_eq!(status, http_status(code), "{what}");
        let written = json!({"error": text, "message": text, "code": i32::from(code)});
        assert_eq!(body, written, "{what}");
    }
}

/// Records etcd's responses to successful lease requests.
#[tokio::test]
async fn etcd_lease_responses_match_expectations() {
    let Some(etcd) = Etcd::start().await else {
        return;
    };
    let mut leases = LeaseClient::new(etcd.channel());
    for (requested_ttl, granted) in [(0, 2), (-1, 2), (1, 2), (60, 60)] {
        let request = pb::LeaseGrantRequest {
            ttl: requested_ttl,
            id: 0,
        };
        let response = leases.lease_grant(request).await.expect("a lease");
        assert_eq!(response.get_ref().ttl, granted, "{requested_ttl}");
        assert!(granted > 2 || granted == check::MIN_LEASE_TTL_S);
    }
    for id in [LEASE, -LEASE] {
        let request = pb::LeaseGrantRequest { ttl: 60, id };
        let response = leases.lease_grant(request).await.expect("a lease");
        assert_eq!(response.get_ref().id, id);
    }
    let request = pb::LeaseTimeToLiveRequest {
        id: NO_LEASE,
        keys: true,
    };
    let response = leases
        .lease_time_to_live(request)
        .await
        .expect("the request succeeds");
    let response = response.into_inner();
    assert_eq!(
        (response.id, response.ttl, response.granted_ttl),
        (NO_LEASE, -1, 0)
    );

    let requests = [NO_LEASE, LEASE, 0].map(|id| pb::LeaseKeepAliveRequest { id });
    let responses = leases
        .lease_keep_alive(futures::stream::iter(requests))
        .await;
    let mut responses = responses.expect("answers").into_inner();
    // A missing lease is not an error, and the response stream ends with the request stream.
    for expected in [(NO_LEASE, 0), (LEASE, 60), (0, 0)] {
        let response = responses
            .message()
            .await
            .expect("the stream has no error")
            .expect("the stream has another response");
        assert_eq!((response.id, response.ttl), expected);
    }
    assert_eq!(
        responses.message().await.expect("the stream ends cleanly"),
        None
    );
}

/// The key of a holder or a candidate is the name, a slash, and the lease id in signed hexadecimal.
#[tokio::test]
async fn etcd_derives_lock_and_election_keys_from_the_lease() {
    let Some(etcd) = Etcd::start().await else {
        return;
    };
    let mut leases = LeaseClient::new(etcd.channel());
    let mut locks = LockClient::new(etcd.channel());
    let mut elections = ElectionClient::new(etcd.channel());
    for (id, key) in [(0x1f, "/1f"), (-0x22, "/-22")] {
        let request = pb::LeaseGrantRequest { ttl: 60, id };
        leases.lease_grant(request).await.expect("a lease");
        // The holder of a lock can acquire it again.
        for _ in 0..2 {
            let name = format!("l{id}");
            let request = lock::LockRequest {
                name: name.clone().into(),
                lease: id,
            };
            let response = locks.lock(request).await.expect("a lock").into_inner();
            assert_eq!(response.key, format!("{name}{key}"));
        }
        // A leader that campaigns again stays the leader, with the new value.
        let mut revisions = Vec::new();
        for value in ["a", "b"] {
            let name = format!("e{id}");
            let request = election::CampaignRequest {
                name: name.clone().into(),
                lease: id,
                value: value.into(),
            };
            let response = elections.campaign(request).await.expect("leadership");
            let leader = response.into_inner().leader.expect("a leader");
            assert_eq!(
                (leader.key, leader.lease),
                (format!("{name}{key}").into(), id)
            );
            assert_eq!(leader.name, name);
            revisions.push(leader.rev);
            let request = election::LeaderRequest { name: name.into() };
            let response = elections.leader(request).await.expect("a leader");
            let kv = response.into_inner().kv.expect("a value");
            assert_eq!((kv.value, kv.create_revision), (value.into(), leader.rev));
        }
        assert_eq!(revisions[0], revisions[1]);
    }
    // A request without a lease gets a new one.
    let request = lock::LockRequest {
        name: "l".into(),
        lease: 0,
    };
    let response = locks.lock(request).await.expect("a lock").into_inner();
    let id = std::str::from_utf8(&response.key[2..]).expect("text");
    let id = i64::from_str_radix(id, 16).expect("a lease");
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    let response = leases
        .lease_time_to_live(request)
        .await
        .expect("the request succeeds");
    assert_eq!(response.get_ref().granted_ttl, check::SESSION_TTL_S);
    assert_eq!(response.get_ref().keys, [respond_key(&response)]);

    fn respond_key(response: &tonic::Response<pb::LeaseTimeToLiveResponse>) -> bytes::Bytes {
        format!("l/{:x}", response.get_ref().id).into()
    }
}

async fn leased(etcd: &Etcd, ids: &[i64]) {
    for &id in ids {
        let made = grant(id, 60).over_grpc(etcd).await;
        made.expect("a lease");
    }
}

/// In etcd 3.4, a waiter whose lease is revoked still acquires the lock, although its key is deleted and another client
/// holds the lock. Version 3.5 returns [`Refusal::SessionExpired`].
#[tokio::test]
async fn etcd_grants_the_lock_to_a_waiter_with_a_revoked_lease() {
    let Some(etcd) = Etcd::start().await else {
        return;
    };
    leased(&etcd, &[1, 2, 3]).await;
    let mut kv = KvClient::new(etcd.channel());
    let held = lock("l", 1).over_grpc(&etcd).await;
    held.expect("the lock is acquired");
    let waits = |id| {
        let mut locks = LockClient::new(etcd.channel());
        let name = "l".into();
        let request = lock::LockRequest { name, lease: id };
        tokio::spawn(async move { locks.lock(request).await })
    };
    let mut waiting = Vec::new();
    for id in [2, 3] {
        waiting.push(waits(id));
        let key = pb::RangeRequest {
            key: format!("l/{id}").into(),
            ..pb::RangeRequest::default()
        };
        while kv.range(key.clone()).await.expect("a read").get_ref().count == 0 {
            tokio::task::yield_now().await;
        }
    }
    for call in [revoke(2), unlock("l/1")] {
        call.over_grpc(&etcd).await.expect("the request succeeds");
    }
    for waits in waiting {
        let held = waits.await.expect("a task");
        held.expect("both waiters acquire the lock");
    }
    let call = pb::RangeRequest {
        key: "l/2".into(),
        ..pb::RangeRequest::default()
    };
    let read = kv.range(call).await.expect("a read");
    assert_eq!(read.get_ref().count, 0);
}

/// `Proclaim` writes with the request's lease, regardless of the key's current lease.
#[tokio::test]
async fn etcd_proclaims_with_any_lease() {
    let Some(etcd) = Etcd::start().await else {
        return;
    };
    leased(&etcd, &[1, 2]).await;
    let mut elections = ElectionClient::new(etcd.channel());
    let request = election::CampaignRequest {
        name: "e".into(),
        lease: 1,
        value: "v".into(),
    };
    let response = elections.campaign(request).await.expect("leadership");
    let leader = response.into_inner().leader.expect("a leader");
    let with = |lease| {
        proclaim(Some(LeaderKey {
            lease,
            ..leader.clone()
        }))
    };
    let none = with(NO_LEASE).over_grpc(&etcd).await;
    let none = none.expect_err("a missing lease is rejected");
    let relayed = Refusal::LeaseNotFound.relayed();
    assert_eq!(
        (none.code(), none.message()),
        (relayed.code(), relayed.message())
    );
    for lease in [2, 1, 0] {
        with(lease).over_grpc(&etcd).await.expect("proclaimed");
        let request = election::LeaderRequest { name: "e".into() };
        let response = elections.leader(request).await.expect("a leader");
        let now = response.into_inner().kv.expect("a value").lease;
        assert!(now == lease || (lease == 0 && now > 2), "{lease} {now}");
    }
    // `Resign` ignores the lease, so a missing one still identifies the leader's key.
    let resigned = resign(Some(LeaderKey {
        lease: NO_LEASE,
        ..leader.clone()
    }));
    resigned.over_grpc(&etcd).await.expect("resigned");
    let gone = leader_of("e").over_grpc(&etcd).await.expect_err("a leader");
    assert_eq!(gone.message(), Refusal::ElectionNoLeader.to_string());
}
