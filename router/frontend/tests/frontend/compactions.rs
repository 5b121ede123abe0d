//! Tests of compaction by age, and of a compaction that reaches only some groups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use caucus_api::holds::HistoryHolds;
use caucus_api::shard::{Listed, Put, Reply, Request, SessionProgress};
use caucus_api::txn::TxnBuilder;
use caucus_api::{Failure, Groups, ReplyBody, ReplyTo, RequestBody};
use caucus_ring::Revision;
use caucus_router::{AgeLookup, Outcome, Retention};
use tokio::time::{Instant, sleep, timeout};

use crate::cancellations::router;
use crate::disconnects::node::InProcessNode;

/// The compacted revisions of three groups. Group 1 is busy until `has_recovered`.
#[derive(Default)]
struct CompactingGroups {
    revisions: [AtomicU64; 3],
    has_recovered: AtomicBool,
}

impl Groups for CompactingGroups {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let revision = &self.revisions[request.group as usize - 1];
        let body = if request.group == 1 && !self.has_recovered.load(Ordering::Relaxed) {
            ReplyBody::Error(Failure::Busy("writes".to_owned()).into())
        } else if let Some(RequestBody::Compact(compact)) = request.body {
            revision.fetch_max(compact.revision, Ordering::Relaxed);
            ReplyBody::Outcome(Default::default())
        } else {
            ReplyBody::Listed(Listed {
                compacted: revision.load(Ordering::Relaxed),
                ..Listed::default()
            })
        };
        reply(Reply {
            call: request.call,
            body: Some(body),
            ..Reply::default()
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

#[tokio::test(start_paused = true)]
async fn the_placement_leader_completes_an_interrupted_compaction() {
    let groups = Arc::new(CompactingGroups::default());
    let revisions = || [0, 1, 2].map(|at: usize| groups.revisions[at].load(Ordering::Relaxed));
    let first = router(groups.clone(), || ());
    let failed = first.compact(Revision(4), Instant::now() + Duration::from_secs(1));
    assert_eq!(failed.await.unwrap_err().outcome, Outcome::Unknown);
    assert_eq!(revisions(), [0, 4, 4]);

    groups.has_recovered.store(true, Ordering::Relaxed);
    let (_sender, lost_nodes) = caucus_sync::watch::channel(Default::default());
    let (leader, holds) = (router(groups.clone(), || ()), || {
        Some(HistoryHolds::default())
    });
    let collector = leader.compact_by(Retention::default(), holds, lost_nodes);
    assert!(timeout(Duration::from_secs(70), collector).await.is_err());
    assert_eq!(revisions(), [4; 3]);
}

/// Groups that are already compacted. One of them loses the response to its first request, and another rejects all requests.
struct LosingGroups {
    losing: u32,
    rejecting: u32,
    has_lost: AtomicBool,
}

impl Groups for LosingGroups {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let is_lost = request.group == self.losing && !self.has_lost.swap(true, Ordering::Relaxed);
        let failure = match is_lost {
            true => Failure::Unavailable {
                reason: "the leader has changed".to_owned(),
                unknown: true,
            },
            false if request.group == self.rejecting => Failure::Invalid("rejected".to_owned()),
            false => Failure::Compacted { revision: 4 },
        };
        reply(Reply {
            call: request.call,
            body: Some(ReplyBody::Error(failure.into())),
            ..Reply::default()
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

#[tokio::test(start_paused = true)]
async fn a_compaction_that_may_have_met_its_own_effect_has_an_unknown_outcome() {
    for (losing, rejecting) in [(0, 0), (1, 0), (2, 0), (3, 0), (0, 3), (1, 3)] {
        let has_lost = AtomicBool::new(false);
        let groups = LosingGroups {
            losing,
            rejecting,
            has_lost,
        };
        let router = router(Arc::new(groups), || ());
        let failed = router.compact(Revision(4), Instant::now() + Duration::from_secs(1));
        let is_unknown = failed.await.unwrap_err().outcome == Outcome::Unknown;
        assert_eq!(is_unknown, losing != 0, "{losing} {rejecting}");
    }
}

/// The node has no retention policy and takes no samples in memory, so it knows as little as a restarted node.
#[tokio::test(start_paused = true)]
async fn compaction_by_age_uses_the_stored_ages() {
    const MINUTE: Duration = Duration::from_secs(60);
    let node = InProcessNode::start(&Default::default()).await;
    let (system, router) = (node.accessor.as_system(), &node.serving().router);
    let mut revisions = Vec::new();
    for pause in [2 * MINUTE, 2 * MINUTE + MINUTE / 2] {
        let put = TxnBuilder::new().put(&"/a/key".into(), Put::default());
        let done = system.execute(put, None, Instant::now() + MINUTE).await;
        revisions.push(done.unwrap().revision);
        sleep(pause).await;
    }
    let lookup = async |age| {
        let found = router.revision_at_age(age, Instant::now() + MINUTE).await;
        found.unwrap()
    };
    // The second write is two and a half minutes old.
    for (keep, expected) in [(170, revisions[0]), (30, revisions[1])] {
        let found = lookup(Duration::from_secs(keep)).await;
        let AgeLookup::Found { revision, age } = found else {
            panic!("{keep}: {found:?}");
        };
        assert_eq!(revision, expected, "{keep}");
        assert!(age.as_secs() >= keep, "{keep}: {age:?}");
    }
    let found = lookup(5 * MINUTE).await;
    let is_unknown = matches!(found, AgeLookup::Unknown { oldest } if oldest >= 3 * MINUTE);
    assert!(is_unknown, "{found:?}");
}
