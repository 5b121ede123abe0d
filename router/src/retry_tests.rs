use super::*;

fn broken() -> AttemptError {
    AttemptError::Call(CallError::Broken { addr: "a".into() })
}

fn unreachable() -> AttemptError {
    AttemptError::Call(CallError::Unreachable {
        addr: "a".into(),
        reason: "refused".into(),
    })
}

fn unavailable(unknown: bool) -> AttemptError {
    AttemptError::Failure(Failure::Unavailable {
        reason: "the oracle".to_owned(),
        unknown,
    })
}

fn not_leader(leader: Option<u32>) -> AttemptError {
    AttemptError::Failure(Failure::NotLeader { leader })
}

/// Returns the first decision for a new request with a distant deadline.
fn first(error: AttemptError) -> RetryStep {
    let now = Instant::now();
    Retry::new(true, 1).step(error, now, now + Duration::from_secs(5))
}

#[tokio::test]
async fn first_error_determines_the_retry_step() {
    assert_eq!(
        first(not_leader(Some(3))),
        RetryStep::Redirect(Some(NodeId(3)))
    );
    assert_eq!(first(not_leader(None)), RetryStep::Redirect(None));
    assert_eq!(first(unreachable()), RetryStep::Redirect(None));
    assert_eq!(first(broken()), RetryStep::Redirect(None));
    assert_eq!(first(AttemptError::NoAnswer), RetryStep::Redirect(None));
    let no_replica = AttemptError::Failure(Failure::NoReplica);
    assert_eq!(first(no_replica), RetryStep::Redirect(None));

    let moved = AttemptError::Failure(Failure::Moved { epoch: 7 });
    assert!(matches!(first(moved), RetryStep::Refresh(Epoch(7), _)));
    assert!(matches!(
        first(AttemptError::NoGroup),
        RetryStep::Refresh(..)
    ));
    let rules = AttemptError::Failure(Failure::Rules);
    assert!(matches!(first(rules), RetryStep::Refresh(..)));

    for error in [
        AttemptError::Failure(Failure::Busy("a queue".to_owned())),
        AttemptError::Failure(Failure::Internal("stopped".to_owned())),
        AttemptError::Call(CallError::Busy { addr: "a".into() }),
        unavailable(false),
    ] {
        assert!(
            matches!(first(error.clone()), RetryStep::Pause(_)),
            "{error:?}"
        );
    }
}

#[tokio::test]
async fn final_errors_fail_immediately_with_a_known_outcome() {
    for (failure, reason) in [
        (
            Failure::NoSpace(Default::default()),
            Reason::NoSpace(Default::default()),
        ),
        (Failure::Expired, Reason::Expired),
        (Failure::FutureRevision, Reason::FutureRevision),
        (
            Failure::Compacted { revision: 7 },
            Reason::Compacted { revision: 7 },
        ),
        (Failure::Conflict, Reason::Conflict),
        (
            Failure::Invalid("x".to_owned()),
            Reason::Invalid("x".to_owned()),
        ),
        (Failure::Deadline { unknown: false }, Reason::Deadline),
    ] {
        let outcome = Outcome::NotApplied;
        let expected = RetryStep::GiveUp(Error { reason, outcome });
        assert_eq!(first(AttemptError::Failure(failure)), expected);
    }
}

/// Returns the result of a request after these errors, the last of which occurs at the deadline.
fn outcome(is_write: bool, errors: &[AttemptError]) -> (Reason, Outcome) {
    let now = Instant::now();
    let mut retry = Retry::new(is_write, 1);
    let (last, before) = errors.split_last().expect("some");
    for error in before {
        let step = retry.step(error.clone(), now, now + Duration::from_secs(5));
        assert!(!matches!(step, RetryStep::GiveUp(_)), "{error:?}");
    }
    // A redirect at the deadline is followed, and that attempt times out.
    match retry.step(last.clone(), now, now) {
        RetryStep::GiveUp(error) => (error.reason, error.outcome),
        step => panic!("{step:?}"),
    }
}

#[tokio::test]
async fn an_attempt_that_may_have_been_received_makes_the_outcome_unknown() {
    let no_space = AttemptError::Failure(Failure::NoSpace(Default::default()));
    for (errors, expected) in [
        (vec![no_space.clone()], Outcome::NotApplied),
        (vec![broken(), no_space.clone()], Outcome::Unknown),
        (vec![unreachable(), no_space.clone()], Outcome::NotApplied),
        (
            vec![not_leader(None), no_space.clone()],
            Outcome::NotApplied,
        ),
        (
            vec![AttemptError::NoAnswer, no_space.clone()],
            Outcome::Unknown,
        ),
        (vec![unavailable(true), no_space.clone()], Outcome::Unknown),
        (vec![unavailable(false)], Outcome::NotApplied),
        (vec![unavailable(true)], Outcome::Unknown),
        (vec![AttemptError::NoAnswer], Outcome::Unknown),
        (vec![broken(), unavailable(false)], Outcome::Unknown),
        (vec![AttemptError::NoGroup], Outcome::NotApplied),
    ] {
        assert_eq!(outcome(true, &errors).1, expected, "{errors:?}");
        assert_eq!(outcome(false, &errors).1, Outcome::Read);
    }
}

#[tokio::test]
async fn reason_reflects_the_last_error_from_the_group() {
    assert_eq!(outcome(true, &[AttemptError::NoAnswer]).0, Reason::Deadline);
    for errors in [
        vec![unreachable(), AttemptError::NoAnswer],
        vec![unavailable(false)],
        vec![unreachable(), unreachable()],
        vec![AttemptError::NoGroup],
    ] {
        let (reason, _) = outcome(true, &errors);
        assert!(matches!(reason, Reason::Unavailable(_)), "{errors:?}");
    }
    let busy = AttemptError::Failure(Failure::Busy("a queue".to_owned()));
    assert!(matches!(outcome(true, &[busy]).0, Reason::Busy(_)));
}

#[test]
fn only_a_full_queue_is_reported_as_waiting_requests() {
    for (failure, start) in [
        (
            Failure::Busy("a queue".to_owned()),
            "too many requests are waiting: a queue",
        ),
        (
            Failure::compacted_during_read(),
            "the revision was compacted during the read",
        ),
        (
            Failure::leader_short_of_space(3),
            "the leader of group 3 is short of disk space",
        ),
    ] {
        let (reason, _) = outcome(true, &[AttemptError::Failure(failure)]);
        assert!(matches!(reason, Reason::Busy(_)), "{reason:?}");
        assert!(reason.to_string().starts_with(start), "{reason}");
    }
}

#[tokio::test]
async fn redirects_are_bounded_and_backoff_is_capped() {
    let now = Instant::now();
    let deadline = now + Duration::from_secs(5);
    let mut retry = Retry::new(true, 42);
    let mut in_a_row = 0;
    let mut pauses = Vec::new();
    for _ in 0..100 {
        match retry.step(not_leader(Some(1)), now, deadline) {
            RetryStep::Redirect(_) => in_a_row += 1,
            RetryStep::Pause(pause) => {
                assert_eq!(in_a_row, REDIRECTS_MAX);
                in_a_row = 0;
                pauses.push(pause);
            }
            step => panic!("{step:?}"),
        }
    }
    assert!(pauses[0] >= PAUSE_MIN / 2 && pauses[0] <= PAUSE_MIN);
    let last = *pauses.last().expect("some");
    assert!(last >= PAUSE_MAX / 2 && last <= PAUSE_MAX);
    let other = Retry::new(true, 43).next_pause();
    assert_ne!(
        other, pauses[0],
        "two requests must have different backoffs"
    );
}

/// Otherwise a retried write would see its own changes and report a no-op.
#[tokio::test]
async fn no_op_skipping_stops_once_a_write_may_have_been_executed() {
    let now = Instant::now();
    let deadline = now + Duration::from_secs(5);
    let mut retry = Retry::new(true, 1).with_no_op_mode(NoOpMode::Skip);
    for unsent in [not_leader(None), unreachable(), unavailable(false)] {
        retry.step(unsent, now, deadline);
        assert_eq!(retry.no_op_mode(), NoOpMode::Skip);
    }
    retry.step(AttemptError::NoAnswer, now, deadline);
    assert_eq!(retry.no_op_mode(), NoOpMode::Execute);
    retry.step(not_leader(Some(1)), now, deadline);
    assert_eq!(retry.no_op_mode(), NoOpMode::Execute);
}

#[test]
fn unknown_outcome_is_kept_across_map_changes() {
    let now = Instant::now();
    for is_unknown in [false, true] {
        let mut retry = Retry::new(true, 1);
        retry.merge_unknown(is_unknown);
        let RetryStep::GiveUp(error) = retry.step(AttemptError::NoGroup, now, now) else {
            panic!("the request must fail at its deadline");
        };
        let expected = match is_unknown {
            true => Outcome::Unknown,
            false => Outcome::NotApplied,
        };
        assert_eq!(error.outcome, expected);
    }
}

#[tokio::test]
async fn a_slow_leader_is_not_reported_as_a_missing_one() {
    let named = || AttemptError::Failure(Failure::NotLeader { leader: Some(2) });
    let errors = [AttemptError::NoAnswer, named(), AttemptError::NoAnswer];
    assert_eq!(outcome(false, &errors).0, Reason::Deadline);
}

#[tokio::test]
async fn a_rejected_listing_is_not_retried() {
    let (now, rejected) = (Instant::now(), Failure::too_many_listings());
    let deadline = now + Duration::from_secs(60);
    let step = Retry::new(false, 0).step(AttemptError::Failure(rejected), now, deadline);
    let RetryStep::GiveUp(error) = step else {
        panic!("{step:?}");
    };
    assert!(matches!(error.reason, Reason::Busy(_)), "{error:?}");
}

#[tokio::test]
async fn each_timeout_doubles_the_limit_of_the_next_attempt() {
    let (now, second) = (Instant::now(), Duration::from_secs(1));
    let mut retry = Retry::new(true, 1);
    let mut limit_after = |error| {
        retry.step(error, now, now + 60 * second);
        retry.extended_limit(|| second).map(|limit| limit.as_secs())
    };
    assert_eq!(limit_after(broken()), None);
    assert_eq!(limit_after(AttemptError::NoAnswer), Some(2));
    assert_eq!(limit_after(not_leader(Some(3))), Some(2));
    let limits = [(); 5].map(|()| limit_after(AttemptError::NoAnswer));
    assert_eq!(limits, [4, 8, 16, 32, 32].map(Some));
}

#[test]
fn a_follower_refuses_writes_and_retries_reads_and_compactions() {
    let pause = RetryStep::Pause(PAUSE_MIN);
    let step = |retry: Retry| retry.refuse_write(pause.clone(), "use the primary");
    let refused = RetryStep::GiveUp(Error {
        reason: Reason::Following("use the primary".to_owned()),
        outcome: Outcome::NotApplied,
    });
    assert_eq!(step(Retry::new(true, 1)), refused);
    assert_eq!(step(Retry::new(false, 1)), pause);
    assert_eq!(step(Retry::of_compaction(1)), pause);
}

#[tokio::test]
async fn a_full_table_fails_at_once_only_for_an_unapplied_optional_key() {
    let queue = "the group's queue of idempotency keys";
    let now = Instant::now();
    for (is_optional, is_unknown, gives_up) in [
        (true, false, true),
        (true, true, false),
        (false, false, false),
    ] {
        let mut retry = Retry::new(true, 1).with_optional_key(is_optional);
        retry.merge_unknown(is_unknown);
        let full = AttemptError::Failure(Failure::Busy(queue.to_owned()));
        let step = retry.step(full, now, now + Duration::from_secs(5));
        assert_eq!(matches!(step, RetryStep::GiveUp(_)), gives_up, "{step:?}");
    }
}

#[tokio::test]
async fn outdated_accounts_cause_no_growing_backoff() {
    let (mut retry, now) = (Retry::new(true, 1), Instant::now());
    for _ in 0..10 {
        let outdated = AttemptError::Failure(Failure::outdated_accounts());
        let step = retry.step(outdated, now, now + Duration::from_secs(5));
        assert_eq!(step, RetryStep::Pause(PAUSE_MIN));
    }
}
