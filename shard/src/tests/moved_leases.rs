//! Tests of leases during a move, and of the retries of revocations.

use caucus_api::ProblemKind::LeaseNotOpen;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{
    AttachedTo, CheckedLease, Delete, LeaseCall, LeaseStep, NoOpMode, Put, Request, RequestId,
    Write, move_call,
};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{Failure, LeaseStepKind, ReplyBody, RequestBody, WriteAction};
use caucus_ring::FormatLevel;
use prost::Message;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::support::{TestShardCluster, until, within};
use crate::lease::EndCause;

impl TestShardCluster {
    /// Sends a call to node 1 until the lessor of a group responds.
    async fn call_lessor(&self, group: u32, call: Call, no_op_mode: NoOpMode) -> ReplyBody {
        let body = RequestBody::Lease(LeaseCall { call: Some(call) });
        let request = Request {
            group,
            no_op_mode: no_op_mode.into(),
            ..self.request(body)
        };
        let attempts = async {
            loop {
                match self.send(1, request.clone()).reply().await.body.unwrap() {
                    ReplyBody::Error(_) => sleep(Duration::from_millis(5)).await,
                    body => return body,
                }
            }
        };
        within("the lessor", attempts).await
    }

    /// Returns the revision of a revocation, or `None` if the lease is reported as missing.
    async fn revoke(&self, group: u32, lease: CheckedLease, no_op_mode: NoOpMode) -> Option<u64> {
        match self
            .call_lessor(group, Call::RevokeChecked(lease), no_op_mode)
            .await
        {
            ReplyBody::Outcome(outcome) => Some(outcome.revision),
            _ => None,
        }
    }

    fn revocation(&self, id: u64) -> CheckedLease {
        let write = self.write(&Default::default(), WriteAction::Delete(Delete {}));
        CheckedLease {
            id,
            grant: None,
            request: write.id,
        }
    }

    /// Grants a lease in group 2, attaches a key of group 1, and holds the key's move before its flip.
    async fn copy_leased_key(&self, lease: u64) {
        self.execute_in(2, TxnBuilder::new().grant(lease, 600))
            .await;
        let open = lease_step(LeaseStepKind::Open, lease);
        self.execute_in(1, TxnBuilder::new().lease(open)).await;
        let [source, target] = [1, 2].map(|group| self.nodes[&1].shard.published(group));
        let put = Put {
            lease,
            lease_grant: target.leases().get(lease).unwrap().grant,
            lease_open: source.view().highest,
            ..Put::default()
        };
        let register = LeaseStep {
            group: 1,
            ..lease_step(LeaseStepKind::Register, lease)
        };
        self.execute_in(2, TxnBuilder::new().lease(register)).await;
        let key = self.key(1, 0);
        self.execute_in(1, TxnBuilder::new().put(&key, put)).await;
        let is_later_part = |call: &Option<move_call::Call>| matches!(call, Some(move_call::Call::Content(it)) if it.number > 0);
        self.reach
            .gate(move |_, body| !matches!(body, RequestBody::Move(it) if is_later_part(&it.call)));
        self.start_move(1, &key);
        until("the copy", || target.leases().with_keys() == [lease]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_lists_no_copy_of_a_leased_key() {
    let cluster = TestShardCluster::one().await;
    let id = cluster.lease_id(2, 0);
    cluster.copy_leased_key(id).await;
    for (group, expected) in [(1, 1), (2, 0)] {
        let call = Call::Attached(AttachedTo {
            id,
            limit: 1,
            ..AttachedTo::default()
        });
        let ReplyBody::Attached(page) = cluster.call_lessor(group, call, NoOpMode::Execute).await
        else {
            panic!("unexpected response");
        };
        assert_eq!((page.keys.len(), page.more), (expected, false));
    }
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn failed_registrations_close_the_gate_before_the_first_freeze() {
    let cluster = TestShardCluster::one().await;
    let (lease, keys) = (cluster.lease_id(1, 0), [cluster.key(1, 0)]);
    cluster.grant_with_keys(lease, &keys).await;
    let [source, target] = [1, 2].map(|group| cluster.nodes[&1].shard.published(group));
    cluster
        .reach
        .gate(|_, body| !matches!(body, RequestBody::Write(_)));
    cluster.start_move(1, &keys[0]);
    let attach = Put {
        lease,
        ..Put::default()
    };
    let rejection = async {
        loop {
            let write = cluster.write(&keys[0], WriteAction::Put(attach.clone()));
            let request = cluster.request(RequestBody::Write(write.encode_to_vec().into()));
            match cluster.call(request).await.body {
                Some(ReplyBody::Error(error)) => return Failure::from(error),
                Some(_) | None => sleep(Duration::from_secs(1)).await,
            }
        }
    };
    // Each of about 20 passes waits for two registrations to time out.
    let rejected = timeout(Duration::from_secs(500), rejection).await;
    assert_eq!(rejected, Ok(Failure::Moved { epoch: 0 }));
    assert!(source.view().moves.frozen.is_empty());
    cluster.reach.open();
    until("the move", || target.view().taken == 1).await;
    cluster.end().await;
}

#[tokio::test]
async fn batches_name_the_format_level_of_the_cluster() {
    for level in [FormatLevel::FLOOR, FormatLevel::LATEST] {
        let cluster = TestShardCluster::one().await;
        let mut content = cluster.map().content().clone();
        content.pending.level = level.number();
        cluster.publish_map(content);
        let replica = cluster.nodes[&1].shard.reading(1).replica.clone();
        assert_eq!(replica.batch_level(), level.number());
        // The rules of earlier releases would report the lease as missing.
        let put = Put {
            lease: cluster.lease_id(2, 0),
            ..Put::default()
        };
        let write = cluster.write(&cluster.key(1, 0), WriteAction::Put(put));
        let request = cluster.request(RequestBody::Write(write.encode_to_vec().into()));
        let done = super::transactions::done(cluster.call(request).await);
        assert_eq!(done.problem.unwrap().kind(), LeaseNotOpen);
        cluster.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_retry_of_a_revocation_succeeds_and_spares_a_new_lease() {
    for needs_steps in [false, true] {
        let cluster = TestShardCluster::one().await;
        let id = cluster.lease_id(1, 0);
        cluster.grant_with_keys(id, &[]).await;
        if needs_steps {
            let register = LeaseStep {
                group: 2,
                ..lease_step(LeaseStepKind::Register, id)
            };
            cluster
                .execute_in(1, TxnBuilder::new().lease(register))
                .await;
        }
        let (revocation, other) = (cluster.revocation(id), cluster.revocation(id));
        let first = cluster.revoke(1, revocation, NoOpMode::Skip).await.unwrap();
        assert!(cluster.revoke(1, revocation, NoOpMode::Execute).await >= Some(first));
        assert_eq!(cluster.revoke(1, other, NoOpMode::Execute).await, None);

        cluster.grant_with_keys(id, &[cluster.key(1, 0)]).await;
        assert!(cluster.revoke(1, revocation, NoOpMode::Execute).await >= Some(first));
        let published = cluster.nodes[&1].shard.published(1);
        assert!(published.leases().get(id).is_some_and(|lease| !lease.ends));
        cluster.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_revocation_of_a_missing_lease_takes_no_revision() {
    let cluster = TestShardCluster::one().await;
    let missing = cluster.revocation(cluster.lease_id(1, 0));
    assert_eq!(cluster.revoke(1, missing, NoOpMode::Execute).await, None);
    let before = cluster.oracle.last();
    assert_eq!(cluster.revoke(1, missing, NoOpMode::Skip).await, None);
    assert_eq!(cluster.oracle.last(), before);
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn the_new_home_of_a_lease_recognizes_the_retry_of_its_revocation() {
    let cluster = TestShardCluster::one().await;
    let (map, key) = (cluster.map(), cluster.key(1, 0));
    let id = u64::from(map.ring().vnodes()) + u64::from(map.vnode(&key).0);
    cluster
        .grant_with_keys(id, std::slice::from_ref(&key))
        .await;
    let revocation = cluster.revocation(id);
    let first = cluster.revoke(1, revocation, NoOpMode::Skip).await.unwrap();
    cluster.publish_move(1, &key, true);
    let target = cluster.nodes[&1].shard.published(2);
    until("the move", || target.view().taken == 1).await;
    assert!(cluster.revoke(2, revocation, NoOpMode::Execute).await >= Some(first));
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_revocation_fails_if_its_lease_has_moved_since_begin() {
    for has_id in [false, true] {
        let cluster = TestShardCluster::one().await;
        let (map, key) = (cluster.map(), cluster.key(1, 0));
        let id = u64::from(map.ring().vnodes()) + u64::from(map.vnode(&key).0);
        cluster
            .grant_with_keys(id, std::slice::from_ref(&key))
            .await;
        let register = LeaseStep {
            group: 2,
            ..lease_step(LeaseStepKind::Register, id)
        };
        cluster
            .execute_in(1, TxnBuilder::new().lease(register))
            .await;
        let shard = &cluster.nodes[&1].shard;
        let (source, lessor) = (shard.published(1), shard.lessor(1));
        let leases = [(id, source.leases().get(id).unwrap().grant)];
        let request = cluster.revocation(id).request;
        let cause = EndCause::Revocation {
            request: request.filter(|_| has_id),
            auth_version: 0,
        };
        let term = cluster.group(1, 1).leadership().term;
        let deadline = Instant::now() + Duration::from_secs(600);
        let mut revocation = Box::pin(lessor.end(term, &leases, cause, deadline));

        // The revocation proposes BEGIN, and does not run again until the move has ended. The mock deletes no key.
        assert!(futures::poll!(&mut revocation).is_pending());
        until("BEGIN", || source.leases().get(id).unwrap().ends).await;
        cluster.start_move(1, &key);
        until("the move", || source.leases().get(id).is_none()).await;
        assert_eq!(shard.published(2).leases().with_keys(), [id]);
        assert_eq!(revocation.await, Err(Failure::Moved { epoch: 0 }));
        cluster.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_revocation_that_follows_another_begin_reports_a_missing_lease() {
    let cluster = TestShardCluster::one().await;
    let id = cluster.lease_id(1, 0);
    cluster.grant_with_keys(id, &[]).await;
    let revocation = cluster.revocation(id);
    // The BEGIN of an interrupted attempt is still in flight when the revocation arrives.
    let begin = TxnBuilder::new().lease(lease_step(LeaseStepKind::Begin, id));
    let write = Write {
        id: Some(RequestId::default()),
        ..cluster.write(&Default::default(), WriteAction::Own(begin.build()))
    };
    let request = Request {
        group: 1,
        ..cluster.request(RequestBody::Write(write.encode_to_vec().into()))
    };
    let _begin = cluster.send(1, request);
    for mode in [NoOpMode::Skip, NoOpMode::Execute] {
        assert_eq!(cluster.revoke(1, revocation, mode).await, None);
        let published = cluster.nodes[&1].shard.published(1);
        assert!(published.leases().get(id).is_none());
    }
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_marks_its_frozen_keys() {
    let cluster = TestShardCluster::one().await;
    let (id, keys) = (cluster.lease_id(1, 0), [cluster.key(1, 0)]);
    cluster.grant_with_keys(id, &keys).await;
    let take = Some(move_call::Call::Take(1));
    cluster
        .reach
        .gate(move |_, body| !matches!(body, RequestBody::Move(it) if it.call == take));
    cluster.start_move(1, &keys[0]);
    let source = cluster.nodes[&1].shard.published(1);
    until("the freeze", || !source.view().moves.frozen.is_empty()).await;
    let call = Call::Attached(AttachedTo {
        id,
        ..AttachedTo::default()
    });
    let ReplyBody::Attached(page) = cluster.call_lessor(1, call, NoOpMode::Execute).await else {
        panic!("unexpected response");
    };
    assert!(page.keys[0].is_frozen);
    cluster.end().await;
}
