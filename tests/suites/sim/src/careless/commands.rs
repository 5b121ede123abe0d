//! Every operator command, with random arguments.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use caucus_accounts::ChangeEnvelope;
use caucus_api::holds::{HoldCommand, NewHold};
use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::set_split::Action;
use caucus_api::placement::{
    Abort, EmptyGroup, Explain, Forecast, LeavingNode, ListPlans, MoveReplica, MoveVnodes,
    OperationResult, Plan, PlannedMove, RebuildReplica, ReserveStop, SetRoute, SetSplit,
    TransferPlacement, Upgrade,
};
use caucus_api::shard::TransferLead;
use caucus_api::shard::lead_transfer::Refusal;
use caucus_api::{ReplyBody, RequestBody};
use caucus_ring::{ClusterMap, Group, GroupId};
use caucus_router::Router;
use prost::Message as _;

use self::SimCommand::Operate;
use super::machines::{FACTOR_MAX, all_groups, pick};
use crate::scene::deadline;

/// The number of directories that the client writes to.
pub(super) const DIRECTORIES: u32 = 4;
/// The shortest reservation of a stop, in seconds. Only such a reservation expires within a run.
pub(super) const SHORT_RESERVATION: u32 = 5;

#[derive(Clone, Debug)]
pub(super) enum SimCommand {
    Operate(Operation),
    TransferLeader {
        group: u32,
        to: u32,
    },
    Verify(GroupId),
    DiscardSetAside(u32),
    Hold(HoldCommand),
    Compact {
        is_physical: bool,
    },
    /// Recovers all groups without a quorum, if exactly these nodes do not respond.
    Recover(BTreeSet<u32>),
}

/// The names of a command in the `Operate` message and in the HTTP API, its weight, and its generator.
pub(super) type CommandRow = (&'static str, usize, fn(&mut CommandDraw) -> SimCommand);

pub(super) const COMMANDS: &[CommandRow] = &[
    ("drain_node node", 6, |it| it.change_node(Change::Drain)),
    ("add_node", 2, |it| it.change_node(Change::Add)),
    ("replace_node", 2, |it| it.change_node(Change::Replace)),
    ("remove_node", 2, |it| it.change_node(Change::Remove)),
    ("drain_and_remove", 2, |it| {
        it.change_node(Change::DrainAndRemove)
    }),
    ("set_replication", 4, |it| {
        Operate(Operation::SetReplication(
            it.random.u32(1..=FACTOR_MAX as u32),
        ))
    }),
    ("lower_replication", 1, |it| {
        let factor = it.map.pending().replication.unwrap_or(1);
        Operate(Operation::SetReplication(factor.max(2) - 1))
    }),
    ("move_replica", 5, |it| {
        Operate(Operation::MoveReplica(it.replica_move()))
    }),
    ("rebuild_replica", 2, CommandDraw::rebuild),
    ("add_groups", 2, |it| {
        Operate(Operation::AddGroups(it.random.u32(1..=2)))
    }),
    ("remove_group empty_group", 4, |it| {
        let (group, undo) = (it.data_group(), it.random.u8(..4) == 0);
        Operate(Operation::EmptyGroup(EmptyGroup { group, undo }))
    }),
    ("move_vnodes", 3, |it| {
        let PlannedMove { vnodes, to, .. } = it.vnode_move();
        Operate(Operation::MoveVnodes(MoveVnodes { vnodes, to }))
    }),
    ("change_split set_split", 4, CommandDraw::split),
    ("set_route remove_route", 2, CommandDraw::route),
    ("apply_plan plan", 4, |it| {
        Operate(Operation::Plan(it.plan()))
    }),
    ("check_plan", 1, |it| {
        Operate(Operation::CheckPlan(it.plan()))
    }),
    ("forecast", 2, |_| Operate(Operation::Forecast(Forecast {}))),
    ("explain", 1, |_| Operate(Operation::Explain(Explain {}))),
    ("list_plans", 1, |_| {
        Operate(Operation::ListPlans(ListPlans {}))
    }),
    ("pause", 1, |_| Operate(Operation::Pause(true))),
    ("resume", 2, |_| Operate(Operation::Pause(false))),
    ("abort", 1, |_| Operate(Operation::Abort(Abort {}))),
    ("upgrade", 1, |_| Operate(Operation::Upgrade(Upgrade {}))),
    ("transfer_leader transfer_lead", 3, CommandDraw::transfer),
    ("verify_group", 1, |it| SimCommand::Verify(it.group().id)),
    ("discard_set_aside", 1, |it| {
        SimCommand::DiscardSetAside(it.node())
    }),
    ("reserve_stop", 1, |it| {
        let (node, seconds) = (it.node(), pick(&mut it.random, &[SHORT_RESERVATION, 3600]));
        Operate(Operation::ReserveStop(ReserveStop { node, seconds }))
    }),
    ("release_stop", 1, |it| {
        Operate(Operation::ReleaseStop(
            it.map.pending().stop.map_or(1, |stop| stop.number),
        ))
    }),
    ("holds", 1, CommandDraw::hold),
    ("compact", 1, |it| SimCommand::Compact {
        is_physical: it.random.bool(),
    }),
    ("change_accounts", 1, |it| {
        let change = Some(caucus_accounts::Change::AddRole(format!(
            "role{}",
            it.random.u8(..)
        )));
        Operate(Operation::ChangeAccounts(
            ChangeEnvelope { change }.encode_to_vec().into(),
        ))
    }),
    // The other requests of a follower need a source, which the scenario of follower mode has.
    ("follow", 1, |_| Operate(Operation::Follow(Bytes::new()))),
    ("recover_groups", 1, |it| {
        SimCommand::Recover(it.down.clone())
    }),
];

/// The knowledge from which the operator draws arguments.
pub(super) struct CommandDraw {
    pub(super) random: fastrand::Rng,
    pub(super) map: Arc<ClusterMap>,
    pub(super) down: BTreeSet<u32>,
    /// The last forecast, which may be stale.
    pub(super) saved_plan: Plan,
}

impl CommandDraw {
    /// Prefers the nodes that are down or draining, because commands on them interact.
    fn node(&mut self) -> u32 {
        let shards = self.map.nodes().iter().filter(|it| it.roles.shard);
        let mut nodes = Vec::from_iter(shards.map(|it| it.id.0));
        nodes.extend(&self.down);
        nodes.extend(self.map.pending().draining.iter().map(|it| it.0));
        pick(&mut self.random, &nodes)
    }

    fn group(&mut self) -> Group {
        pick(
            &mut self.random,
            &Vec::from_iter(all_groups(&self.map).cloned()),
        )
    }

    fn data_group(&mut self) -> u32 {
        pick(&mut self.random, self.map.groups()).id.0
    }

    /// Returns a group and the node of one of its replicas.
    fn replica(&mut self) -> (u32, u32) {
        let group = self.group();
        (group.id.0, pick(&mut self.random, &group.replicas).node.0)
    }

    fn change_node(&mut self, change: Change) -> SimCommand {
        let (is_dead, heir) = match change {
            Change::Remove => (self.random.bool(), 0),
            Change::Replace => (false, self.node()),
            Change::None | Change::Drain | Change::Add | Change::DrainAndRemove => (false, 0),
        };
        Operate(Operation::Node(LeavingNode {
            node: self.node(),
            change: change.into(),
            is_dead,
            heir,
        }))
    }

    fn replica_move(&mut self) -> MoveReplica {
        let ((group, from), to) = (self.replica(), self.node());
        let (from, to) = pick(
            &mut self.random,
            &[(from, to), (from, to), (0, to), (from, 0)],
        );
        MoveReplica { group, from, to }
    }

    fn rebuild(&mut self) -> SimCommand {
        let (group, node) = self.replica();
        Operate(Operation::RebuildReplica(RebuildReplica {
            group,
            node,
            replica: 0,
        }))
    }

    fn vnode_move(&mut self) -> PlannedMove {
        let (from, to) = (pick(&mut self.random, self.map.owners()), self.data_group());
        let owned = (0u32..).zip(self.map.owners()).filter(|it| *it.1 == from);
        let mut vnodes = Vec::from_iter(owned.map(|it| it.0));
        self.random.shuffle(&mut vnodes);
        vnodes.truncate(pick(&mut self.random, &[1, 8, usize::MAX]));
        PlannedMove {
            from: from.0,
            to,
            vnodes,
        }
    }

    /// Returns the request for the current forecast, a saved plan or an edited one.
    fn plan(&mut self) -> Plan {
        let mut plan = Plan {
            epoch: self.map.epoch().0,
            ..Plan::default()
        };
        match self.random.u8(..5) {
            0 => return Plan::default(),
            1 => return self.saved_plan.clone(),
            2 => plan.moves.push(self.vnode_move()),
            3 => plan.removed_groups.push(self.data_group()),
            _ => plan.replicas.push(self.replica_move()),
        }
        if self.random.bool() {
            plan.replicas.push(self.replica_move());
        }
        plan
    }

    fn split(&mut self) -> SimCommand {
        let mut actions = Vec::from_iter((1i32..).take_while(|it| Action::try_from(*it).is_ok()));
        actions.extend([Action::Add as i32; 4]);
        let (directory, to) = (self.random.u32(..2), self.data_group());
        Operate(Operation::SetSplit(SetSplit {
            action: pick(&mut self.random, &actions),
            prefix: format!("/d/{directory}/").into(),
            points: vec![format!("/d/{directory}/{}", self.random.u8(..10)).into()],
            to: pick(&mut self.random, &[0, to]),
        }))
    }

    /// Half of the prefixes have keys.
    fn route(&mut self) -> SimCommand {
        let kind = self.random.u32(0..=4);
        Operate(Operation::SetRoute(SetRoute {
            prefix: format!("/d/{}/", self.random.u32(..2 * DIRECTORIES)).into(),
            kind,
            segments: if kind == 1 { 3 } else { 0 },
            version: None,
        }))
    }

    fn transfer(&mut self) -> SimCommand {
        let (group, node) = self.replica();
        let to = pick(&mut self.random, &[0, node, node]);
        match GroupId(group) == GroupId::PLACEMENT {
            true => Operate(Operation::TransferLead(TransferPlacement { to })),
            false => SimCommand::TransferLeader { group, to },
        }
    }

    fn hold(&mut self) -> SimCommand {
        let name = "hold".to_owned();
        SimCommand::Hold(match self.random.u8(..4) {
            0 => HoldCommand::Enable(self.random.bool()),
            1 => HoldCommand::Release(name),
            _ => HoldCommand::Take(NewHold {
                name,
                revision: 0,
                ttl_s: 3600,
            }),
        })
    }
}

pub(super) fn debug_text(cause: impl Debug) -> String {
    format!("{cause:?}")
}

impl SimCommand {
    /// Sends the command once. After an error, it may still take effect.
    pub(super) async fn send(self, router: Router) -> Result<OperationResult, String> {
        match self {
            Operate(operation) => {
                return router
                    .operate(operation, deadline())
                    .await
                    .map_err(debug_text);
            }
            SimCommand::TransferLeader { group, to } => {
                let request = RequestBody::TransferLead(TransferLead { to });
                let body = router
                    .call_group(group, &request, deadline())
                    .await
                    .map_err(debug_text)?
                    .body;
                if !matches!(&body, Some(ReplyBody::LeadTransfer(it)) if it.refusal() == Refusal::None)
                {
                    return Err(debug_text(body));
                }
            }
            SimCommand::DiscardSetAside(node) => router.discard_set_aside(node, deadline()).await?,
            SimCommand::Verify(group) => {
                router
                    .consistency(group, true, deadline())
                    .await
                    .map_err(debug_text)?;
            }
            SimCommand::Hold(mut command) => {
                if let HoldCommand::Take(hold) = &mut command {
                    hold.revision = router.granted(deadline()).await.map_err(debug_text)?.0;
                    router
                        .change_holds(HoldCommand::Enable(true), deadline())
                        .await
                        .map_err(debug_text)?;
                }
                router
                    .change_holds(command, deadline())
                    .await
                    .map_err(debug_text)?;
            }
            SimCommand::Compact { is_physical } => {
                let revision = router.granted(deadline()).await.map_err(debug_text)?;
                router
                    .raise_floor(revision, is_physical, deadline())
                    .await
                    .map_err(debug_text)?;
            }
            SimCommand::Recover(lost) => {
                router
                    .recover_groups(&BTreeSet::new(), &lost)
                    .await
                    .map_err(debug_text)?;
            }
        }
        Ok(OperationResult::default())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{read_dir, read_to_string};
    use std::path::Path;

    use super::COMMANDS;

    /// Adds the names of the HTTP operations below a path that change something.
    fn add_routes(path: &Path, names: &mut Vec<String>) {
        if path.is_dir() {
            for entry in read_dir(path).unwrap() {
                add_routes(&entry.unwrap().path(), names);
            }
            return;
        }
        let text = read_to_string(path).unwrap();
        for method in ["openapi::post(", "openapi::put(", "openapi::delete("] {
            let calls = text.split(method).skip(1);
            names.extend(
                calls
                    .filter_map(|it| it.split('"').nth(1))
                    .map(str::to_owned),
            );
        }
    }

    #[test]
    fn every_operator_command_has_a_generator() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let proto =
            read_to_string(root.join("shard/foundation/api/proto/placement.proto")).unwrap();
        let message = proto.split("\nmessage Operate ").nth(1).unwrap();
        let lines = message
            .lines()
            .take_while(|it| !it.is_empty())
            .map(str::trim);
        let fields = lines.filter(|it| it.ends_with(';') && !it.starts_with("//"));
        let mut names = Vec::from_iter(
            fields
                .filter_map(|it| it.split(' ').nth(1))
                .map(str::to_owned),
        );
        add_routes(&root.join("router/http/admin/src/operator"), &mut names);
        assert!(names.len() >= 45, "the search misses commands: {names:?}");
        names.retain(|name| {
            !COMMANDS
                .iter()
                .any(|row| row.0.split(' ').any(|it| it == name))
        });
        assert!(names.is_empty(), "add rows to `COMMANDS`: {names:?}");
    }
}
