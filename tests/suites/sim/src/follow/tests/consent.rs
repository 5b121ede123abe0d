//! A follower destroys neither its newer copy nor its source unless an operator asks for that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::{FollowCommand, FollowEnvelope};
use caucus_api::placement::operate::Operation;
use caucus_engine::{Direction, Reader as _, Space};
use caucus_follow::{FollowError, FollowState, Phase, PromotionOptions, RivalStore, SourceOptions};
use caucus_ring::{NodeId, Revision};
use futures::future::join;
use prost::Message as _;
use tokio::time::sleep;

use super::{EtcdModel, FollowCase, follower};
use crate::follow::link::LOST_ADDRESS;
use crate::scene::deadline;

const KEY: &str = "/a/key";

/// Returns a store with these puts and deletions of the key.
fn store(values: &[Option<&'static str>]) -> EtcdModel {
    let mut store = EtcdModel::new();
    for value in values {
        store.write(vec![(KEY.into(), value.map(|it| (Bytes::from(it), 0)))]);
    }
    store
}

/// Copies one history, and then replaces the source with another one whose later revisions are compacted.
fn after_compaction(copied: EtcdModel, mut next: EtcdModel) -> FollowCase {
    let mut case = FollowCase::new();
    case.source.lock().store = copied;
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    for _ in 0..3 {
        next.write(vec![("/bump".into(), Some((Bytes::new(), 0)))]);
        next.write(vec![("/bump".into(), None)]);
    }
    // The key is not on the first page.
    for number in 0..10 {
        next.write(vec![(
            format!("/0/{number}").into(),
            Some((Bytes::new(), 0)),
        )]);
    }
    next.compact(0);
    case.source.lock().store = next;
    case
}

fn detach(case: &mut FollowCase) {
    let detached = case.call(|follower| async move { follower.detach().await });
    assert_eq!(detached, Ok(()));
}

#[test]
fn a_compaction_alone_starts_a_new_copy() {
    after_compaction(store(&[Some("a")]), store(&[Some("a"), Some("b")])).await_copy();
}

#[test]
fn the_newer_copy_survives_a_restore_and_detaches_without_a_fence() {
    for lost in [Some("b"), None] {
        let mut case = after_compaction(store(&[Some("a"), lost]), store(&[Some("a")]));
        case.until(|case| case.problem().contains("has been restored").then_some(()));
        assert!(case.problem().contains("/a/key") && case.start().is_err());

        detach(&mut case);
        case.run_for(3000);
        let state = follower(&case.process(), &case.source).state();
        assert_eq!(state.phase(), Phase::Primary);
        assert!(!case.source.lock().store.is_fenced());
        let router = case.process().router;
        let read = case
            .call(|_| async move { router.get(KEY.into(), false, Revision(0), deadline()).await });
        assert_eq!(
            read.unwrap().record.map(|it| it.value),
            lost.map(Bytes::from)
        );
    }
}

/// Returns a stopped follower whose copy seems to precede a group recovery.
fn after_recovery(copied: EtcdModel) -> FollowCase {
    stopped_with(copied, |state| state.lost_nodes += 1)
}

/// Stops a follower, and changes its stored state.
fn stopped_with(copied: EtcdModel, change: impl FnOnce(&mut FollowState)) -> FollowCase {
    let mut case = FollowCase::new();
    case.source.lock().store = copied;
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    stop_and_change(case, change)
}

fn stop_and_change(mut case: FollowCase, change: impl FnOnce(&mut FollowState)) -> FollowCase {
    case.call(|follower| async move { follower.stop().await.unwrap() });
    case.run_for(10_000);
    let known = case.process().auth_cache.now().clone().unwrap();
    let mut record = known.accounts().following().clone();
    let mut state = FollowState::decode(record.state.clone()).unwrap();
    change(&mut state);
    record.serial += 1;
    record.state = state.encode_to_vec().into();
    let envelope = FollowEnvelope {
        driver: record.driver,
        command: Some(FollowCommand::Set(record)),
    };
    let request = Operation::Follow(envelope.encode_to_vec().into());
    let router = case.process().router;
    let forged = case.call(|_| async move { router.operate(request, deadline()).await });
    assert_eq!(forged.unwrap().refusal, "");
    case
}

#[test]
fn a_recovered_copy_is_replaced_only_if_it_is_older() {
    let mut lacks_write = store(&[Some("a")]);
    lacks_write.write(vec![("/bump".into(), Some((Bytes::new(), 0)))]);
    let mut case = after_recovery(store(&[Some("a"), Some("b")]));
    let status = case.call(|follower| async move { follower.status().await.unwrap() });
    assert_eq!(status.recovery_lag, None);
    assert!(status.warnings.concat().contains("group recovery"));
    case.source.lock().store = lacks_write;
    assert_eq!(case.start(), Ok(()));
    case.until(|case| case.problem().contains("/a/key").then_some(()));
    detach(&mut case);
    drop(case);

    // This copy lacks the second write, which lies below its frontier.
    let mut outdated = store(&[Some("a")]);
    outdated.write(vec![("/bump".into(), Some((Bytes::new(), 0)))]);
    let mut next = store(&[Some("a"), Some("b")]);
    next.write(vec![("/later".into(), Some((Bytes::new(), 0)))]);
    let mut case = after_recovery(outdated);
    case.source.lock().store = next;
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
}

#[test]
fn a_promotion_counts_clients_only_after_its_own_watch_has_opened() {
    let mut case = FollowCase::new();
    case.source.lock().store = store(&[Some("a")]);
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    let source = case.source.clone();
    source.lock().has_client = true;
    source.lock().is_watch_opening = true;
    let (promoted, ()) = case.call(|follower| async move {
        let opening = async {
            sleep(Duration::from_secs(3)).await;
            source.lock().is_watch_opening = false;
        };
        join(follower.promote(PromotionOptions::default()), opening).await
    });
    let blocked = FollowError::Aborted("a client watches".to_owned());
    assert_eq!(promoted, Err(blocked));
    assert!(!case.source.lock().store.is_fenced());
}

#[test]
fn an_abort_waits_for_a_lost_source_only_after_the_fence() {
    for (is_fenced, expected) in [(false, Phase::Following), (true, Phase::Aborting)] {
        let mut case = FollowCase::new();
        assert_eq!(case.start(), Ok(()));
        case.await_copy();
        let operator = follower(&case.process(), &case.source);
        case.world.hosts[0].spawn(async move { _ = operator.promote(Default::default()).await });
        case.until(|case| (case.source.lock().store.is_fenced() == is_fenced).then_some(()));
        case.source.lock().is_unreachable = true;
        case.run_for(15_000);
        let state = follower(&case.process(), &case.source).state();
        assert_eq!((state.attempt, state.phase()), (1, expected));
        let stopped = case.call(|follower| async move { follower.stop().await });
        assert_eq!(stopped.is_err(), is_fenced);
    }
}

#[test]
fn a_deposed_cluster_clears_a_problem_that_has_ended() {
    let mut case = stopped_with(store(&[]), |state| {
        state.set_phase(Phase::Deposed);
        (state.source, state.problem) = (None, "group 1: no leader".to_owned());
    });
    case.run_for(3000);
    let state = follower(&case.process(), &case.source).state();
    assert_eq!(
        (state.phase(), state.problem.as_str()),
        (Phase::Deposed, "")
    );
}

#[test]
fn every_node_discards_its_client_of_a_restored_source() {
    let mut case = FollowCase::new();
    case.source.lock().store = store(&[Some("a"), Some("b")]);
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    let other = case.call(|follower| async move {
        tokio::spawn(follower.clone().drive(NodeId(99)));
        follower
    });
    let client = || other.source(&other.state()).unwrap();
    let before = client();
    case.source.lock().store = store(&[Some("a")]);
    case.until(|_| (!Arc::ptr_eq(&before, &client())).then_some(()));
    assert!(case.problem().contains("has been restored"));
}

#[test]
fn a_restored_source_replaces_no_leases_or_accounts() {
    for promotes in [false, true] {
        let mut case = stopped_with(store(&[Some("a"), Some("b")]), |_| {});
        case.source.lock().store = store(&[Some("a"), Some("x"), Some("y")]);
        case.source.lock().is_stream_paused = true;
        case.source.lock().metadata_reads = 0;
        assert_eq!(case.start(), Ok(()));
        if promotes {
            let operator = follower(&case.process(), &case.source);
            case.world.hosts[0]
                .spawn(async move { _ = operator.promote(Default::default()).await });
        }
        case.run_for(2000);
        case.source.lock().is_stream_paused = false;
        case.until(|case| case.problem().contains("has been restored").then_some(()));
        // The start itself inspects the accounts.
        assert_eq!(case.source.lock().metadata_reads, 1);
    }
}

#[test]
fn the_interrupted_deletion_of_an_oversized_key_is_no_divergence() {
    let mut case = FollowCase::new();
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    case.write(&Bytes::from(vec![0_u8; 2 << 20]));
    case.until(|case| (case.frontier() == 2).then_some(()));
    let mut case = stop_and_change(case, |state| state.skipped.listed.clear());
    case.source.lock().store.write(vec![(KEY.into(), None)]);
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
}

#[test]
fn a_lagging_new_source_is_no_divergence() {
    let copied = [Some("a"), Some("b")];
    let mut case = stopped_with(store(&copied), |state| state.has_new_source = true);
    case.source.lock().store = store(&copied[..1]);
    assert!(case.start().is_err());
    case.run_for(1000);
    assert!(!case.problem().contains("has been restored"));

    // A start leaves this state if the frontier advances just after its check.
    let mut case = stop_and_change(case, |state| state.set_phase(Phase::Following));
    case.until(|case| case.problem().contains("has yet to reach").then_some(()));
    case.source.lock().store = store(&copied);
    case.await_copy();
}

/// Returns a forced primary whose source is lost, and whose rival is the model.
fn forced_without_source() -> FollowCase {
    let mut case = stopped_with(store(&[Some("a")]), |state| {
        let lost = SourceOptions {
            endpoints: vec![LOST_ADDRESS.to_owned()],
            ..SourceOptions::default()
        };
        state.rivals = vec![RivalStore {
            options: state.source.replace(lost).unwrap(),
            id: state.source_id.clone(),
            diverged_at: 0,
        }];
    });
    let options = PromotionOptions {
        is_forced: true,
        ignores_clients: false,
    };
    case.call(|follower| async move { follower.promote(options).await.unwrap() });
    case
}

#[test]
fn a_rival_is_fenced_although_the_source_is_lost() {
    let mut case = forced_without_source();
    let primary = follower(&case.process(), &case.source);
    case.until(|_| primary.state().rivals.is_empty().then_some(()));
    assert!(case.source.lock().store.is_fenced());
    assert!(primary.state().source.is_some());
}

#[test]
fn a_start_during_a_hand_over_names_the_command_that_ends_it() {
    let mut case = forced_without_source();
    let refusal = case.start().unwrap_err().to_string();
    assert!(refusal.contains("caucus follow stop"), "{refusal}");
    case.call(|follower| async move { follower.stop().await.unwrap() });
    let refusal = case.start().unwrap_err().to_string();
    assert!(!refusal.contains("caucus follow stop"), "{refusal}");
}

fn stores(case: &FollowCase, secret: &str) -> bool {
    let engine = &case.world.hosts[0].engine;
    for space in [Space::Log, Space::State] {
        let mut scan = engine.scan(space, b"", b"", Direction::Forward).unwrap();
        while let Some((_, value)) = scan.next().unwrap() {
            if value
                .windows(secret.len())
                .any(|it| it == secret.as_bytes())
            {
                return true;
            }
        }
    }
    false
}

#[test]
fn obsolete_passwords_leave_the_log_despite_a_restart() {
    let (mut case, passwords) = (FollowCase::new(), ["first secret", "second secret"]);
    for password in passwords {
        let options = SourceOptions {
            password: password.to_owned(),
            ..SourceOptions::default()
        };
        let started = case.call(|follower| async move { follower.start(options, false).await });
        assert_eq!(started, Ok(()));
        case.await_copy();
    }
    case.run_for(10_000);
    assert_eq!(passwords.map(|it| stores(&case, it)), [false, true]);

    detach(&mut case);
    case.world.hosts[0].restart(false, u64::MAX);
    case.await_service();
    case.run_for(10_000);
    assert_eq!(passwords.map(|it| stores(&case, it)), [false, false]);
}
