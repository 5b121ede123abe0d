//! Tests of the revisions that a router chooses for serializable reads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use caucus_api::shard::{Reply, Request, SessionProgress, Span};
use caucus_api::{Failure, Groups, ReplyBody, ReplyTo, RequestBody};
use caucus_ring::Revision;
use tokio::time::Instant;

use crate::cancellations::{CallbackGroups, router, router_with_oracle};

#[tokio::test]
async fn a_read_without_a_quorum_is_no_older_than_an_earlier_quorum_read() {
    // No local replica resolves a revision, so reads need a quorum until the rounds stop waiting for the replicas.
    let respond = |_: RequestBody| Some(ReplyBody::Error(Failure::NoReplica.into()));
    let open = Mutex::default();
    let router = router(Arc::new(CallbackGroups { respond, open }), || ());
    let spans = [Span {
        start: "key".into(),
        ..Span::default()
    }];
    let mut chosen = Vec::new();
    for _ in 0..10 {
        let deadline = Instant::now() + Duration::from_secs(10);
        chosen.push(router.common_revision(&spans, deadline).await.unwrap());
    }
    chosen.dedup();
    assert_eq!(chosen, [(Revision(5), false), (Revision(5), true)]);
}

#[tokio::test(start_paused = true)]
async fn only_a_round_after_a_write_involves_the_groups() {
    let (requests, granted) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(5)));
    let (counted, last_granted) = (requests.clone(), granted.clone());
    let respond = move |_: RequestBody| {
        counted.fetch_add(1, Ordering::Relaxed);
        Some(ReplyBody::Outcome(Default::default()))
    };
    let open = Mutex::default();
    let groups = Arc::new(CallbackGroups { respond, open });
    let router = router_with_oracle(groups, move || last_granted.load(Ordering::Relaxed));
    let new_requests = || requests.swap(0, Ordering::Relaxed);
    assert!(router.has_oracle().await);
    let per_round = new_requests();
    assert!(per_round > 0);
    assert!(router.has_oracle().await);
    assert_eq!(new_requests(), 0, "a round without a write");

    for revision in 6..=10 {
        granted.store(revision, Ordering::Relaxed);
        assert!(router.had_oracle().await);
        assert_eq!(router.highest(), Revision(revision));
    }
    assert_eq!(new_requests(), 0, "status requests");
    assert!(router.has_oracle().await);
    assert_eq!(new_requests(), per_round, "one round for all writes");
}

#[tokio::test]
async fn a_slow_read_waits_only_for_a_group_with_a_leader() {
    for has_leader in [true, false] {
        let is_first = AtomicBool::new(true);
        let respond = move |request: RequestBody| {
            Some(match request {
                RequestBody::Get(_) if is_first.swap(false, Ordering::Relaxed) => {
                    ReplyBody::Error(Failure::Deadline { unknown: false }.into())
                }
                RequestBody::Get(_) => ReplyBody::Found(Default::default()),
                RequestBody::List(_) if has_leader => ReplyBody::Listed(Default::default()),
                _ => ReplyBody::Error(Failure::NotLeader { leader: None }.into()),
            })
        };
        let open = Mutex::default();
        let router = router(Arc::new(CallbackGroups { respond, open }), || ());
        let deadline = Instant::now() + Duration::from_secs(10);
        let read = router.get_local("key".into(), false, (Revision(5), false), deadline);
        assert_eq!(read.await.is_ok(), has_leader);
    }
}

/// Replicas that stay at revision 3, below that of the oracle.
struct LaggingReplicas;

impl Groups for LaggingReplicas {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let body = match request.body {
            Some(RequestBody::Resolve(wanted)) if wanted.revision <= 3 => {
                ReplyBody::Outcome(Default::default())
            }
            _ => ReplyBody::Error(Failure::Deadline { unknown: false }.into()),
        };
        reply(Reply {
            call: request.call,
            revision: 3,
            body: Some(body),
            ..Reply::default()
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

#[tokio::test(start_paused = true)]
async fn a_group_that_has_lagged_since_startup_is_read_at_its_own_revision() {
    let router = router(Arc::new(LaggingReplicas), || ());
    // The rounds stop waiting for the replicas before the first read.
    for _ in 0..10 {
        assert!(router.has_oracle().await);
    }
    let spans = [Span {
        start: "key".into(),
        ..Span::default()
    }];
    let chosen = router.common_revision(&spans, Instant::now() + Duration::from_secs(10));
    assert_eq!(chosen.await.unwrap(), (Revision(3), true));
}
