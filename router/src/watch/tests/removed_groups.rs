//! Tests that a router releases its state for a removed group.

use std::sync::Arc;
use std::time::Duration;

use caucus_node_client::Maps;
use caucus_ring::{ClusterMap, Epoch, GroupId};
use tokio::runtime::Handle;

use super::{MockLeader, local_router, map};

#[tokio::test(start_paused = true)]
async fn the_follower_of_a_removed_group_ends() {
    let (maps, mut content) = (Maps::default(), map().content().clone());
    let mut second = content.groups[0].clone();
    second.id = GroupId(2);
    second.replicas[0].id.0 = 2;
    content.groups.push(second);
    maps.publish(Arc::new(ClusterMap::new(content.clone()).unwrap()));
    let router = local_router(Arc::new(MockLeader::default()), maps.clone());
    let running_tasks = async || {
        assert!(router.table().is_some());
        tokio::time::sleep(Duration::from_secs(1)).await;
        Handle::current().metrics().num_alive_tasks()
    };
    let idle = running_tasks().await;
    for group in [1, 2] {
        router.shared.followers.of(&router, GroupId(group));
    }
    assert_eq!(running_tasks().await, idle + 2);

    content.groups.pop();
    content.epoch = Epoch(2);
    maps.publish(Arc::new(ClusterMap::new(content).unwrap()));
    assert_eq!(running_tasks().await, idle + 1);
}
