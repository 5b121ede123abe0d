//! Forges the states that a recovery from a stale survivor leaves, and then repeats the recovery command.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::holds::{HistoryHolds, HoldCommand, NewHold};
use caucus_api::placement::MoveVnodes;
use caucus_api::placement::operate::Operation;
use caucus_api::shard::{
    Commit, Compact, Ingest, Participant, Prepare, Put, RequestId, Unit, Write,
};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{IngestStep, LeaseStepKind, ReplyBody, RequestBody, WriteAction};
use caucus_ring::{GroupId, Revision};
use caucus_router::{Retention, Router, SharedState};
use caucus_sync::watch;
use prost::Message;
use tokio::time::{sleep, timeout};

use super::FollowCase;
use crate::scene::deadline;

fn run<F: Future<Output = ()> + Send + 'static>(test: impl FnOnce(Router) -> F) {
    let mut case = FollowCase::new();
    let router = case.process().router;
    case.call(|_| test(router));
}

/// Returns a key of group 1, and a lease ID whose home is group 2.
fn key_and_lease(router: &Router, number: usize) -> (Bytes, u64) {
    let map = router.map().unwrap();
    let keys = (0..1000).map(|it| Bytes::from(format!("/app/{it}/key")));
    let key = keys.filter(|it| map.locate(it).1 == GroupId(1)).nth(number);
    let is_foreign = |id: &u64| map.owner(map.ring().lease_vnode(*id)) == GroupId(2);
    let lease = (1..100_000_u64).filter(is_foreign).nth(number);
    (key.unwrap(), lease.unwrap())
}

async fn grant(router: &Router, id: u64) -> u64 {
    let granted = router.grant_to(None, Some(id), 600, None, deadline()).await;
    granted.unwrap().revision.0
}

async fn exists(router: &Router, key: &Bytes) -> bool {
    let read = router
        .get(key.clone(), false, Revision(0), deadline())
        .await;
    read.unwrap().record.is_some()
}

/// Executes a transaction in group 1 without any step in another group, and returns its revision.
async fn forge(router: &Router, txn: TxnBuilder) -> u64 {
    let write = Write {
        id: Some(RequestId::default()),
        rules_version: router.map().unwrap().rules().version(),
        action: Some(WriteAction::Own(txn.build())),
        ..Write::default()
    };
    let body = RequestBody::Write(write.encode_to_vec().into());
    match router.call_group(1, &body, deadline()).await.unwrap().body {
        Some(ReplyBody::Txn(done)) if done.problem.is_none() => done.revision,
        other => panic!("{other:?}"),
    }
}

async fn attach_unregistered(router: &Router, keys: Vec<Bytes>, lease: u64, lease_grant: u64) {
    let open = TxnBuilder::new().lease(lease_step(LeaseStepKind::Open, lease));
    let lease_open = forge(router, open).await;
    let put = Put {
        lease,
        lease_grant,
        lease_open,
        ..Put::default()
    };
    for batch in keys.chunks(100) {
        let txn = batch
            .iter()
            .fold(TxnBuilder::new(), |txn, key| txn.put(key, put.clone()));
        forge(router, txn).await;
    }
}

/// Asserts that the check finds these states with their numbers of keys, and that one run repairs them.
async fn assert_reconciled(router: &Router, expected: &[(SharedState, u64)]) {
    let none = BTreeSet::new();
    let plan = router.plan_recovery(&none).await.unwrap();
    let report = router.recover_groups(&none, &none).await.unwrap();
    for (found, is_repaired) in [(plan.disagreements, false), (report.disagreements, true)] {
        assert!(found.iter().all(|it| it.is_repaired == is_repaired));
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| (it.state, it.keys))),
            expected
        );
    }
    let refusal = router.plan_recovery(&none).await.unwrap_err().to_string();
    assert!(refusal.contains("needs no recovery"), "{refusal}");
}

#[test]
fn keys_are_reconciled_with_their_leases() {
    run(|router| async move {
        let (orphan, ended) = key_and_lease(&router, 0);
        let (key, alive) = key_and_lease(&router, 1);
        let mut orphans = vec![orphan.clone()];
        // These keys share the first one's directory, and fill more than a page.
        for number in 0..500_u32 {
            orphans.push([&orphan[..], number.to_string().as_bytes()].concat().into());
        }
        attach_unregistered(&router, orphans, ended, 1).await;
        let granted = grant(&router, alive).await;
        attach_unregistered(&router, vec![key.clone()], alive, granted).await;

        let expected = [
            (SharedState::Leases, 501),
            (SharedState::LeaseRegistrations, 1),
        ];
        assert_reconciled(&router, &expected).await;
        assert!(!exists(&router, &orphan).await && exists(&router, &key).await);
        router.revoke(alive, deadline()).await.unwrap();
        assert!(!exists(&router, &key).await);
    });
}

#[test]
fn the_holder_of_a_lost_grant_cannot_renew_an_earlier_one() {
    run(|router| async move {
        let (key, lease) = key_and_lease(&router, 0);
        let earlier = grant(&router, lease).await;
        attach_unregistered(&router, vec![key.clone()], lease, earlier + 1).await;
        let (outdated, reused) = key_and_lease(&router, 1);
        let later = grant(&router, reused).await;
        attach_unregistered(&router, vec![outdated], reused, later - 1).await;

        assert_reconciled(&router, &[(SharedState::Leases, 2)]).await;
        assert!(!exists(&router, &key).await);
        assert!(router.keep_alive(lease, deadline()).await.is_err());
        router.keep_alive(reused, deadline()).await.unwrap();
    });
}

#[test]
fn a_consistency_check_reports_a_key_without_a_lease_and_keeps_it() {
    run(|router| async move {
        let (key, ended) = key_and_lease(&router, 0);
        attach_unregistered(&router, vec![key.clone()], ended, 1).await;
        failed_check(&router).await;
        assert!(exists(&router, &key).await);
    });
}

/// Checks group 1 until the result is `unreconciled`, and returns the detail.
async fn failed_check(router: &Router) -> String {
    loop {
        let status = router.consistency(GroupId(1), true, deadline()).await;
        if let Some(check) = status.unwrap().last.filter(|it| it.is_unreconciled) {
            return check.detail;
        }
        sleep(Duration::from_millis(250)).await;
    }
}

async fn send_step(router: &Router, action: WriteAction) {
    let write = Write {
        id: Some(RequestId::default()),
        key: key_and_lease(router, 0).0,
        rules_version: router.map().unwrap().rules().version(),
        action: Some(action),
        ..Write::default()
    };
    let body = RequestBody::Write(write.encode_to_vec().into());
    router.call_group(1, &body, deadline()).await.unwrap();
}

/// Prepares a transaction in group 1 that its coordinator does not know, and returns the attempt.
async fn prepare_alone(router: &Router, coordinator: u32) -> u64 {
    let (key, lease) = key_and_lease(router, 0);
    let attempt = grant(router, lease).await;
    let map = router.map().unwrap();
    let participants = [(1, 1), (coordinator, 2)].map(|(group, owner)| Participant {
        group,
        vnodes: map.owned_by(GroupId(owner)).to_packed().into(),
    });
    let prepare = Prepare {
        txn: Some(TxnBuilder::new().put(&key, Put::default()).build()),
        coordinator,
        attempt,
        priority: attempt,
        participants: participants.into(),
        ..Prepare::default()
    };
    send_step(router, WriteAction::Prepare(prepare)).await;
    attempt
}

#[test]
fn a_consistency_check_reports_a_stuck_transaction() {
    run(|router| async move {
        prepare_alone(&router, 99).await;
        assert!(failed_check(&router).await.contains("holds the locks"));
    });
}

#[test]
fn a_consistency_check_reports_a_partial_commit() {
    run(|router| async move {
        let attempt = prepare_alone(&router, 2).await;
        let revision = grant(&router, key_and_lease(&router, 1).1).await;
        let commit = Commit {
            attempt,
            revision,
            path: vec![true],
        };
        send_step(&router, WriteAction::Commit(commit)).await;
        let expected = format!("from revision {revision} were only partly applied");
        assert!(failed_check(&router).await.contains(&expected));
    });
}

/// Runs the tasks of a placement leader after a recovery. Their survey of compactions acts only after 60 s.
async fn lead_after_recovery(router: &Router, seconds: u64) {
    let mut holds = HistoryHolds::default();
    holds.start_pause();
    let (leader, lost) = (router.clone(), watch::channel(BTreeSet::new()).1);
    let tasks = leader.compact_by(Retention::default(), move || Some(holds.clone()), lost);
    let ended = timeout(Duration::from_secs(seconds), Box::pin(tasks)).await;
    assert!(ended.is_err());
}

#[test]
fn the_placement_leader_repairs_leases_holds_and_the_floor() {
    run(|router| async move {
        let (orphan, ended) = key_and_lease(&router, 0);
        attach_unregistered(&router, vec![orphan.clone()], ended, 1).await;
        let mut revisions = Vec::new();
        for id in ended + 1..ended + 4 {
            revisions.push(grant(&router, id).await);
        }
        let take = |name: &str, revision: u64| {
            HoldCommand::Take(NewHold {
                name: name.to_owned(),
                revision,
                ttl_s: 600,
            })
        };
        for command in [
            HoldCommand::Enable(true),
            take("broken", revisions[0]),
            take("intact", revisions[1]),
            HoldCommand::RaiseFloor(revisions[2]),
        ] {
            router.change_holds(command, deadline()).await.unwrap();
        }
        let compact = RequestBody::Compact(Compact {
            revision: revisions[1],
            keeps_history: false,
            breaks_pins: false,
        });
        router.call_group(1, &compact, deadline()).await.unwrap();

        lead_after_recovery(&router, 35).await;
        assert!(!exists(&router, &orphan).await);
        let holds = router.holds(deadline()).await.unwrap().holds;
        assert!(holds[0].is_broken && !holds[1].is_broken);
        let held = Revision(revisions[1]);
        router.check_retained(held, deadline()).await.unwrap();
        assert!(router.check_relations(None).await.unwrap().is_empty());
    });
}

#[test]
fn no_key_is_deleted_while_the_home_of_its_lease_needs_the_offline_recovery() {
    run(|router| async move {
        let (key, missing) = key_and_lease(&router, 0);
        attach_unregistered(&router, vec![key.clone()], missing, 1).await;
        let unknown_driver = RequestBody::Ingest(Ingest {
            driver: 9,
            number: 1,
            step: Some(IngestStep::Begin(Unit {})),
            ..Ingest::default()
        });
        let begun = router.call_group(2, &unknown_driver, deadline()).await;
        begun.unwrap();
        lead_after_recovery(&router, 45).await;
        assert!(exists(&router, &key).await);
    });
}

#[test]
fn a_group_that_missed_a_promotion_serves_its_leases_again() {
    run(|router| async move {
        let (_, lease) = key_and_lease(&router, 0);
        grant(&router, lease).await;
        let begin = RequestBody::Ingest(Ingest {
            number: 1,
            step: Some(IngestStep::Begin(Unit {})),
            ..Ingest::default()
        });
        router.call_group(2, &begin, deadline()).await.unwrap();
        assert_reconciled(&router, &[(SharedState::FollowerMode, 0)]).await;
        router.keep_alive(lease, deadline()).await.unwrap();
    });
}

#[test]
fn reused_leases_and_moves_cause_no_disagreement() {
    run(|router| async move {
        let (key, lease) = key_and_lease(&router, 0);
        let vnode = router.map().unwrap().vnode(&key);
        let changes = async {
            for round in 0..20_u32 {
                grant(&router, lease).await;
                let put = Put {
                    lease,
                    ..Put::default()
                };
                let txn = TxnBuilder::new().put(&key, put).build();
                router.txn(txn, None, deadline()).await.unwrap();
                let request = Operation::MoveVnodes(MoveVnodes {
                    vnodes: vec![vnode.0.into()],
                    to: 1 + round / 5 % 2,
                });
                router.operate(request, deadline()).await.unwrap();
                router.revoke(lease, deadline()).await.unwrap();
            }
        };
        let checks = async {
            loop {
                let partial = router.check_commits(GroupId(1)).await.unwrap();
                assert_eq!(partial, None);
                let found = router.check_relations(None).await.unwrap();
                if !found.is_empty() {
                    return found;
                }
                sleep(Duration::from_millis(3)).await;
            }
        };
        tokio::select! {
            biased;
            () = changes => {}
            found = checks => panic!("{found:?}"),
        }
    });
}
