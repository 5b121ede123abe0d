//! Tests of the steps of a group recovery on a complete node.

use std::time::Duration;

use caucus_api::recovery::{ForkKind, Lineage, RecoveryRequest, RecoveryStep};
use caucus_node_client::PlacementClient;
use caucus_peer::{Hello, Peers, PeersOptions};

use crate::disconnects::node::InProcessNode;

#[tokio::test(start_paused = true)]
async fn a_node_rejects_the_steps_of_a_superseded_recovery() {
    let node = InProcessNode::start(&Default::default()).await;
    let hello = Hello::new("test", 0);
    let peers = Peers::new(node.net.clone(), hello, PeersOptions::default());
    let client = PlacementClient::new(peers, vec!["node:1".to_owned()]);
    let first = Lineage::default().forked(1, ForkKind::Recovery, 0);
    let second = first.forked(2, ForkKind::Recovery, 0);
    let superseded = "another recovery has started";
    for (lineage, step, error) in [
        (&first, RecoveryStep::PrepareGeneration(first.clone()), ""),
        (&first, RecoveryStep::Accounts(0), ""),
        (&second, RecoveryStep::PrepareGeneration(second.clone()), ""),
        (&first, RecoveryStep::Accounts(0), superseded),
        (&second, RecoveryStep::Accounts(0), ""),
    ] {
        let request = RecoveryRequest {
            node: 1,
            step: Some(step),
            lineage: Some(lineage.clone()),
        };
        let response = client.call_recovery("node:1", &request, Duration::from_secs(10));
        assert_eq!(response.await.unwrap().error, error, "{request:?}");
    }
}
