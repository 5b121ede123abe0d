//! Checkpoints at a chosen index, and the quarantine of a diverged replica.

use tokio::sync::oneshot;

use super::support::{until, within};
use super::support_cluster::{RaftTestCluster, commands};
use crate::state::applied;
use crate::{Group, HostError};

/// Requests a checkpoint. The result is the applied index that its snapshot contains.
async fn checkpoint(group: &Group, index: u64) -> oneshot::Receiver<Option<u64>> {
    let (sender, receiver) = oneshot::channel();
    let sink = move |at: Option<crate::Checkpoint>| {
        let stored = at.and_then(|at| applied::read(&*at.snapshot, at.storage).unwrap().last);
        sender.send(stored.map(|last| last.index)).unwrap();
    };
    group.checkpoint(index, Box::new(sink)).await;
    receiver
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_takes_a_checkpoint_at_exactly_the_requested_index() {
    let (cluster, leader) = RaftTestCluster::three().await;
    let index = cluster.nodes[&leader].group.progress().last + 7;
    let mut pending = Vec::new();
    for node in cluster.nodes.values() {
        pending.push(checkpoint(&node.group, index).await);
    }
    cluster.propose(leader, commands("a", 20, 10)).await;
    for taken in pending {
        assert_eq!(within("a checkpoint", taken).await, Ok(Some(index)));
    }
    let late = checkpoint(&cluster.nodes[&leader].group, index).await;
    assert_eq!(within("a refusal", late).await, Ok(None));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_replica_stays_quarantined_after_a_restart() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    let away = leader % 3 + 1;
    let directory = tempfile::tempdir().unwrap();
    let engine = cluster.stop(away).await;
    cluster.marks = Some(directory.path().join("SYNCED"));
    cluster.start(away, engine.clone()).await.unwrap();
    let node = &cluster.nodes[&away];
    node.host.quarantine_diverged(&node.group, 5).await;
    until("the replica stops", || {
        !node.host.corrupt_replicas().is_empty()
    })
    .await;
    let reason = &node.host.corrupt_replicas()[0].reason;
    assert!(
        node.group.is_corrupt() && reason.contains("log index 5"),
        "{reason}"
    );
    cluster.stop(away).await;
    match cluster.start(away, engine).await {
        Err(HostError::Quarantined { reason, .. }) => {
            assert_eq!(reason, "its state differs from that of a quorum");
        }
        other => panic!("{other:?}"),
    }
    cluster.end().await;
}
