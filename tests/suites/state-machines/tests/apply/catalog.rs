//! Applies commands to the state machine of the placement group, which does all of their validation.

use caucus_accounts::{Access, FollowEnvelope};
use caucus_api::holds::{
    HOLD_TTL_S_MAX, HoldCheckpoint, HoldCommand, NewHold, RetentionTick, SkippedRevisions,
};
use caucus_api::placement::TimeMark;
use caucus_api::recovery::{CatalogRecovery, GroupMember, NodeStorage};
use caucus_fuzz::StepBytes;
use caucus_placement::catalog::*;
use caucus_placement::{ApplyResult, machine};
use caucus_ring::{
    ClusterId, Epoch, FormatLevel, GroupId, NodeId, PlannedMove, Replica, ReplicaId, ReplicaRole,
    Revision, Roles, Rule, RuleEntry, SplitMode, SplitRange, Vnode, VnodeSet,
};

use crate::draw::{KindSet, StepChoices, Variants, variants};
use crate::replica::{FuzzedReplica, trace};

pub(crate) const KINDS: &[&[(u8, &str)]] = &[
    Command::KINDS,
    PlanCommand::KINDS,
    SplitCommand::KINDS,
    HoldCommand::KINDS,
    NodeChange::KINDS,
    MoveStep::KINDS,
    RulesStep::KINDS,
    ScaleGroups::KINDS,
];

variants! { Command, d:
    24 ChangeAccounts(d.variant()),
    1 InitCluster(init(d)),
    2 RegisterNode(register(d)),
    1 CreateGroups(d.list(new_group)),
    2 ScaleGroups(d.variant()),
    1 ActivateGroup(group(d)),
    1 SetRules(SetRules { expected_version: d.id(2).wrapping_sub(1), entries: d.list(rule) }),
    3 StepRules(d.id(2), d.variant()),
    1 RaiseCeiling(Revision(d.u64())),
    1 RaiseLevel((d.id(16) as u32).min(FormatLevel::LATEST.number())),
    2 MarkTimes(d.list(|d| TimeMark { revision: d.u64(), since_s: d.u64(), until_s: d.u64() })),
    2 ChangeReplicas(membership(d)),
    1 UndoReplicas(ChangeId { group: group(d), number: d.id(4) }),
    3 EndReplicas(ChangeId { group: group(d), number: d.id(4) }),
    1 EndRebuild(ChangeId { group: group(d), number: d.id(4) }),
    1 Rebuild(Rebuild { group: group(d), replica: ReplicaId(d.id(14)), is_automatic: d.flag() }),
    2 BeginMove(planned(d)),
    1 Plan(Plan { epoch: epoch(d), moves: d.list(planned) }),
    6 Plans(d.variant()),
    5 Split(d.variant()),
    4 StepMove(d.id(4), d.variant()),
    3 EmptyGroup(group(d), !d.one_in(4)),
    3 RetireGroup(RetireGroup { group: group(d), epoch: epoch(d) }),
    1 Pause(d.flag()),
    6 ChangeNode(node(d), d.variant()),
    1 Recover(recovery(d)),
    1 SetReplication(d.id(7) as u32),
    1 ReserveStop(node(d), d.usually(3600) as u32),
    1 ReleaseStop(d.id(4)),
    5 Holds(d.variant()),
    12 Follow(FollowEnvelope { driver: d.id(1), command: Some(d.variant()) })
}

variants! { PlanCommand, d:
    3 Apply(epoch(d), plan_steps(d)), 2 MoveVnodes(planned(d)), 1 MoveReplica(membership(d)),
    1 Abort, 1 Release(d.id(4)), 1 Abandon(d.id(4))
}

variants! { SplitCommand, d:
    1 SetAuto(d.flag()), 3 SetTarget(split_target(d)), 3 BeginMove { prefix: prefix(d), from: group(d), to: group(d) }, 1 Cancel
}

variants! { HoldCommand, d:
    1 Enable(d.flag()),
    3 Take(NewHold { name: d.text(), revision: d.u64(), ttl_s: d.usually(HOLD_TTL_S_MAX.into()) as u32 }),
    1 Checkpoint(HoldCheckpoint { serial: d.id(2), remaining_s: d.u32() }),
    1 Skip(SkippedRevisions { after: d.u64(), through: d.u64() }), 1 Restore(d.u64()),
    1 Tick(RetentionTick { from_ms: d.id(2), elapsed_ms: d.u64(), revision: d.u64() }),
    1 Release(d.text()), 1 RaiseFloor(d.u64()), 1 Remove(d.u64()), 1 Force(d.u64()), 1 Override(d.flag())
}

variants! { NodeChange, d: 1 Drain, 1 Replace(node(d)), 1 DrainAndRemove, 1 FinishRemoval, 1 Reinstate, 1 Add, 1 Remove }
variants! { MoveStep, d: 2 Flip, 1 Abort, 2 End, 1 Again }
variants! { RulesStep, d:
    4 Done { is_closed: d.flag(), group: group(d), highest: Revision(d.u64()) }, 1 Found(d.key().into()), 1 GiveUp
}
variants! { ScaleGroups, d: 1 Add(d.list(new_group)), 1 Remove(group(d)) }
variants! { Rule, d: 1 Segments(d.u32()), 1 Directory, 1 WholeKey, 1 Tag }
variants! { SplitMode, d: 1 Auto, 1 Manual, 1 Pinned }
variants! { ReplicaRole, d: 15 Voter, 1 Learner }

/// Runs one case, whose first step selects the initial state.
pub(crate) fn execute(steps: &[StepBytes], executed: &mut KindSet) -> u64 {
    let (mut replica, mut accepted) = (FuzzedReplica::new(machine), 0);
    for command in setup(&mut StepChoices::new(&steps[0], 0)) {
        trace(&command);
        replica.apply(command.encode().into(), false);
    }
    replica.end_round();
    let first_map = replica.published.catalog().cluster_map();
    for step in &steps[1..] {
        let catalog = replica.published.catalog();
        let d = &mut StepChoices::new(step, catalog.epoch().0);
        let mut command: Command = d.variant();
        if let Command::Recover(recovery) = &mut command
            && d.flag()
        {
            let map = if d.flag() {
                first_map.clone()
            } else {
                catalog.cluster_map()
            };
            recovery.map = map.map(|map| map.encode().into()).unwrap_or_default();
        }
        trace(&command);
        let result: ApplyResult = replica.apply(command.encode().into(), true).take().unwrap();
        replica.end_round();
        trace(&result);
        assert_learners_are_changing(&replica.published.catalog());
        if result.is_ok() {
            executed.extend(&d.kinds);
            accepted += 1;
        }
        if let Some(permissions) = replica.published.accounts().permissions_of(&d.text()) {
            permissions.may(Access::Read, &d.key());
        }
    }
    let (before, accounts) = (replica.published.catalog(), replica.published.accounts());
    replica.restart();
    assert_eq!(replica.published.catalog().epoch(), before.epoch());
    assert_eq!(replica.published.accounts(), accounts);
    accepted
}

/// Nothing would promote or remove a learner outside a membership change.
fn assert_learners_are_changing(catalog: &Catalog) {
    for group in catalog.groups().chain(&catalog.placement()) {
        for learner in group.replicas.iter().filter(|it| !it.role.votes()) {
            let change = catalog.pending().replicas.get(&group.id).copied();
            assert_eq!(
                change.and_then(|it| it.joins.or(it.leaves)),
                Some(learner.id)
            );
        }
    }
}

/// Creates five nodes and three groups, or stops on the way.
fn setup(d: &mut StepChoices<'_>) -> Vec<Command> {
    let plain = &mut StepChoices::new(&[], 0);
    let mut commands = vec![Command::InitCluster(init(plain))];
    commands
        .extend((0..5).map(|id| Command::RegisterNode(register(&mut StepChoices::new(&[id], 0)))));
    let (latest, any) = (FormatLevel::LATEST.number(), (d.id(12) as u32).min(12));
    commands.push(Command::RaiseLevel(d.pick(&[
        latest,
        latest,
        latest - 1,
        any,
    ])));
    let groups = [(1, 0..2), (2, 2..4), (3, 0..0)].map(|(id, vnodes)| GroupRecord {
        id: GroupId(id),
        replicas: replicas(plain, id),
        vnodes: vnodes.map(Vnode).collect(),
    });
    commands.push(Command::CreateGroups(groups.into()));
    commands.extend([1, 2, 3].map(|id| Command::ActivateGroup(GroupId(id))));
    commands.truncate(d.below(128));
    commands
}

fn node(d: &mut StepChoices<'_>) -> NodeId {
    NodeId(d.id(5) as u32)
}

fn group(d: &mut StepChoices<'_>) -> GroupId {
    let id = d.pick(&[1, 2, 3, 1, 2, 3, 0, 4]);
    GroupId(d.usually(id) as u32)
}

fn epoch(d: &mut StepChoices<'_>) -> Epoch {
    Epoch(d.usually(d.now))
}

fn prefix(d: &mut StepChoices<'_>) -> Vec<u8> {
    if d.one_in(3) {
        d.key().into()
    } else {
        b"/a/".into()
    }
}

fn vnodes(d: &mut StepChoices<'_>) -> VnodeSet {
    d.list(|d| Vnode(d.code(4) as u16)).into_iter().collect()
}

fn replicas(d: &mut StepChoices<'_>, group: u32) -> Vec<Replica> {
    let nodes = 1..=d.usually(3).min(8);
    nodes
        .map(|node| Replica {
            id: ReplicaId(d.usually(3 * u64::from(group) + node)),
            node: NodeId(d.usually(node) as u32),
            role: d.variant(),
        })
        .collect()
}

fn init(d: &mut StepChoices<'_>) -> InitCluster {
    let settings = ClusterSettings {
        cluster_id: ClusterId([1; 16]),
        vnodes: d.usually(4) as u32,
        groups_wanted: d.usually(2) as u32,
        replication: d.usually(3) as u32,
        created_at_ms: d.usually(1),
    };
    InitCluster {
        settings,
        placement: replicas(d, 0),
        rules: d.list(rule),
    }
}

fn register(d: &mut StepChoices<'_>) -> RegisterNode {
    let id = d.id(8);
    RegisterNode {
        id: NodeId(id as u32),
        storage: StorageUuid([d.usually(id) as u8; 16]),
        peer_address: d.text(),
        client_address: d.text(),
        zone: d.text(),
        roles: Roles {
            router: !d.one_in(4),
            shard: !d.one_in(4),
            placement: !d.one_in(4),
        },
        level: d.usually(FormatLevel::LATEST.number().into()) as u32,
    }
}

fn new_group(d: &mut StepChoices<'_>) -> GroupRecord {
    GroupRecord {
        id: GroupId(d.usually(4) as u32),
        replicas: replicas(d, 9),
        vnodes: d.rarely(vnodes),
    }
}

fn rule(d: &mut StepChoices<'_>) -> RuleEntry {
    RuleEntry {
        prefix: prefix(d),
        rule: d.variant(),
    }
}

fn membership(d: &mut StepChoices<'_>) -> ChangeReplicas {
    ChangeReplicas {
        group: group(d),
        to: d.flag().then(|| node(d)),
        from: d.flag().then(|| node(d)),
    }
}

fn planned(d: &mut StepChoices<'_>) -> PlannedMove {
    PlannedMove {
        from: group(d),
        to: group(d),
        vnodes: vnodes(d),
    }
}

fn plan_steps(d: &mut StepChoices<'_>) -> PlanSteps {
    PlanSteps {
        new_groups: d.rarely(|d| d.list(|d| (group(d), d.list(node)))),
        replicas: d.list(membership),
        moves: d.list(planned),
        has_range_moves: d.flag(),
        removed_groups: d.rarely(|d| d.list(group)),
    }
}

fn split_target(d: &mut StepChoices<'_>) -> SplitTarget {
    SplitTarget {
        prefix: prefix(d),
        mode: d.variant(),
        ranges: d.list(|d| SplitRange {
            start: d.key().into(),
            group: group(d),
        }),
        is_automatic: d.flag(),
    }
}

fn recovery(d: &mut StepChoices<'_>) -> CatalogRecovery {
    CatalogRecovery {
        lost_nodes: d.list(|d| node(d).0),
        survivors: d.list(|d| GroupMember {
            group: group(d).0,
            replica: d.id(12),
            node: node(d).0,
        }),
        next_replica: d.u64(),
        map: d.rarely(|d| d.key()),
        storages: d.list(|d| NodeStorage {
            node: node(d).0,
            storage_id: vec![d.id(8) as u8; d.pick(&[16, 0])].into(),
        }),
        accounts: d.rarely(|d| d.key()),
        flipped_moves: d.list(|d| d.id(4)),
    }
}

#[test]
fn recoveries_apply_after_the_highest_ids() {
    let mut catalog = Catalog::new();
    let mut last = new_group(&mut StepChoices::new(&[], 0));
    last.replicas[0].id = ReplicaId(u64::MAX - 1);
    let mut commands = setup(&mut StepChoices::new(&[0, 0, 0, 127], 0));
    commands.push(Command::CreateGroups(vec![last]));
    for command in commands {
        catalog.apply(command).response.unwrap();
    }
    let recovery = CatalogRecovery {
        lost_nodes: vec![u32::MAX],
        map: catalog.cluster_map().unwrap().encode().into(),
        ..CatalogRecovery::default()
    };
    for _ in 0..2 {
        catalog
            .apply(Command::Recover(recovery.clone()))
            .response
            .unwrap();
    }
}

#[test]
fn new_groups_have_no_learners() {
    let mut catalog = Catalog::new();
    for command in setup(&mut StepChoices::new(&[0, 0, 0, 127], 0)) {
        let mut invalid = command.clone();
        let first = match &mut invalid {
            Command::InitCluster(it) => Some((GroupId::PLACEMENT, &mut it.placement[0])),
            Command::CreateGroups(it) => Some((GroupId(1), &mut it[0].replicas[0])),
            _ => None,
        };
        if let Some((group, replica)) = first {
            replica.role = ReplicaRole::Learner;
            let fault = GroupFault::InitialLearner;
            assert_eq!(
                catalog.apply(invalid).response,
                Err(Refusal::Group { group, fault })
            );
        }
        catalog.apply(command).response.unwrap();
    }
}
