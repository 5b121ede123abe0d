//! The encoding of plans, which the catalog shares with the placement RPCs.

use caucus_api::placement::{self, MoveReplica, PlanStatus, PlannedGroup};
use caucus_ring::{Epoch, GroupId, NodeId, PlannedMove, Vnode, VnodeSet, wire};
use prost::{Message, Oneof};

use super::super::plan_history::{ManualPlacement, PlanHistory, PlanRecord};
use super::super::{ChangeReplicas, PlanCommand, PlanSteps};
use super::DecodeError;

#[derive(Clone, PartialEq, Message)]
pub(super) struct PlanCommandArgs {
    #[prost(oneof = "PlanVerb", tags = "1, 2, 3, 4, 5, 6")]
    verb: Option<PlanVerb>,
}

#[derive(Clone, PartialEq, Oneof)]
enum PlanVerb {
    #[prost(message, tag = "1")]
    Apply(placement::Plan),
    #[prost(message, tag = "2")]
    MoveVnodes(wire::Move),
    #[prost(message, tag = "3")]
    Abort(placement::Abort),
    #[prost(uint64, tag = "4")]
    Release(u64),
    #[prost(uint64, tag = "5")]
    Abandon(u64),
    #[prost(message, tag = "6")]
    MoveReplica(MoveReplica),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredPlans {
    #[prost(message, repeated, tag = "1")]
    records: Vec<PlanStatus>,
    #[prost(message, optional, tag = "2")]
    manual: Option<StoredManualPlacement>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredManualPlacement {
    #[prost(uint64, tag = "1")]
    plan: u64,
    /// A packed set.
    #[prost(bytes = "vec", tag = "2")]
    vnodes: Vec<u8>,
    #[prost(uint32, repeated, packed = "true", tag = "3")]
    sources: Vec<u32>,
    #[prost(uint32, repeated, packed = "true", tag = "4")]
    memberships: Vec<u32>,
}

pub(super) fn encode_command(command: &PlanCommand) -> PlanCommandArgs {
    let verb = match command {
        PlanCommand::Apply(epoch, steps) => PlanVerb::Apply(steps.to_message(*epoch)),
        PlanCommand::MoveVnodes(step) => PlanVerb::MoveVnodes(step.into()),
        PlanCommand::MoveReplica(step) => PlanVerb::MoveReplica(encode_change(*step)),
        PlanCommand::Abort => PlanVerb::Abort(placement::Abort {}),
        PlanCommand::Release(id) => PlanVerb::Release(*id),
        PlanCommand::Abandon(id) => PlanVerb::Abandon(*id),
    };
    PlanCommandArgs { verb: Some(verb) }
}

pub(super) fn decode_command(args: PlanCommandArgs) -> Result<PlanCommand, DecodeError> {
    let verb = args.verb.ok_or(DecodeError::Missing("the plan command"))?;
    Ok(match verb {
        PlanVerb::Apply(plan) => PlanCommand::Apply(Epoch(plan.epoch), decode_steps(&plan)?),
        PlanVerb::MoveVnodes(step) => PlanCommand::MoveVnodes(step.try_into()?),
        PlanVerb::MoveReplica(step) => PlanCommand::MoveReplica(decode_change(step)),
        PlanVerb::Abort(_) => PlanCommand::Abort,
        PlanVerb::Release(id) => PlanCommand::Release(id),
        PlanVerb::Abandon(id) => PlanCommand::Abandon(id),
    })
}

pub(super) fn encode(plans: &PlanHistory) -> Option<StoredPlans> {
    let records = plans.records.iter().map(|record| PlanStatus {
        remaining: Some(record.remaining.to_message(Epoch(0))),
        ..record.status()
    });
    let manual = plans.manual.as_ref().map(|it| StoredManualPlacement {
        plan: it.plan,
        vnodes: it.vnodes.to_packed(),
        sources: it.sources.iter().map(|group| group.0).collect(),
        memberships: it.memberships.iter().map(|group| group.0).collect(),
    });
    let records = records.collect();
    (*plans != PlanHistory::default()).then_some(StoredPlans { records, manual })
}

pub(super) fn decode(stored: StoredPlans) -> Result<PlanHistory, DecodeError> {
    let mut plans = PlanHistory::default();
    for status in stored.records {
        plans.records.push(PlanRecord {
            id: status.id,
            origin: status.origin(),
            state: status.state(),
            changes: status.changes,
            changes_left: status.changes_left,
            ignores_pause: status.ignores_pause,
            remaining: decode_steps(&status.remaining.unwrap_or_default())?,
        });
    }
    if let Some(manual) = stored.manual {
        plans.manual = Some(ManualPlacement {
            plan: manual.plan,
            vnodes: VnodeSet::from_packed(&manual.vnodes)?,
            sources: manual.sources.into_iter().map(GroupId).collect(),
            memberships: manual.memberships.into_iter().map(GroupId).collect(),
        });
    }
    Ok(plans)
}

fn encode_change(step: ChangeReplicas) -> MoveReplica {
    MoveReplica {
        group: step.group.0,
        from: step.from.map_or(0, |node| node.0),
        to: step.to.map_or(0, |node| node.0),
    }
}

fn decode_change(step: MoveReplica) -> ChangeReplicas {
    let named = |node: u32| (node != 0).then_some(NodeId(node));
    ChangeReplicas {
        group: GroupId(step.group),
        to: named(step.to),
        from: named(step.from),
    }
}

fn decode_steps(plan: &placement::Plan) -> Result<PlanSteps, DecodeError> {
    PlanSteps::from_message(plan).map_err(|_| DecodeError::Missing("a planned vnode"))
}

impl PlanRecord {
    /// Returns the record without its steps.
    pub(crate) fn status(&self) -> PlanStatus {
        PlanStatus {
            id: self.id,
            origin: self.origin.into(),
            state: self.state.into(),
            changes: self.changes,
            changes_left: self.changes_left,
            remaining: None,
            ignores_pause: self.ignores_pause,
        }
    }
}

impl PlanSteps {
    pub(crate) fn to_message(&self, epoch: Epoch) -> placement::Plan {
        let moves = self.moves.iter().map(|step| placement::PlannedMove {
            from: step.from.0,
            to: step.to.0,
            vnodes: step.vnodes.iter().map(|it| u32::from(it.0)).collect(),
        });
        let replicas = self.replicas.iter().copied().map(encode_change);
        let new_groups = self.new_groups.iter().map(|(id, nodes)| PlannedGroup {
            group: id.0,
            nodes: nodes.iter().map(|node| node.0).collect(),
        });
        placement::Plan {
            epoch: epoch.0,
            moves: moves.collect(),
            replicas: replicas.collect(),
            new_groups: new_groups.collect(),
            removed_groups: self.removed_groups.iter().map(|id| id.0).collect(),
            has_range_moves: self.has_range_moves,
        }
    }

    /// The error is a number that is too large for a vnode.
    pub(crate) fn from_message(plan: &placement::Plan) -> Result<PlanSteps, u32> {
        let vnode = |number: &u32| u16::try_from(*number).map(Vnode).map_err(|_| *number);
        let mut moves = Vec::new();
        for step in &plan.moves {
            let vnodes: Result<VnodeSet, u32> = step.vnodes.iter().map(vnode).collect();
            moves.push(PlannedMove {
                from: GroupId(step.from),
                to: GroupId(step.to),
                vnodes: vnodes?,
            });
        }
        let replicas = plan.replicas.iter().copied().map(decode_change);
        let new_groups = plan.new_groups.iter().map(|it| {
            let nodes = Vec::from_iter(it.nodes.iter().copied().map(NodeId));
            (GroupId(it.group), nodes)
        });
        Ok(PlanSteps {
            new_groups: new_groups.collect(),
            replicas: replicas.collect(),
            moves,
            has_range_moves: plan.has_range_moves,
            removed_groups: plan.removed_groups.iter().copied().map(GroupId).collect(),
        })
    }
}
