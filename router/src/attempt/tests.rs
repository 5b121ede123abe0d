//! Counts the attempts that a crowd of requests causes in a slow or failed group.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{ReadMode, Reply, Request, SessionProgress, Write};
use caucus_api::{Failure, Groups, ReplyBody, ReplyTo, RequestBody};
use caucus_node_client::Maps;
use caucus_ring::Revision;
use caucus_sync::Mutex;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::RouteTarget;
use crate::retry::Retry;
use crate::retry_budget::REPEATS_MAX;
use crate::watch::tests::{local_router, map};
use crate::{Authorization, Completion, Denial, Error, Op, Outcome, Reason, Router};

const CROWD: usize = 500;
const REPEATS: usize = REPEATS_MAX as usize;
const KEY: Bytes = Bytes::from_static(b"key");
const TIMEOUT: Duration = Duration::from_secs(20);
const NEVER_MS: u64 = 3_600_000;

/// Returns the latency of a request in ms, or its failure. The second argument is the time since the test began.
type LatencyScript = fn(&Request, Duration) -> Result<u64, Failure>;

struct ScriptedReplica {
    script: LatencyScript,
    started: Instant,
    received: Mutex<Vec<Request>>,
}

impl ScriptedReplica {
    fn count(&self, matches: impl Fn(&Request) -> bool) -> usize {
        let received = self.received.lock().unwrap();
        received.iter().filter(|request| matches(request)).count()
    }

    /// Returns the number of requests that were sent to the leader, without probes.
    fn leader_attempts(&self) -> usize {
        self.count(|request| !request.is_liveness() && request.read_mode() == ReadMode::Leader)
    }
}

impl Groups for ScriptedReplica {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let (ms, body) = match (self.script)(&request, self.started.elapsed()) {
            Ok(ms) if request.is_liveness() => (ms, ReplyBody::Listed(Default::default())),
            Ok(ms) => (ms, ReplyBody::Found(Default::default())),
            Err(failure) => (0, ReplyBody::Error(failure.into())),
        };
        self.received.lock().unwrap().push(request);
        let response = Reply {
            body: Some(body),
            ..Reply::default()
        };
        if ms == 0 {
            return reply(response);
        }
        tokio::spawn(async move {
            sleep(Duration::from_millis(ms)).await;
            reply(response);
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

fn start(script: LatencyScript) -> (Router, Arc<ScriptedReplica>) {
    let replica = Arc::new(ScriptedReplica {
        script,
        started: Instant::now(),
        received: Mutex::default(),
    });
    let maps = Maps::default();
    maps.publish(map());
    (local_router(replica.clone(), maps), replica)
}

async fn get(router: Router, mode: ReadMode, timeout: Duration) -> Result<(), Error> {
    let deadline = Instant::now() + timeout;
    let read = router.get_with_sibling((KEY, Bytes::new()), mode, Revision(0), deadline);
    read.await.map(drop)
}

/// Runs concurrent reads, which must all succeed.
async fn crowd(router: &Router, mode: ReadMode) {
    let reads = (0..CROWD).map(|_| tokio::spawn(get(router.clone(), mode, TIMEOUT)));
    for read in join_all(reads).await {
        read.unwrap().unwrap();
    }
}

/// The script of a replica whose probes pass its long queue.
fn busy(request: &Request, _: Duration) -> Result<u64, Failure> {
    Ok(if request.is_liveness() { 50 } else { 2800 })
}

#[tokio::test(start_paused = true)]
async fn a_busy_leader_receives_few_repeats_and_probes() {
    let (router, replica) = start(busy);
    crowd(&router, ReadMode::Leader).await;
    assert_eq!(replica.leader_attempts(), CROWD + REPEATS);
    assert!((1..=4).contains(&replica.count(Request::is_liveness)));
}

#[tokio::test(start_paused = true)]
async fn the_operations_of_a_batch_share_the_budget() {
    let (router, replica) = start(busy);
    let keys = (0..CROWD).map(|number| Bytes::from(number.to_string()));
    let ops = keys.map(|key| Op::Get { key }).collect();
    let results = router.batch(ops, Instant::now() + TIMEOUT).await;
    assert!(results.iter().all(Result::is_ok));
    assert_eq!(replica.leader_attempts(), CROWD + REPEATS);
}

#[tokio::test(start_paused = true)]
async fn a_busy_follower_keeps_its_reads() {
    let (router, replica) = start(|request, now| match request.read_mode() {
        ReadMode::Leader => Ok(0),
        ReadMode::Local | ReadMode::Sequential | ReadMode::Global => busy(request, now),
    });
    crowd(&router, ReadMode::Local).await;
    assert!((REPEATS..2 * REPEATS).contains(&replica.leader_attempts()));
    assert!((1..=4).contains(&replica.count(Request::is_liveness)));
    crowd(&router, ReadMode::Local).await;
    assert!(replica.leader_attempts() < 4 * REPEATS);
}

#[tokio::test(start_paused = true)]
async fn a_failed_follower_loses_all_reads_after_one_timeout() {
    let (router, replica) = start(|request, _| match request.read_mode() {
        ReadMode::Leader => Ok(0),
        ReadMode::Local | ReadMode::Sequential | ReadMode::Global => Ok(NEVER_MS),
    });
    // A short timeout is no evidence of a failure.
    for _ in 0..2 {
        let read = get(router.clone(), ReadMode::Local, Duration::from_millis(5));
        assert_eq!(read.await.unwrap_err().reason, Reason::Deadline);
    }
    crowd(&router, ReadMode::Local).await;
    crowd(&router, ReadMode::Local).await;
    assert_eq!(replica.leader_attempts(), 2 * CROWD);
    assert!(replica.started.elapsed() < Duration::from_millis(1550));
}

#[tokio::test(start_paused = true)]
async fn a_crowd_skips_most_retries_and_finds_a_new_leader_promptly() {
    const ELECTION: Duration = Duration::from_secs(3);
    let script: LatencyScript = |_, now| match now < ELECTION {
        true => Err(Failure::NotLeader { leader: None }),
        false => Ok(0),
    };
    let (router, single) = start(script);
    get(router, ReadMode::Leader, TIMEOUT).await.unwrap();
    let (router, replica) = start(script);
    crowd(&router, ReadMode::Leader).await;
    assert!(replica.leader_attempts() < CROWD * single.leader_attempts() / 3);
    // Equal keys have equal backoffs, so a waiter can wake just before all pollers.
    assert!(replica.started.elapsed() < ELECTION + Duration::from_millis(2 * 130));
}

#[tokio::test(start_paused = true)]
async fn a_refusal_because_of_overload_is_final() {
    for mode in [ReadMode::Leader, ReadMode::Local] {
        let (router, replica) = start(|_, _| Err(Failure::overloaded()));
        let error = get(router, mode, TIMEOUT).await.unwrap_err();
        assert!(matches!(error.reason, Reason::Busy(_)), "{error:?}");
        assert_eq!(replica.count(|_| true), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_write_is_not_sent() {
    let (router, replica) = start(busy);
    let write = Write {
        key: KEY,
        ..Write::default()
    };
    let single = router.write(write.clone(), None, Instant::now()).await;
    let mut batch = router.batch(vec![Op::Write(write)], Instant::now()).await;
    for error in [single.unwrap_err(), batch.remove(0).unwrap_err()] {
        assert_eq!(
            (error.reason, error.outcome),
            (Reason::Deadline, Outcome::NotApplied)
        );
    }
    assert_eq!(replica.count(|_| true), 0);
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_repeat_is_shed_receives_its_first_result() {
    let (router, replica) =
        start(
            |request, now| match request.is_liveness() || now.as_secs() == 0 {
                true => busy(request, now),
                false => Err(Failure::overloaded()),
            },
        );
    let (key, body) = (KEY, RequestBody::Write(Bytes::new()));
    let (retry, deadline) = (Retry::new(true, 0), Instant::now() + TIMEOUT);
    let write = router.run_target(RouteTarget::Key(&key), &body, 0, retry, deadline, None);
    assert!(write.await.is_ok());
    assert_eq!(replica.leader_attempts(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_completion_outlasts_an_overload_with_and_without_its_caller() {
    let (router, _) = start(|_, now| match now.as_secs() {
        0 => Err(Failure::overloaded()),
        _ => Ok(0),
    });
    let (sender, detached) = tokio::sync::oneshot::channel();
    let read = get(router.clone(), ReadMode::Leader, TIMEOUT);
    drop(Completion::new(
        async move { sender.send(read.await.is_ok()) },
    ));
    let awaited = Completion::new(get(router, ReadMode::Leader, TIMEOUT));
    assert!(awaited.await.is_ok() && detached.await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_liveness_request_skips_no_retry_behind_a_busy_crowd() {
    let (body, mut attempts) = (RequestBody::ReadIndex(Default::default()), Vec::new());
    for others in [0, CROWD] {
        let (router, replica) = start(|_, _| Err(Failure::Busy("reads".to_owned())));
        for _ in 0..others {
            tokio::spawn(get(router.clone(), ReadMode::Leader, TIMEOUT));
        }
        sleep(Duration::from_secs(1)).await;
        let deadline = Instant::now() + Duration::from_secs(2);
        let (key, retry) = (KEY, Retry::new(false, 0));
        let call = router.run_target(RouteTarget::Key(&key), &body, 0, retry, deadline, None);
        assert!(call.await.is_err());
        attempts.push(replica.count(Request::is_liveness));
    }
    assert!(attempts[0].abs_diff(attempts[1]) <= 1, "{attempts:?}");
}

/// Sends a write whose permission was lost after its admission.
async fn denied_write(script: LatencyScript) -> Error {
    let (router, _) = start(script);
    let (key, body) = (KEY, RequestBody::Write(Bytes::new()));
    let (retry, deadline) = (Retry::new(true, 0), Instant::now() + TIMEOUT);
    let mut write = Box::pin(router.run(&key, &body, 0, retry, deadline));
    let authorization = Authorization {
        version: 1,
        denial: Some(Reason::Denied(Denial::BadToken)),
    };
    let poll = std::future::poll_fn(|context| authorization.scope(|| write.as_mut().poll(context)));
    poll.await.map(drop).unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn a_write_is_denied_only_if_no_attempt_may_have_been_applied() {
    let error = denied_write(|_, _| Err(Failure::outdated_accounts())).await;
    assert_eq!(
        (error.reason, error.outcome),
        (Reason::Denied(Denial::BadToken), Outcome::NotApplied)
    );
    let error = denied_write(|_, now| match now.as_secs() {
        0 => Err(Failure::Unavailable {
            reason: "the leader has changed".to_owned(),
            unknown: true,
        }),
        _ => Err(Failure::outdated_accounts()),
    })
    .await;
    assert!(
        matches!(&error.reason, Reason::Unavailable(why) if why.contains("denial")),
        "{error:?}"
    );
    assert_eq!(error.outcome, Outcome::Unknown);
}
