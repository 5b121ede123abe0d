//! The delays and cool-downs of the policies, and the timeouts of pending changes. The caller passes the time.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::placement::plan_status::PlanOrigin;
use caucus_ring::{GroupId, NodeId, RulesChange, VnodeMove};

use super::{Action, Decision, Health, Policy, Proposal, WaitReason};
use crate::catalog::{Catalog, Command, PlanCommand, RulesStep};

/// The timeout of each scan of a routing rule change. The second scan freezes vnodes.
const RULES_TIMEOUT: Duration = Duration::from_secs(3);
/// During the outage of a group, a move is overdue after this time, plus the time to copy its data at the following rate.
const MOVE_OVERDUE_AFTER: Duration = Duration::from_secs(60);
const SLOW_MOVE_BYTES_PER_S: u64 = 1 << 20;
/// The time for which automatic rebalancing respects an operator's moves. A new leader starts it again.
const MANUAL_PLACEMENT_TIME: Duration = Duration::from_secs(3600);
/// The time for which the running nodes of a zone do not take over the share of those that are down.
const ZONE_RETURN_TIME: Duration = Duration::from_secs(600);
/// The time after a leadership transfer within which the new leader reports it.
const TRANSFER_REPORT_TIME: Duration = Duration::from_secs(2);

/// The subject of a timer. A timer runs while its subject keeps the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timed {
    Proposal(Policy),
    /// The move out of a group, while any group lacks a quorum. Its key is the destination, because a restart changes its number.
    Move(GroupId),
    RuleChange,
    Stop,
    ManualPlacement,
    /// The zone with this first node, while it is partly down.
    Zone(NodeId),
}

/// The times that admission depends on. They live in the placement leader's memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timers {
    pub(crate) now: Duration,
    /// The key and the start of each running timer.
    running: BTreeMap<Timed, (u64, Duration)>,
    /// The start of each cool-down.
    acted_at: BTreeMap<Policy, Duration>,
    /// The last leadership transfer from or to each node, with its time.
    transfers: BTreeMap<NodeId, (Action, Duration)>,
    are_ignored: bool,
}

/// Returns the ID of the last manual plan or move, once none is running.
fn finished_manual_plan(catalog: &Catalog) -> Option<u64> {
    let mut running = catalog.plans().filter(|it| it.is_running());
    let mut changing = catalog.pending().replicas.into_keys();
    let is_over = running.all(|it| it.origin == PlanOrigin::Automatic)
        && !changing.any(|group| catalog.has_manual_replicas(group));
    is_over.then_some(catalog.manual_placement()?.plan)
}

impl Timers {
    /// Returns timers that hold nothing back.
    pub(crate) fn ignored() -> Timers {
        Timers {
            are_ignored: true,
            ..Timers::default()
        }
    }

    /// Records a round of the scheduler. A policy that has proposed nothing starts its delay again.
    pub(crate) fn record(&mut self, catalog: &Catalog, health: &Health, decisions: &[Decision]) {
        let pending = catalog.pending();
        let proposals = decisions.iter().map(|decision| &decision.proposal);
        let proposals = proposals.map(|it| (Timed::Proposal(it.policy), it.delay_key));
        let has_outage = !health.without_quorum.is_empty();
        let moves = pending.moves.values().filter(|_| has_outage);
        let moves = moves.map(|it| (Timed::Move(it.from), Some(u64::from(it.to.0))));
        // A rule change makes no progress until vnode moves have finished, so that time does not count.
        let rules = (pending.rules.change.as_ref()).filter(|_| pending.moves.is_empty());
        let zones = health.partly_down_zones(catalog).into_iter();
        let zones = zones.map(|first| (Timed::Zone(first), Some(0)));
        let keys = proposals.chain(moves).chain(zones).chain([
            (Timed::RuleChange, rules.map(scan_number)),
            (Timed::ManualPlacement, finished_manual_plan(catalog)),
            (Timed::Stop, pending.stop.as_ref().map(|it| it.number)),
        ]);
        let running = keys.filter_map(|(timed, key)| Some((timed, (key?, self.since(timed, key)))));
        self.running = running.collect();
        // Every move changes the load, whichever policy has started it.
        if health.running_moves(&pending) > 0 || health.has_startable_plan(&pending) {
            self.start_cooldown(Policy::Balance);
        }
    }

    /// Returns the command that ends a routing rule change, a manual placement or a reservation to stop a node whose time is up.
    pub(crate) fn expired(&self, catalog: &Catalog) -> Option<Command> {
        let pending = catalog.pending();
        let has_run = |timed, key, time| self.now >= self.since(timed, Some(key)) + time;
        if let Some(change) = &pending.rules.change
            && pending.moves.is_empty()
            && has_run(Timed::RuleChange, scan_number(change), RULES_TIMEOUT)
        {
            return Some(Command::StepRules(
                change.rules.version(),
                RulesStep::GiveUp,
            ));
        }
        if let Some(plan) = finished_manual_plan(catalog)
            && has_run(Timed::ManualPlacement, plan, MANUAL_PLACEMENT_TIME)
        {
            return Some(Command::Plans(PlanCommand::Release(plan)));
        }
        let stop = pending.stop?;
        let time = Duration::from_secs(stop.seconds.into());
        has_run(Timed::Stop, stop.number, time).then_some(Command::ReleaseStop(stop.number))
    }

    /// Whether a move of this size has lasted too long during the outage of a group.
    pub(super) fn is_overdue(&self, known: &VnodeMove, bytes: u64) -> bool {
        let since = self.since(Timed::Move(known.from), Some(u64::from(known.to.0)));
        self.now >= since + MOVE_OVERDUE_AFTER + Duration::from_secs(bytes / SLOW_MOVE_BYTES_PER_S)
    }

    /// Whether the zone with this first node still has time to return in full.
    pub(super) fn awaits_zone(&self, first: NodeId) -> bool {
        !self.are_ignored && self.now < self.since(Timed::Zone(first), Some(0)) + ZONE_RETURN_TIME
    }

    /// Records that a node has received the order to transfer a leadership.
    pub(crate) fn record_transfer(&mut self, group: GroupId, from: NodeId, to: NodeId) {
        let (now, cooldown) = (self.now, Policy::Leaders.rules().cooldown);
        self.transfers.retain(|_, (_, at)| now < *at + cooldown);
        let transfer = (Action::Transfer { group, from, to }, now);
        self.transfers
            .extend([(from, transfer.clone()), (to, transfer)]);
    }

    pub(crate) fn start_cooldown(&mut self, policy: Policy) {
        self.acted_at.insert(policy, self.now);
    }

    pub(super) fn wait_reason(&self, proposal: &Proposal) -> Option<WaitReason> {
        let rules = proposal.policy.rules();
        let is_recent = |at: Duration, period| !self.are_ignored && self.now < at + period;
        let since = self.since(Timed::Proposal(proposal.policy), proposal.delay_key);
        if is_recent(since, rules.delay) {
            return Some(WaitReason::Delay(rules.delay));
        }
        let mut acted_at = self.acted_at.get(&proposal.policy);
        if let (Policy::Leaders, Action::Transfer { from, to, .. }) =
            (proposal.policy, &proposal.action)
        {
            let last = |node: &NodeId| self.transfers.get(node);
            let is_busy =
                |node: &&NodeId| last(node).is_some_and(|it| is_recent(it.1, TRANSFER_REPORT_TIME));
            if let Some(node) = [from, to].into_iter().find(is_busy) {
                return Some(WaitReason::RecentTransfer(*node));
            }
            // A transfer that is still wanted has failed, and each attempt pauses the group's writes.
            acted_at = last(from)
                .filter(|it| it.0 == proposal.action)
                .map(|it| &it.1);
        }
        is_recent(*acted_at?, rules.cooldown).then_some(WaitReason::Cooldown(rules.cooldown))
    }

    fn since(&self, timed: Timed, key: Option<u64>) -> Duration {
        let known = self.running.get(&timed).filter(|it| Some(it.0) == key);
        known.map_or(self.now, |(_, since)| *since)
    }
}

/// Identifies the current scan among those of all rule changes.
fn scan_number(change: &RulesChange) -> u64 {
    (change.rules.version() << 1) | u64::from(change.is_closing)
}
