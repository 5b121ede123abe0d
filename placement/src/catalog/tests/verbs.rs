//! Tests the effects and rejections of each command.

use caucus_ring::{
    Epoch, GroupId, NodeId, ReplicaId, ReplicaRole, Revision, Roles, Rule, RuleEntry,
};

use super::*;

fn refusal(catalog: &mut Catalog, command: Command) -> Refusal {
    apply(catalog, command).response.unwrap_err()
}

fn group_fault(catalog: &mut Catalog, records: Vec<GroupRecord>) -> GroupFault {
    match refusal(catalog, Command::CreateGroups(records)) {
        Refusal::Group { fault, .. } => fault,
        other => panic!("{other:?}"),
    }
}

fn rules(prefixes: &[&str]) -> Vec<RuleEntry> {
    let entry = |prefix: &&str| RuleEntry {
        prefix: prefix.as_bytes().to_vec(),
        rule: Rule::Directory,
    };
    prefixes.iter().map(entry).collect()
}

#[test]
fn only_the_ceiling_can_change_before_init() {
    let mut catalog = Catalog::new();
    for command in [
        Command::RegisterNode(register(1, 1)),
        Command::CreateGroups(groups()),
        Command::ActivateGroup(GroupId(1)),
        Command::SetRules(SetRules {
            expected_version: 0,
            entries: Vec::new(),
        }),
    ] {
        assert_eq!(refusal(&mut catalog, command), Refusal::NotInitialized);
    }
    assert!(
        apply(&mut catalog, Command::RaiseCeiling(Revision(5)))
            .response
            .is_ok()
    );
    assert!(
        apply(&mut catalog, Command::InitCluster(init()))
            .response
            .is_ok()
    );
    assert_eq!(
        (catalog.epoch(), catalog.ceiling()),
        (Epoch(1), Revision(5))
    );
}

#[test]
fn init_happens_once() {
    let mut catalog = registered();
    let epoch = catalog.epoch();
    let again = apply(&mut catalog, Command::InitCluster(init()));
    assert_eq!(again.response, Ok(CommandOutput::Done));
    assert_eq!(catalog.epoch(), epoch);
    let mut other = init();
    other.settings.vnodes = 16;
    let refused = refusal(&mut catalog, Command::InitCluster(other));
    assert!(matches!(refused, Refusal::AlreadyInitialized { .. }));
}

#[test]
fn init_is_validated() {
    let broken = |change: fn(&mut InitCluster)| {
        let mut command = init();
        change(&mut command);
        refusal(&mut Catalog::new(), Command::InitCluster(command))
    };
    assert!(matches!(
        broken(|c| c.settings.vnodes = 1),
        Refusal::Ring(_)
    ));
    assert!(matches!(
        broken(|c| c.settings.vnodes = 65537),
        Refusal::Ring(_)
    ));
    assert!(matches!(
        broken(|c| c.settings.groups_wanted = 9),
        Refusal::OutOfBounds { max: 8, .. }
    ));
    assert!(matches!(
        broken(|c| c.settings.replication = 0),
        Refusal::OutOfBounds { .. }
    ));
    assert!(matches!(
        broken(|c| c.placement.clear()),
        Refusal::Group { .. }
    ));
    assert!(matches!(
        broken(|c| c.placement[1].node = NodeId(1)),
        Refusal::Group { .. }
    ));
    assert!(matches!(
        broken(|c| c.placement[1].id = ReplicaId(1)),
        Refusal::Group { .. }
    ));
    assert!(matches!(
        broken(|c| c.placement[1].node = NodeId(0)),
        Refusal::OutOfBounds { .. }
    ));
    assert!(matches!(
        broken(|c| c.rules = rules(&["/a"])),
        Refusal::Rules(_)
    ));
}

#[test]
fn new_node_ids_exceed_all_existing_ids() {
    let mut catalog = registered();
    for (id, storage, expected) in [
        (0, 10, 4),
        (0, 11, 5),
        (0, 10, 4),
        (20, 12, 20),
        (0, 13, 21),
    ] {
        let response = apply(&mut catalog, Command::RegisterNode(register(id, storage))).response;
        assert_eq!(
            response,
            Ok(CommandOutput::Registered {
                node: NodeId(expected)
            }),
            "{id} {storage}"
        );
    }
}

#[test]
fn registering_again_updates_or_does_nothing() {
    let mut catalog = registered();
    let epoch = catalog.epoch();
    assert!(
        apply(&mut catalog, Command::RegisterNode(register(2, 2)))
            .response
            .is_ok()
    );
    assert_eq!(catalog.epoch(), epoch);
    let mut moved = register(2, 2);
    moved.peer_address = "elsewhere:1".to_owned();
    let outcome = apply(&mut catalog, Command::RegisterNode(moved));
    assert_eq!(
        outcome.response,
        Ok(CommandOutput::Registered { node: NodeId(2) })
    );
    assert_eq!(catalog.epoch(), epoch.next());
    assert_eq!(
        catalog.node(NodeId(2)).unwrap().node.peer_address,
        "elsewhere:1"
    );
}

#[test]
fn node_id_is_bound_to_its_storage() {
    let mut catalog = registered();
    let refused = refusal(&mut catalog, Command::RegisterNode(register(2, 9)));
    let expected = Refusal::OtherStorage {
        node: NodeId(2),
        registered: StorageUuid([2; 16]),
        offered: StorageUuid([9; 16]),
    };
    assert_eq!(refused, expected);
    assert!(
        refused.to_string().contains("must join under a new id"),
        "{refused}"
    );
    let refused = refusal(&mut catalog, Command::RegisterNode(register(7, 2)));
    assert!(matches!(
        refused,
        Refusal::StorageTaken {
            owner: NodeId(2),
            node: NodeId(7),
            ..
        }
    ));
}

#[test]
fn registration_is_validated() {
    let broken = |change: fn(&mut RegisterNode)| {
        let mut command = register(2, 2);
        change(&mut command);
        refusal(&mut grouped(), Command::RegisterNode(command))
    };
    assert!(matches!(
        broken(|c| c.peer_address.clear()),
        Refusal::BadText { .. }
    ));
    assert!(matches!(
        broken(|c| c.client_address = "a b".to_owned()),
        Refusal::BadText { .. }
    ));
    assert!(matches!(
        broken(|c| c.zone = "z".repeat(64)),
        Refusal::BadText { .. }
    ));
    assert!(matches!(
        broken(|c| c.roles.shard = false),
        Refusal::RoleMissing { role: "shard", .. }
    ));
    let placement = broken(|c| c.roles.placement = false);
    assert!(matches!(
        placement,
        Refusal::RoleMissing {
            role: "placement",
            ..
        }
    ));
    assert!(matches!(
        broken(|c| c.roles = Roles::default()),
        Refusal::RoleMissing { .. }
    ));
    let far = Command::RegisterNode(register(NODE_ID_MAX + 1, 50));
    assert!(matches!(
        refusal(&mut grouped(), far),
        Refusal::OutOfBounds { .. }
    ));
}

#[test]
fn first_groups_own_all_vnodes() {
    let mut catalog = registered();
    assert!(
        apply(&mut catalog, Command::CreateGroups(groups()))
            .response
            .is_ok()
    );
    let owners: Vec<u32> = catalog.owners().iter().map(|group| group.0).collect();
    assert_eq!(owners, [1, 1, 1, 1, 2, 2, 2, 2]);
    assert_eq!(
        (catalog.next_group(), catalog.next_replica()),
        (GroupId(3), ReplicaId(10))
    );
    let map = catalog.cluster_map().unwrap();
    assert_eq!(
        map.group(GroupId(2)).unwrap().preferred_leader(),
        Some(NodeId(2))
    );
    assert!(!map.group(GroupId(2)).unwrap().state.can_serve());
}

#[test]
fn later_groups_start_without_vnodes() {
    let mut catalog = grouped();
    let owning = vec![record(3, &[(10, 1)], 0..1)];
    assert_eq!(group_fault(&mut catalog, owning), GroupFault::Vnodes);
    let empty = Command::CreateGroups(vec![record(3, &[(10, 1)], 0..0)]);
    assert!(apply(&mut catalog, empty).response.is_ok());
}

#[test]
fn new_groups_are_validated() {
    let broken = |change: fn(&mut Vec<GroupRecord>)| {
        let mut records = groups();
        change(&mut records);
        group_fault(&mut registered(), records)
    };
    let (next, taken) = (ReplicaId(9), ReplicaId(4));
    assert_eq!(
        broken(|r| r[1].id = GroupId(1)),
        GroupFault::IdTaken { next: GroupId(2) }
    );
    assert_eq!(
        broken(|r| r[0].id = GroupId(0)),
        GroupFault::IdTaken { next: GroupId(1) }
    );
    assert!(matches!(
        broken(|r| r[0].id = GroupId(u32::MAX)),
        GroupFault::IdTaken { .. }
    ));
    assert_eq!(
        broken(|r| r[1].replicas[2].id = ReplicaId(8)),
        GroupFault::ReplicaIdTaken {
            id: ReplicaId(8),
            next
        }
    );
    let low = GroupFault::ReplicaIdTaken {
        id: ReplicaId(3),
        next: taken,
    };
    assert_eq!(broken(|r| r[0].replicas[2].id = ReplicaId(3)), low);
    assert_eq!(
        broken(|r| r[0].replicas[1].node = NodeId(1)),
        GroupFault::NodeTwice(NodeId(1))
    );
    assert_eq!(
        broken(|r| r[0].replicas[1].node = NodeId(9)),
        GroupFault::NoShardNode(NodeId(9))
    );
    assert_eq!(
        broken(|r| r[0].replicas.clear()),
        GroupFault::ReplicaCount(0)
    );
    let deaf = broken(|r| {
        r[0].replicas
            .iter_mut()
            .for_each(|m| m.role = ReplicaRole::Learner)
    });
    assert_eq!(deaf, GroupFault::NoVoter);
    assert_eq!(broken(|r| r[1].vnodes = vnodes(3..8)), GroupFault::Vnodes);
    assert_eq!(broken(|r| r[1].vnodes = vnodes(4..9)), GroupFault::Vnodes);
    let partial = Command::CreateGroups(groups()[..1].to_vec());
    assert_eq!(
        refusal(&mut registered(), partial),
        Refusal::VnodesMissing { missing: 4 }
    );
    let none = Command::CreateGroups(Vec::new());
    assert!(matches!(
        refusal(&mut registered(), none),
        Refusal::OutOfBounds { .. }
    ));
    // Applying the same plan twice fails, because its ids are taken.
    let twice = group_fault(&mut grouped(), groups());
    assert_eq!(twice, GroupFault::IdTaken { next: GroupId(3) });
}

#[test]
fn groups_become_active_once() {
    let mut catalog = grouped();
    let (epoch, first) = (catalog.epoch(), Command::ActivateGroup(GroupId(1)));
    assert_eq!(apply(&mut catalog, first).response, Ok(CommandOutput::Done));
    assert_eq!(catalog.epoch(), epoch);
    assert!(
        apply(&mut catalog, Command::ActivateGroup(GroupId(2)))
            .changed
            .catalog
    );
    let unknown = Command::ActivateGroup(GroupId(9));
    assert_eq!(
        refusal(&mut catalog, unknown),
        Refusal::UnknownGroup(GroupId(9))
    );
}

#[test]
fn rules_apply_immediately_before_groups_exist() {
    let set = |expected_version, prefixes: &[&str]| {
        Command::SetRules(SetRules {
            expected_version,
            entries: rules(prefixes),
        })
    };
    let mut catalog = registered();
    let response = apply(&mut catalog, set(0, &["/a/"])).response;
    assert_eq!(response, Ok(CommandOutput::RulesSet { version: 1 }));
    let stale = refusal(&mut catalog, set(0, &["/b/"]));
    assert_eq!(
        stale,
        Refusal::RulesVersion {
            current: 1,
            expected: 0
        }
    );
    let repeated = apply(&mut catalog, set(0, &["/a/"])).response;
    assert_eq!(repeated, Ok(CommandOutput::RulesSet { version: 1 }));
    assert!(matches!(
        refusal(&mut catalog, set(1, &["/b"])),
        Refusal::Rules(_)
    ));
}

#[test]
fn rules_take_effect_after_all_groups_freeze_and_rescan() {
    let set = |prefixes: &[&str]| {
        Command::SetRules(SetRules {
            expected_version: 0,
            entries: rules(prefixes),
        })
    };
    let done = |is_closed, group, highest| {
        let step = RulesStep::Done {
            is_closed,
            group: GroupId(group),
            highest: Revision(highest),
        };
        Command::StepRules(1, step)
    };
    let mut catalog = grouped();
    apply(&mut catalog, Command::ActivateGroup(GroupId(1)));
    apply(&mut catalog, Command::ActivateGroup(GroupId(2)));
    assert!(matches!(
        refusal(&mut catalog, set(&["/b/"])),
        Refusal::Level { .. }
    ));
    apply(&mut catalog, Command::RaiseLevel(2));
    let comes = Ok(CommandOutput::RulesSet { version: 1 });
    assert_eq!(apply(&mut catalog, set(&["/b/"])).response, comes);
    assert_eq!(apply(&mut catalog, set(&["/b/"])).response, comes, "again");
    assert_eq!(refusal(&mut catalog, set(&["/c/"])), Refusal::OtherRules);
    let version = |catalog: &Catalog| catalog.rules().map(|rules| rules.version());
    let late = Command::StepRules(7, RulesStep::GiveUp);
    assert!(!apply(&mut catalog, late).changed.catalog);
    let epoch = catalog.epoch();
    apply(&mut catalog, done(false, 1, 5));
    assert_eq!(
        catalog.epoch(),
        epoch,
        "partial progress needs no new epoch"
    );
    let is_closing = |catalog: &Catalog| {
        let change = catalog.pending().rules.change;
        change.is_some_and(|change| change.is_closing)
    };
    // No vnode is frozen until all groups have completed the first scan.
    apply(&mut catalog, done(true, 2, 5));
    assert!(!is_closing(&catalog));
    apply(&mut catalog, done(false, 2, 5));
    assert!(is_closing(&catalog));
    apply(&mut catalog, done(true, 1, 70));
    assert_eq!(version(&catalog), Some(0));
    // The progress survives encoding and decoding.
    let read = Catalog::decode(&catalog.encode(), catalog.ceiling())
        .expect("failed to decode the catalog");
    assert_eq!(read, catalog);
    apply(&mut catalog, done(true, 2, 60));
    assert_eq!(version(&catalog), Some(1));
    let next = catalog.pending().rules;
    assert_eq!((next.change, next.since), (None, Revision(70)));
    // A key blocks the change, so the next version has the old rules.
    let none = Command::SetRules(SetRules {
        expected_version: 1,
        entries: Vec::new(),
    });
    apply(&mut catalog, none);
    let found = RulesStep::Found(b"/b/x/y".to_vec());
    apply(&mut catalog, Command::StepRules(2, found));
    assert_eq!(version(&catalog), Some(2));
    assert_eq!(catalog.rules().map(|rules| rules.entries().len()), Some(1));
    let refused = catalog.pending().rules.refused;
    assert_eq!(refused.as_deref(), Some(&b"/b/x/y"[..]));
}

#[test]
fn ceiling_never_decreases() {
    let mut catalog = grouped();
    let (epoch, bytes) = (catalog.epoch(), catalog.encode());
    for (to, expected) in [(100, 100), (50, 100), (100, 100), (u64::MAX, u64::MAX)] {
        let outcome = apply(&mut catalog, Command::RaiseCeiling(Revision(to)));
        assert_eq!(outcome.response, Ok(CommandOutput::Done));
        assert_eq!(catalog.ceiling(), Revision(expected));
    }
    assert_eq!((catalog.epoch(), catalog.encode()), (epoch, bytes));
}
