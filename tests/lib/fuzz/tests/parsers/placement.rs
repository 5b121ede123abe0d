//! The encodings of the catalog and the cluster map, and the small languages of the recipes.

use caucus_fuzz::Fuzzer;
use caucus_placement::catalog::{
    Catalog, ClusterSettings, Command, GroupRecord, InitCluster, RegisterNode, StorageUuid,
};
use caucus_recipes::config::Path;
use caucus_recipes::services::{Network, probe};
use caucus_ring::{
    ClusterId, ClusterMap, GroupId, NodeId, Replica, ReplicaId, ReplicaRole, Revision, Roles,
    Vnode, VnodeRanges, VnodeSet, lease_key, parse_lease_key,
};

/// Returns the commands that create a cluster of one node.
fn commands() -> Vec<Command> {
    let replicas = |id| {
        vec![Replica {
            id: ReplicaId(id),
            node: NodeId(1),
            role: ReplicaRole::Voter,
        }]
    };
    let settings = ClusterSettings {
        cluster_id: ClusterId([1; 16]),
        vnodes: 8,
        groups_wanted: 1,
        replication: 1,
        created_at_ms: 1,
    };
    vec![
        Command::InitCluster(InitCluster {
            settings,
            placement: replicas(1),
            rules: Vec::new(),
        }),
        Command::RegisterNode(RegisterNode {
            id: NodeId(1),
            storage: StorageUuid([1; 16]),
            peer_address: "a:1".to_owned(),
            client_address: "a:2".to_owned(),
            zone: "z".to_owned(),
            roles: Roles::ALL,
            level: 1,
        }),
        Command::RaiseCeiling(Revision(1000)),
        Command::CreateGroups(vec![GroupRecord {
            id: GroupId(1),
            replicas: replicas(2),
            vnodes: (0..8).map(Vnode).collect(),
        }]),
        Command::ActivateGroup(GroupId(1)),
    ]
}

fn catalog() -> Catalog {
    let mut catalog = Catalog::new();
    for command in commands() {
        catalog.apply(command).response.unwrap();
    }
    catalog
}

#[test]
fn fuzz_catalog_commands() {
    let catalog = catalog();
    Fuzzer::new(commands().iter().map(Command::encode)).run(|bytes| {
        let command = Command::decode(bytes);
        command
            .map(|command| catalog.clone().apply(command))
            .is_ok()
    });
}

#[test]
fn fuzz_catalogs() {
    Fuzzer::new([catalog().encode()]).run(|bytes| {
        let catalog = Catalog::decode(bytes, Revision(1000));
        catalog.map(|catalog| catalog.cluster_map()).is_ok()
    });
}

#[test]
fn fuzz_cluster_maps() {
    Fuzzer::new([catalog().cluster_map().unwrap().encode()]).run(|bytes| {
        let map = ClusterMap::decode(bytes);
        map.map(|map| (map.locate(b"/a/b"), map.encode())).is_ok()
    });
}

#[test]
fn fuzz_vnode_sets() {
    let mut ranges = VnodeRanges::range(Vnode(9), b"a", b"c");
    ranges.insert_range(Vnode(9), b"e", b"");
    ranges.insert(Vnode(700));
    Fuzzer::new([ranges.to_packed(), VnodeSet::full(64).to_packed()]).run(|bytes| {
        _ = VnodeSet::from_packed(VnodeRanges::packed_vnodes(bytes));
        let ranges = VnodeRanges::from_packed(bytes);
        ranges
            .map(|ranges| (ranges.iter().count(), ranges.to_packed()))
            .is_ok()
    });
}

#[test]
fn fuzz_names_and_networks() {
    let corpus = ["app/prod/db/", "10.0.0.0/8", "fd00::/8", "[::1]"];
    let lease = lease_key(7).to_vec();
    Fuzzer::new(corpus.map(Vec::from).into_iter().chain([lease])).run(|bytes| {
        let text = String::from_utf8_lossy(bytes);
        _ = (probe::host(&text), probe::is_checkable(&text));
        let parsed = [
            Path::parse(&text).is_some(),
            text.parse::<Network>().is_ok(),
            parse_lease_key(bytes).is_some(),
        ];
        parsed.contains(&true)
    });
}
