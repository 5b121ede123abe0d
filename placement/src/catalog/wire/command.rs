//! The encoding of commands.

use caucus_accounts::ChangeEnvelope;
use caucus_api::holds::HoldRequest;
use caucus_api::placement::{ReserveStop, TimeMark};
use caucus_ring::{Epoch, FormatLevel, GroupId, Node, NodeId, Revision, VnodeSet, wire};
use prost::{Message, Oneof};

use super::super::replay::{INITIAL_LEVEL, is_early_level};
use super::super::{
    ChangeId, ChangeReplicas, Command, GroupRecord, InitCluster, MoveStep, NodeChange, Plan,
    RegisterNode, RetireGroup, RulesStep, ScaleGroups, SetRules,
};
use super::rebuilds::RebuildArgs;
use super::splits::SplitArgs;
use super::{ClusterSettings, DecodeError, all, plans, storage};

/// One entry of the log.
#[derive(Clone, PartialEq, Message)]
struct CommandEnvelope {
    #[prost(
        oneof = "Verb",
        tags = "1, 2, 3, 4, 5, 6, 8, 9, 10, 11, 16, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 50, 60, 65"
    )]
    verb: Option<Verb>,
    // Reserved: 7, 12 to 15, 17 compaction. Also reserved: 100 principal and 101 auth_version, for permission checks in
    // `apply`.
}

#[derive(Clone, PartialEq, Oneof)]
enum Verb {
    #[prost(message, tag = "1")]
    InitCluster(Init),
    #[prost(message, tag = "2")]
    RegisterNode(Register),
    #[prost(message, tag = "3")]
    CreateGroups(Create),
    /// The group's id.
    #[prost(uint32, tag = "4")]
    ActivateGroup(u32),
    #[prost(message, tag = "5")]
    SetRules(Set),
    /// The ceiling.
    #[prost(uint64, tag = "6")]
    RaiseCeiling(u64),
    #[prost(message, tag = "8")]
    ChangeNode(Leave),
    #[prost(message, tag = "9")]
    ChangeReplicas(ChangeReplicasArgs),
    #[prost(message, tag = "10")]
    BeginMove(wire::Move),
    #[prost(message, tag = "11")]
    StepMove(MoveStepArgs),
    #[prost(message, tag = "16")]
    StepRules(StepOfRules),
    /// A level of release 0.6.0 or earlier. Those releases refuse a higher one and continue, so their replica would diverge.
    #[prost(uint32, tag = "18")]
    RaiseEarlyLevel(u32),
    /// A later level. A replica whose release lacks the level stops at this entry, even if its node has not yet recorded the
    /// level in its data directory.
    #[prost(uint32, tag = "36")]
    RaiseLevel(u32),
    #[prost(message, tag = "60")]
    MarkTimes(MarkTimesArgs),
    #[prost(message, tag = "19")]
    UndoReplicas(ChangeIdArgs),
    #[prost(message, tag = "20")]
    EndReplicas(ChangeIdArgs),
    #[prost(message, tag = "65")]
    Rebuild(RebuildArgs),
    #[prost(message, tag = "35")]
    EndRebuild(ChangeIdArgs),
    #[prost(message, tag = "21")]
    EmptyGroup(Empty),
    #[prost(bool, tag = "22")]
    Pause(bool),
    #[prost(message, tag = "23")]
    RetireGroup(Retire),
    #[prost(message, tag = "24")]
    Plan(Moves),
    #[prost(message, tag = "25")]
    ChangeAccounts(ChangeEnvelope),
    #[prost(message, tag = "26")]
    Split(SplitArgs),
    #[prost(message, tag = "27")]
    ScaleUp(Create),
    /// The group's id.
    #[prost(uint32, tag = "28")]
    ScaleDown(u32),
    #[prost(uint32, tag = "29")]
    SetReplication(u32),
    #[prost(message, tag = "30")]
    ReserveStop(ReserveStop),
    #[prost(uint64, tag = "31")]
    ReleaseStop(u64),
    #[prost(message, tag = "32")]
    Holds(HoldRequest),
    #[prost(message, tag = "33")]
    Follow(caucus_accounts::FollowEnvelope),
    #[prost(message, tag = "34")]
    Plans(plans::PlanCommandArgs),
    #[prost(message, tag = "50")]
    Recover(caucus_api::recovery::CatalogRecovery),
}

#[derive(Clone, PartialEq, Message)]
struct Moves {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(message, repeated, tag = "2")]
    moves: Vec<wire::Move>,
}

#[derive(Clone, PartialEq, Message)]
struct MarkTimesArgs {
    #[prost(message, repeated, tag = "1")]
    marks: Vec<TimeMark>,
}

#[derive(Clone, PartialEq, Message)]
struct MoveStepArgs {
    #[prost(uint64, tag = "1")]
    number: u64,
    /// 1 flip, 2 abort, 3 end, 4 again.
    #[prost(uint32, tag = "2")]
    step: u32,
}

#[derive(Clone, PartialEq, Message)]
struct StepOfRules {
    #[prost(uint64, tag = "1")]
    version: u64,
    /// The group that found no affected key, or 0 if the change failed.
    #[prost(uint32, tag = "2")]
    group: u32,
    #[prost(uint64, tag = "3")]
    highest: u64,
    /// For a failed change, the key that blocked it. Empty after a timeout.
    #[prost(bytes = "vec", tag = "4")]
    found: Vec<u8>,
    #[prost(bool, tag = "5")]
    is_closed: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Empty {
    #[prost(uint32, tag = "1")]
    group: u32,
    #[prost(bool, tag = "2")]
    is_emptied: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Retire {
    #[prost(uint32, tag = "1")]
    group: u32,
    #[prost(uint64, tag = "2")]
    epoch: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Leave {
    #[prost(uint32, tag = "1")]
    node: u32,
    /// 1 drain, 2 add, 3 remove, 4 replace, 65 reinstate.
    #[prost(uint32, tag = "2")]
    change: u32,
    /// For change 4, the replacement node.
    #[prost(uint32, tag = "3")]
    heir: u32,
}

#[derive(Clone, PartialEq, Message)]
struct ChangeReplicasArgs {
    #[prost(uint32, tag = "1")]
    group: u32,
    /// The node that gets a replica, or 0 for none.
    #[prost(uint32, tag = "2")]
    to: u32,
    /// The node that loses its replica, or 0 for none.
    #[prost(uint32, tag = "3")]
    from: u32,
}

/// Identifies a membership change.
#[derive(Clone, PartialEq, Message)]
struct ChangeIdArgs {
    #[prost(uint32, tag = "1")]
    group: u32,
    #[prost(uint64, tag = "2")]
    number: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Init {
    #[prost(message, optional, tag = "1")]
    settings: Option<ClusterSettings>,
    #[prost(message, repeated, tag = "2")]
    placement: Vec<wire::Replica>,
    #[prost(message, repeated, tag = "3")]
    rules: Vec<wire::RuleEntry>,
}

#[derive(Clone, PartialEq, Message)]
struct Register {
    /// A node id of 0 requests that one be assigned.
    #[prost(message, optional, tag = "1")]
    node: Option<wire::Node>,
    /// The storage id, 16 bytes.
    #[prost(bytes = "vec", tag = "2")]
    storage: Vec<u8>,
    /// The node's highest format level. The initial level is encoded as 0.
    #[prost(uint32, tag = "3")]
    level: u32,
}

#[derive(Clone, PartialEq, Message)]
struct Create {
    #[prost(message, repeated, tag = "1")]
    groups: Vec<NewGroup>,
}

#[derive(Clone, PartialEq, Message)]
struct NewGroup {
    #[prost(uint32, tag = "1")]
    id: u32,
    #[prost(message, repeated, tag = "2")]
    replicas: Vec<wire::Replica>,
    /// The vnodes, as a packed set.
    #[prost(bytes = "vec", tag = "3")]
    vnodes: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Set {
    #[prost(uint64, tag = "1")]
    expected_version: u64,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<wire::RuleEntry>,
}

impl Command {
    /// Encodes the command.
    pub fn encode(&self) -> Vec<u8> {
        let verb = match self {
            Command::InitCluster(init) => Verb::InitCluster(Init {
                settings: Some((&init.settings).into()),
                placement: init.placement.iter().map(Into::into).collect(),
                rules: init.rules.iter().map(Into::into).collect(),
            }),
            Command::RegisterNode(register) => Verb::RegisterNode(register.into()),
            Command::CreateGroups(records) => Verb::CreateGroups(create(records)),
            Command::ScaleGroups(ScaleGroups::Add(records)) => Verb::ScaleUp(create(records)),
            Command::ScaleGroups(ScaleGroups::Remove(group)) => Verb::ScaleDown(group.0),
            Command::ActivateGroup(id) => Verb::ActivateGroup(id.0),
            Command::SetRules(set) => Verb::SetRules(Set {
                expected_version: set.expected_version,
                entries: set.entries.iter().map(Into::into).collect(),
            }),
            Command::RaiseCeiling(to) => Verb::RaiseCeiling(to.0),
            Command::RaiseLevel(to) if is_early_level(*to) => Verb::RaiseEarlyLevel(*to),
            Command::RaiseLevel(to) => Verb::RaiseLevel(*to),
            Command::MarkTimes(marks) => Verb::MarkTimes(MarkTimesArgs {
                marks: marks.clone(),
            }),
            Command::ChangeReplicas(change) => Verb::ChangeReplicas(ChangeReplicasArgs {
                group: change.group.0,
                to: change.to.map_or(0, |node| node.0),
                from: change.from.map_or(0, |node| node.0),
            }),
            Command::UndoReplicas(id) => Verb::UndoReplicas(id.into()),
            Command::EndReplicas(id) => Verb::EndReplicas(id.into()),
            Command::Rebuild(rebuild) => Verb::Rebuild(rebuild.into()),
            Command::EndRebuild(id) => Verb::EndRebuild(id.into()),
            Command::BeginMove(begin) => Verb::BeginMove(begin.into()),
            Command::Plan(plan) => Verb::Plan(Moves {
                epoch: plan.epoch.0,
                moves: wire::planned(&plan.moves),
            }),
            Command::ChangeAccounts(change) => Verb::ChangeAccounts(ChangeEnvelope {
                change: Some(change.clone()),
            }),
            Command::StepMove(number, step) => Verb::StepMove(step_of_move(*number, *step)),
            Command::StepRules(version, step) => Verb::StepRules(step_of_rules(*version, step)),
            Command::EmptyGroup(group, is_emptied) => Verb::EmptyGroup(Empty {
                group: group.0,
                is_emptied: *is_emptied,
            }),
            Command::Plans(command) => Verb::Plans(plans::encode_command(command)),
            Command::Recover(recovery) => Verb::Recover(recovery.clone()),
            Command::Split(split) => Verb::Split(split.into()),
            Command::Pause(is_paused) => Verb::Pause(*is_paused),
            Command::RetireGroup(RetireGroup { group, epoch }) => Verb::RetireGroup(Retire {
                group: group.0,
                epoch: epoch.0,
            }),
            Command::ChangeNode(node, change) => Verb::ChangeNode(leave(*node, *change)),
            Command::SetReplication(factor) => Verb::SetReplication(*factor),
            Command::ReserveStop(node, seconds) => Verb::ReserveStop(ReserveStop {
                node: node.0,
                seconds: *seconds,
            }),
            Command::ReleaseStop(number) => Verb::ReleaseStop(*number),
            Command::Follow(envelope) => Verb::Follow(envelope.clone()),
            Command::Holds(command) => Verb::Holds(HoldRequest {
                command: Some(command.clone()),
            }),
        };
        CommandEnvelope { verb: Some(verb) }.encode_to_vec()
    }

    /// Decodes a command.
    pub fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
        let verb = CommandEnvelope::decode(bytes)?
            .verb
            .ok_or(DecodeError::Missing("the command"))?;
        Ok(match verb {
            Verb::InitCluster(init) => Command::InitCluster(InitCluster {
                settings: init
                    .settings
                    .ok_or(DecodeError::Missing("the settings"))?
                    .try_into()?,
                placement: all(init.placement)?,
                rules: all(init.rules)?,
            }),
            Verb::RegisterNode(register) => Command::RegisterNode(register.try_into()?),
            Verb::CreateGroups(create) => Command::CreateGroups(all(create.groups)?),
            Verb::ScaleUp(create) => Command::ScaleGroups(ScaleGroups::Add(all(create.groups)?)),
            Verb::ScaleDown(id) => Command::ScaleGroups(ScaleGroups::Remove(GroupId(id))),
            Verb::ActivateGroup(id) => Command::ActivateGroup(GroupId(id)),
            Verb::SetRules(set) => Command::SetRules(SetRules {
                expected_version: set.expected_version,
                entries: all(set.entries)?,
            }),
            Verb::RaiseCeiling(to) => Command::RaiseCeiling(Revision(to)),
            Verb::RaiseEarlyLevel(to) => Command::RaiseLevel(to),
            Verb::RaiseLevel(to) => Command::RaiseLevel(known_level(to)?),
            Verb::ChangeReplicas(change) => Command::ChangeReplicas(ChangeReplicas {
                group: GroupId(change.group),
                to: named(change.to),
                from: named(change.from),
            }),
            Verb::UndoReplicas(id) => Command::UndoReplicas(id.into()),
            Verb::EndReplicas(id) => Command::EndReplicas(id.into()),
            Verb::Rebuild(rebuild) => Command::Rebuild(rebuild.into()),
            Verb::EndRebuild(id) => Command::EndRebuild(id.into()),
            Verb::BeginMove(begin) => Command::BeginMove(begin.try_into()?),
            Verb::Plan(Moves { epoch, moves }) => Command::Plan(Plan {
                epoch: Epoch(epoch),
                moves: wire::decode_planned(moves)?,
            }),
            Verb::ChangeAccounts(ChangeEnvelope { change }) => {
                Command::ChangeAccounts(change.ok_or(DecodeError::Missing("the accounts change"))?)
            }
            Verb::StepMove(encoded) => decode_move_step(&encoded)?,
            Verb::StepRules(encoded) => decode_rules_step(encoded),
            Verb::EmptyGroup(Empty { group, is_emptied }) => {
                Command::EmptyGroup(GroupId(group), is_emptied)
            }
            Verb::MarkTimes(args) => Command::MarkTimes(args.marks),
            Verb::Plans(args) => Command::Plans(plans::decode_command(args)?),
            Verb::Recover(recovery) => Command::Recover(recovery),
            Verb::Split(split) => Command::Split(split.try_into()?),
            Verb::Pause(is_paused) => Command::Pause(is_paused),
            Verb::RetireGroup(Retire { group, epoch }) => Command::RetireGroup(RetireGroup {
                group: GroupId(group),
                epoch: Epoch(epoch),
            }),
            Verb::ChangeNode(leave) => decode_leave(&leave)?,
            Verb::SetReplication(factor) => Command::SetReplication(factor),
            Verb::ReserveStop(stop) => Command::ReserveStop(NodeId(stop.node), stop.seconds),
            Verb::ReleaseStop(number) => Command::ReleaseStop(number),
            Verb::Follow(envelope) => Command::Follow(envelope),
            Verb::Holds(HoldRequest { command }) => {
                Command::Holds(command.ok_or(DecodeError::Missing("the hold command"))?)
            }
        })
    }
}

fn create(records: &[GroupRecord]) -> Create {
    let groups = records.iter().map(Into::into).collect();
    Create { groups }
}

fn leave(node: NodeId, change: NodeChange) -> Leave {
    let (change, heir) = match change {
        NodeChange::Drain => (1, 0),
        NodeChange::Add => (2, 0),
        NodeChange::Remove => (3, 0),
        NodeChange::Replace(heir) => (4, heir.0),
        NodeChange::DrainAndRemove => (5, 0),
        NodeChange::FinishRemoval => (6, 0),
        NodeChange::Reinstate => (65, 0),
    };
    Leave {
        node: node.0,
        change,
        heir,
    }
}

fn decode_leave(leave: &Leave) -> Result<Command, DecodeError> {
    let change = match leave.change {
        1 => NodeChange::Drain,
        2 => NodeChange::Add,
        3 => NodeChange::Remove,
        4 => NodeChange::Replace(NodeId(leave.heir)),
        5 => NodeChange::DrainAndRemove,
        6 => NodeChange::FinishRemoval,
        65 => NodeChange::Reinstate,
        _ => return Err(DecodeError::Missing("the node change")),
    };
    Ok(Command::ChangeNode(NodeId(leave.node), change))
}

fn step_of_move(number: u64, step: MoveStep) -> MoveStepArgs {
    let step = match step {
        MoveStep::Flip => 1,
        MoveStep::Abort => 2,
        MoveStep::End => 3,
        MoveStep::Again => 4,
    };
    MoveStepArgs { number, step }
}

fn decode_move_step(encoded: &MoveStepArgs) -> Result<Command, DecodeError> {
    let step = match encoded.step {
        1 => MoveStep::Flip,
        2 => MoveStep::Abort,
        3 => MoveStep::End,
        4 => MoveStep::Again,
        _ => return Err(DecodeError::Missing("the move step")),
    };
    Ok(Command::StepMove(encoded.number, step))
}

fn decode_rules_step(encoded: StepOfRules) -> Command {
    let step = match (encoded.group, encoded.found.is_empty()) {
        (0, true) => RulesStep::GiveUp,
        (0, false) => RulesStep::Found(encoded.found),
        (group, _) => RulesStep::Done {
            is_closed: encoded.is_closed,
            group: GroupId(group),
            highest: Revision(encoded.highest),
        },
    };
    Command::StepRules(encoded.version, step)
}

fn step_of_rules(version: u64, step: &RulesStep) -> StepOfRules {
    let encoded = StepOfRules {
        version,
        ..StepOfRules::default()
    };
    match step {
        RulesStep::Done {
            is_closed,
            group,
            highest,
        } => StepOfRules {
            is_closed: *is_closed,
            group: group.0,
            highest: highest.0,
            ..encoded
        },
        RulesStep::Found(key) => StepOfRules {
            found: key.clone(),
            ..encoded
        },
        RulesStep::GiveUp => encoded,
    }
}

fn known_level(level: u32) -> Result<u32, DecodeError> {
    let is_known = level <= FormatLevel::LATEST.number();
    is_known
        .then_some(level)
        .ok_or(DecodeError::Missing("the format level"))
}

fn named(node: u32) -> Option<NodeId> {
    Some(NodeId(node)).filter(|node| node.0 != 0)
}

impl From<&ChangeId> for ChangeIdArgs {
    fn from(id: &ChangeId) -> ChangeIdArgs {
        ChangeIdArgs {
            group: id.group.0,
            number: id.number,
        }
    }
}

impl From<ChangeIdArgs> for ChangeId {
    fn from(id: ChangeIdArgs) -> ChangeId {
        ChangeId {
            group: GroupId(id.group),
            number: id.number,
        }
    }
}

impl From<&RegisterNode> for Register {
    fn from(register: &RegisterNode) -> Register {
        let node = wire::Node {
            id: register.id.0,
            peer_address: register.peer_address.clone(),
            client_address: register.client_address.clone(),
            zone: register.zone.clone(),
            roles: wire::role_bits(register.roles),
        };
        Register {
            node: Some(node),
            storage: register.storage.0.to_vec(),
            level: match register.level {
                INITIAL_LEVEL => 0,
                level => level,
            },
        }
    }
}

impl TryFrom<Register> for RegisterNode {
    type Error = DecodeError;

    fn try_from(register: Register) -> Result<RegisterNode, DecodeError> {
        let node: Node = register
            .node
            .ok_or(DecodeError::Missing("the node"))?
            .into();
        Ok(RegisterNode {
            id: NodeId(node.id.0),
            storage: storage(&register.storage)?,
            peer_address: node.peer_address,
            client_address: node.client_address,
            zone: node.zone,
            roles: node.roles,
            level: register.level.max(INITIAL_LEVEL),
        })
    }
}

impl From<&GroupRecord> for NewGroup {
    fn from(record: &GroupRecord) -> NewGroup {
        NewGroup {
            id: record.id.0,
            replicas: record.replicas.iter().map(Into::into).collect(),
            vnodes: record.vnodes.to_packed(),
        }
    }
}

impl TryFrom<NewGroup> for GroupRecord {
    type Error = DecodeError;

    fn try_from(group: NewGroup) -> Result<GroupRecord, DecodeError> {
        Ok(GroupRecord {
            id: GroupId(group.id),
            replicas: all(group.replicas)?,
            vnodes: VnodeSet::from_packed(&group.vnodes)?,
        })
    }
}
