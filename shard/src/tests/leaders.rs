//! Tests with three replicas: leader changes and node restarts.

use bytes::Bytes;
use caucus_api::shard::lead_transfer::Refusal;
use caucus_api::shard::{Hash, Hashed, Request, TransferLead};
use caucus_api::{Failure, ReplyBody, RequestBody};

use super::oracle::OracleMode;
use super::support::{
    TestShardCluster, failure, outcome, until, value, within, without_oracle_timeout,
};

async fn three() -> TestShardCluster {
    TestShardCluster::start(3, without_oracle_timeout()).await
}

/// Transfers the leadership of group 1 to a node.
pub(super) async fn elect(cluster: &TestShardCluster, node: u32) {
    let from = cluster.group(1, cluster.leader(1).await);
    let to = cluster.group(1, node);
    // A lagging replica cannot win the election.
    let last = from.progress().last;
    until("the last entry", || to.progress().last >= last).await;
    from.start_transfer(to.replica()).await.unwrap();
    until("the leadership transfer", || to.leadership().here).await;
    assert_eq!(confirmed_leader(cluster).await, node);
}

/// Returns the leader of group 1 once a quorum has acknowledged it. A new leader rejects proposals until then.
async fn confirmed_leader(cluster: &TestShardCluster) -> u32 {
    let confirmed = async {
        loop {
            let leader = cluster.leader(1).await;
            if cluster.group(1, leader).confirm().await.is_ok() {
                return leader;
            }
        }
    };
    within("a confirmed leader", confirmed).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_and_former_leaders_redirect_to_the_leader() {
    let cluster = three().await;
    let key = cluster.key(1, 0);
    let mut before = cluster.leader(1).await;
    let put = cluster.put(&key, "0");
    let mut last = outcome(cluster.send(before, put.clone()).reply().await);
    assert_eq!(last.version, 1);
    for version in 2..5 {
        let next = before % 3 + 1;
        elect(&cluster, next).await;
        let refused = Failure::NotLeader { leader: Some(next) };
        for request in [
            cluster.put(&key, "no"),
            cluster.get(&key),
            cluster.list(b"", b""),
        ] {
            let reply = cluster.send(before, request).reply().await;
            assert_eq!(failure(reply), refused);
        }
        // The new leader has the old leader's writes and de-duplicates their retries.
        let again = outcome(cluster.send(next, put.clone()).reply().await);
        assert_eq!((again.version, again.kind), (1, last.kind));
        let read = cluster.send(next, cluster.get(&key)).reply().await;
        assert!(read.revision >= last.revision);
        assert!(value(read).is_some());
        let now = outcome(cluster.send(next, cluster.put(&key, "n")).reply().await);
        assert_eq!(now.version, version, "rejected writes must not be applied");
        assert!(now.revision > last.revision);
        (before, last) = (next, now);
    }
    cluster.end().await;
}

/// Each write in flight during a leadership transfer is applied once, definitely rejected, or reported as unknown.
/// After a retry at the new leader, each is applied exactly once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_across_a_leader_change_are_applied_once() {
    let cluster = three().await;
    let before = cluster.leader(1).await;
    let all: Vec<(Bytes, Request)> = (0..60)
        .map(|n| {
            let key = cluster.key(1, n);
            let put = cluster.put(&key, "x");
            (key, put)
        })
        .collect();
    let mut sent = Vec::new();
    let next = before % 3 + 1;
    let (group, to) = (cluster.group(1, before), cluster.group(1, next).replica());
    let term = group.leadership().term;
    for (n, (_, put)) in all.iter().enumerate() {
        sent.push(cluster.send(before, put.clone()));
        if n == 30 {
            group.start_transfer(to).await.unwrap();
        }
    }
    for pending in sent {
        let reply = pending.reply().await;
        match reply.body {
            Some(ReplyBody::Outcome(outcome)) => assert_eq!(outcome.version, 1),
            other => {
                let failure = Failure::from(match other {
                    Some(ReplyBody::Error(error)) => error,
                    other => panic!("{other:?}"),
                });
                let known = matches!(failure, Failure::NotLeader { .. });
                assert!(known || failure.is_unknown(), "{failure:?}");
            }
        }
    }
    // The replies may precede the election, during which a second transfer would be lost.
    until("the next term", || group.leadership().term > term).await;
    // The transfer may have failed while the candidate lagged.
    if confirmed_leader(&cluster).await == before {
        elect(&cluster, next).await;
    }
    let leader = confirmed_leader(&cluster).await;
    assert_ne!(leader, before);
    for (key, put) in &all {
        let again = outcome(cluster.send(leader, put.clone()).reply().await);
        assert_eq!(again.version, 1, "{key:?} was written twice");
    }
    let listed = cluster.send(leader, cluster.list(b"", b"")).reply().await;
    assert_eq!(super::support::keys(listed).len(), all.len());
    cluster.end().await;
}

/// A write that is waiting for its revision when leadership is lost is not sequenced by the old leader, whenever the
/// oracle responds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_after_loss_of_leadership_is_not_used() {
    let mut cluster = three().await;
    let keys: Vec<Bytes> = (0..5).map(|n| cluster.key(1, n)).collect();
    let puts: Vec<Request> = keys.iter().map(|key| cluster.put(key, "x")).collect();
    let before = cluster.leader(1).await;
    cluster.oracle.set(OracleMode::Hold);
    let first = cluster.send(before, puts[0].clone());
    let request = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    let queued: Vec<_> = puts[1..]
        .iter()
        .map(|put| cluster.send(before, put.clone()))
        .collect();
    let next = before % 3 + 1;
    elect(&cluster, next).await;
    let leader = Some(next);
    request.grant();
    for pending in [first].into_iter().chain(queued) {
        let refused = failure(pending.reply().await);
        assert_eq!(refused, Failure::NotLeader { leader });
    }
    cluster.oracle.set(OracleMode::Grant);
    let none = cluster.send(next, cluster.list(b"", b"")).reply().await;
    assert!(super::support::keys(none).is_empty());
    for put in puts {
        let done = outcome(cluster.send(next, put).reply().await);
        assert_eq!(done.version, 1);
    }
    // Transfer back: the old leader leads in a new term and has dropped its pending writes.
    elect(&cluster, before).await;
    let again = outcome(
        cluster
            .send(before, cluster.put(&keys[0], "y"))
            .reply()
            .await,
    );
    assert_eq!(again.version, 2);
    cluster.end().await;
}

async fn hashed(cluster: &TestShardCluster, node: u32) -> Hashed {
    let request = cluster.request(RequestBody::Hash(Hash {}));
    match cluster.send(node, request).reply().await.body {
        Some(ReplyBody::Hashed(hashed)) => hashed,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_at_the_same_index_have_the_same_hash() {
    let mut cluster = three().await;
    let keys: Vec<Bytes> = (0..20).map(|n| cluster.key(1, n)).collect();
    for key in &keys {
        outcome(cluster.call(cluster.put(key, "x")).await);
    }
    let leader = cluster.leader(1).await;
    let away = leader % 3 + 1;
    let engine = cluster.stop_node(away).await;
    let leader = cluster.leader(1).await;
    for key in &keys[..10] {
        let deleted = cluster.send(leader, cluster.delete(key)).reply().await;
        outcome(deleted);
    }
    cluster.start_node(away, engine).await;
    until("the replica", || {
        let host = &cluster.nodes[&away].host;
        host.stored()
            .iter()
            .all(|(group, replica)| host.group(*group, *replica).is_some())
    })
    .await;
    let leader = cluster.leader(1).await;
    let last = cluster.group(1, leader).progress().last;
    for node in 1..=3 {
        let group = cluster.group(1, node);
        until("all entries are applied", || {
            group.progress().applied >= last
        })
        .await;
    }
    let first = hashed(&cluster, 1).await;
    assert_eq!(first.hash.len(), 16);
    assert_ne!(first.hash, Bytes::from_static(&[0; 16]));
    for node in 2..=3 {
        assert_eq!(hashed(&cluster, node).await, first);
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_recovers_its_state_after_a_crash() {
    let mut cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let put = cluster.put(&key, "x");
    let first = outcome(cluster.call(put.clone()).await);
    let engine = cluster.stop_node(1).await;
    cluster.start_node(1, engine.crash()).await;
    until("the replica", || !cluster.nodes[&1].shard.led().is_empty()).await;
    cluster.leader(1).await;
    assert_eq!(outcome(cluster.call(put).await), first);
    let read = cluster.call(cluster.get(&key)).await;
    assert_eq!(value(read).as_deref(), Some(&b"x"[..]));
    assert_eq!(
        super::support::keys(cluster.call(cluster.list(b"", b"")).await),
        [key]
    );
    cluster.end().await;
}

/// Waits until both followers have acknowledged the whole log of group 1. A transfer waits only briefly for that.
async fn wait_for_followers(cluster: &TestShardCluster) {
    let leader = cluster.group(1, confirmed_leader(cluster).await);
    until("the acknowledgements of both followers", || {
        let targets = leader.transfer_targets();
        targets.len() == 2 && targets.iter().all(|target| target.behind == 0)
    })
    .await;
}

async fn transfer(cluster: &TestShardCluster, from: u32, to: u32) -> (Refusal, u32) {
    let request = cluster.request(RequestBody::TransferLead(TransferLead { to }));
    match cluster.send(from, request).reply().await.body {
        Some(ReplyBody::LeadTransfer(response)) => (response.refusal(), response.leader),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_transfers_leadership_to_another_node() {
    let cluster = three().await;
    let key = cluster.key(1, 0);
    outcome(cluster.call(cluster.put(&key, "x")).await);
    let leader = cluster.leader(1).await;
    let next = leader % 3 + 1;
    assert_eq!(
        transfer(&cluster, leader, 9).await,
        (Refusal::NoVoter, leader)
    );
    assert_eq!(
        transfer(&cluster, leader, leader).await,
        (Refusal::None, leader)
    );
    wait_for_followers(&cluster).await;
    assert_eq!(
        transfer(&cluster, leader, next).await,
        (Refusal::None, next)
    );
    assert_eq!(cluster.leader(1).await, next);
    wait_for_followers(&cluster).await;
    // Transfer to the best candidate, which is never the current leader.
    let (refusal, last) = transfer(&cluster, next, 0).await;
    assert!(
        refusal == Refusal::None && last != next,
        "{refusal:?} {last}"
    );
    cluster.end().await;
}
