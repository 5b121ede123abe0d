//! Tests of the router's retries of attaches and revocations.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{
    self, NoOpMode, Problem, Put, Reply, Request, SessionProgress, TxnDone, Write,
};
use caucus_api::txn::TxnBuilder;
use caucus_api::{Failure, Groups, ProblemKind, ReplyBody, ReplyTo, RequestBody, WriteAction};
use caucus_ring::Revision;
use caucus_router::{Outcome, Router};
use tokio::time::Instant;

use crate::cancellations::router;
use crate::support::map;

const REVISION: u64 = 77;

/// Groups that record all requests. The function receives the number of earlier requests.
struct ScriptedGroups(fn(usize) -> ReplyBody, Mutex<Vec<Request>>);

impl Groups for ScriptedGroups {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let (call, mut requests) = (request.call, self.1.lock().unwrap());
        let body = Some((self.0)(requests.len()));
        requests.push(request);
        drop(requests);
        reply(Reply {
            call,
            body,
            revision: REVISION,
            ..Reply::default()
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

fn start(respond: fn(usize) -> ReplyBody) -> (Router, Arc<ScriptedGroups>) {
    let groups = Arc::new(ScriptedGroups(respond, Mutex::default()));
    (router(groups.clone(), || ()), groups)
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

fn succeeded() -> ReplyBody {
    ReplyBody::Outcome(shard::Outcome {
        revision: REVISION,
        found_revision: REVISION,
        ..shard::Outcome::default()
    })
}

fn transacted(problem: Option<ProblemKind>) -> ReplyBody {
    ReplyBody::Txn(TxnDone {
        revision: REVISION,
        problem: problem.map(|kind| Problem {
            operation: 0,
            kind: kind.into(),
        }),
        ..TxnDone::default()
    })
}

/// Returns a put, and the same put as a transaction. The key's vnode is the lease's home.
fn attaches() -> (Write, shard::Txn) {
    let (key, map) = (Bytes::from("/a/key"), map(1));
    let put = Put {
        lease: u64::from(map.ring().vnodes()) + u64::from(map.vnode(&key).0),
        ..Put::default()
    };
    let txn = TxnBuilder::new().put(&key, put.clone()).build();
    let write = Write {
        key,
        action: Some(WriteAction::Put(put)),
        ..Write::default()
    };
    (write, txn)
}

#[tokio::test(start_paused = true)]
async fn an_attach_outlasts_a_lagging_map() {
    let (write, txn) = attaches();
    let (router, _) = start(|earlier| match earlier {
        ..20 => transacted(Some(ProblemKind::LeaseNotOpen)),
        _ => succeeded(),
    });
    router.write(write, None, deadline()).await.unwrap();
    let (router, _) =
        start(|earlier| transacted((earlier < 20).then_some(ProblemKind::LeaseNotOpen)));
    let done = router.txn(txn, None, deadline()).await.unwrap().done;
    assert_eq!(done.problem, None);
}

#[tokio::test(start_paused = true)]
async fn an_attach_that_reaches_no_home_backs_off_and_fails_as_unavailable() {
    let (write, txn) = attaches();
    let (router, groups) = start(|_| transacted(Some(ProblemKind::LeaseNotOpen)));
    let put_error = router.write(write, None, deadline()).await.unwrap_err();
    let txn_error = router.txn(txn, None, deadline()).await.unwrap_err();
    for error in [put_error, txn_error] {
        assert!(error.is_transient(), "{error}");
        assert_eq!(error.outcome, Outcome::NotApplied);
        assert!(error.to_string().contains("home is moving"), "{error}");
    }
    assert!(groups.1.lock().unwrap().len() < 300);
}

/// Revokes a lease, and returns the call and the mode of each attempt.
async fn revocation_attempts(respond: fn(usize) -> ReplyBody) -> Vec<(Call, NoOpMode)> {
    let (router, groups) = start(respond);
    assert_eq!(
        router.revoke(3, deadline()).await.unwrap(),
        Revision(REVISION)
    );
    let attempt = |request: &Request| match &request.body {
        Some(RequestBody::Lease(lease)) => (lease.call.clone().unwrap(), request.no_op_mode()),
        other => panic!("{other:?}"),
    };
    groups.1.lock().unwrap().iter().map(attempt).collect()
}

#[tokio::test(start_paused = true)]
async fn the_attempts_of_a_revocation_share_a_request_id() {
    let respond = |earlier: usize| {
        let reason = "leadership was lost".to_owned();
        let unknown = earlier == 1;
        match earlier {
            0 | 1 => ReplyBody::Error(Failure::Unavailable { reason, unknown }.into()),
            _ => succeeded(),
        }
    };
    let attempts = revocation_attempts(respond).await;
    assert!(matches!(attempts[0].0, Call::RevokeChecked(lease) if lease.request.is_some()));
    let modes = [NoOpMode::Skip, NoOpMode::Skip, NoOpMode::Execute];
    assert_eq!(attempts, modes.map(|mode| (attempts[0].0.clone(), mode)));
}

#[tokio::test(start_paused = true)]
async fn a_revocation_replaces_a_stale_request_id() {
    let attempts = revocation_attempts(|earlier| match earlier {
        0 => ReplyBody::Error(Failure::Expired.into()),
        _ => succeeded(),
    });
    let attempts = attempts.await;
    assert_ne!(attempts[0], attempts[1]);
}
