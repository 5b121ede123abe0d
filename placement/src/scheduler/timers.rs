//! The delays and cool-downs of the policies. The caller passes the time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Decision, Hold, Policy, Proposal};
use crate::catalog::Catalog;

/// The times that admission depends on. They live in the placement leader's memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timers {
    pub(crate) now: Duration,
    /// The delay key of each policy's proposal, and the time since which the policy has proposed it.
    wanted: BTreeMap<Policy, (u64, Duration)>,
    /// The start of each cool-down.
    acted_at: BTreeMap<Policy, Duration>,
    are_ignored: bool,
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
    pub(crate) fn record(&mut self, catalog: &Catalog, decisions: &[Decision]) {
        let proposals = decisions.iter().map(|decision| &decision.proposal);
        let wanted = proposals.filter_map(|it| Some((it.policy, (it.delay_key?, self.since(it)))));
        self.wanted = wanted.collect();
        // Every move changes the load, whichever policy has started it.
        if !catalog.pending().moves.is_empty() || !catalog.pending().planned.is_empty() {
            self.start_cooldown(Policy::Balance);
        }
    }

    pub(crate) fn start_cooldown(&mut self, policy: Policy) {
        self.acted_at.insert(policy, self.now);
    }

    pub(super) fn hold(&self, proposal: &Proposal) -> Option<Hold> {
        let rules = proposal.policy.rules();
        let is_recent = |at: Duration, period| !self.are_ignored && self.now < at + period;
        if is_recent(self.since(proposal), rules.delay) {
            return Some(Hold::Delay(rules.delay));
        }
        let acted_at = self.acted_at.get(&proposal.policy)?;
        is_recent(*acted_at, rules.cooldown).then_some(Hold::Cooldown(rules.cooldown))
    }

    fn since(&self, proposal: &Proposal) -> Duration {
        let known = self.wanted.get(&proposal.policy);
        let known = known.filter(|(key, _)| Some(*key) == proposal.delay_key);
        known.map_or(self.now, |(_, since)| *since)
    }
}
