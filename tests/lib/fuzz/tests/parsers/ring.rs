//! The allocation cost of lookups in the cluster map.

use caucus_fuzz::allocated_bytes;
use caucus_ring::{ClusterId, ClusterMap, Epoch, Group, GroupId, GroupState, MapContent, VnodeSet};

#[test]
fn share_lookups_allocate_linearly_in_the_number_of_groups() {
    const GROUPS: u32 = 256;
    const VNODES: u32 = 4096;
    let group = |id: u32| Group {
        id: GroupId(id),
        state: GroupState::Active,
        replicas: Vec::new(),
    };
    let content = MapContent {
        splits: Default::default(),
        epoch: Epoch(1),
        cluster_id: ClusterId([1; 16]),
        vnodes: VNODES,
        rules: Default::default(),
        nodes: Vec::new(),
        groups: (1..=GROUPS).map(group).collect(),
        placement: group(0),
        owners: (0..VNODES).map(|it| GroupId(it % GROUPS + 1)).collect(),
        pending: Default::default(),
    };
    let map = ClusterMap::new(content).unwrap();
    let bytes = allocated_bytes(|| {
        for id in (1..=GROUPS).map(GroupId) {
            assert_eq!(map.owned_in(id, VnodeSet::full(VNODES)), map.owned_by(id));
        }
    });
    // One partition allocates a bitmap per group, so a partition per lookup would exceed 512 here.
    let bitmaps_per_group = bytes / (GROUPS * VNODES / 8) as usize;
    assert!((1..8).contains(&bitmaps_per_group), "{bytes} bytes");
}
