//! Routing rule changes.
//!
//! The rules determine where each key is stored, so they can change only if no existing key would be relocated. No key
//! is ever read or written under both tables.
//!
//! ```text
//!   set ──▶ affected groups scan for keys ──▶ they freeze the vnodes and scan again ──▶ in force
//!                          └──▶ a key is found, or a group times out: old rules stay ◀──┘
//! ```
//!
//! No vnode is frozen until all affected groups have completed the first scan. Both outcomes put a new version in
//! force, which signals the groups to unfreeze.

use caucus_ring::{GroupId, Revision, Ring, Rules, RulesChange, Splits, Vnode};

use super::change::{Change, HandlerResult};
use super::command::RulesStep;
use super::state::CatalogCluster;
use super::{CommandOutput, Refusal, SetRules};

pub(super) fn set(cluster: &mut CatalogCluster, set: SetRules) -> HandlerResult {
    let current = cluster.rules.version();
    let version = current + 1;
    let rules = Rules::new(version, set.entries)?;
    if let Some(change) = &cluster.pending.rules.change {
        return match change.rules == rules {
            true => Ok((CommandOutput::RulesSet { version }, Change::Nothing)),
            false => Err(Refusal::OtherRules),
        };
    }
    if rules.entries() == cluster.rules.entries() {
        return Ok((
            CommandOutput::RulesSet { version: current },
            Change::Nothing,
        ));
    }
    if set.expected_version != current {
        return Err(Refusal::RulesVersion {
            current,
            expected: set.expected_version,
        });
    }
    if cluster.groups.is_empty() {
        cluster.rules = rules;
        return Ok((CommandOutput::RulesSet { version }, Change::Map));
    }
    cluster.replay_rules().admit_rule_change()?;
    let ring = Ring::shared(cluster.settings.vnodes)?;
    let change = RulesChange {
        vnodes: cluster.rules.affected(&rules, &ring),
        rules,
        is_closing: false,
        done: Default::default(),
        since: Revision(0),
    };
    let next = &mut cluster.pending.rules;
    (next.change, next.refused) = (Some(change), None);
    Ok((CommandOutput::RulesSet { version }, Change::Map))
}

/// Whether every owner of affected keys has completed the current scan.
fn have_all_reported(change: &RulesChange, owners: &[GroupId], splits: &Splits) -> bool {
    let is_done = |group: &GroupId| change.done.contains(group);
    let may_be_done = |vnode: Vnode| {
        splits.is_split(vnode) || owners.get(usize::from(vnode.0)).is_none_or(is_done)
    };
    // Most reports end here, so their cost does not include a partition of the ring.
    if !change.vnodes.iter().all(may_be_done) {
        return false;
    }
    let shares = splits.partition(owners, &change.vnodes.clone().into());
    shares.keys().all(is_done)
}

/// Advances a rule change. A step for a version that is not pending is stale and ignored; its sender learns the outcome
/// from the map.
pub(super) fn step(cluster: &mut CatalogCluster, version: u64, step: RulesStep) -> HandlerResult {
    let next = &mut cluster.pending.rules;
    let Some(change) = &mut next.change else {
        return Ok((CommandOutput::Done, Change::Nothing));
    };
    if change.rules.version() != version {
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    let refused = match step {
        RulesStep::Done {
            is_closed,
            group,
            highest,
        } => {
            if is_closed != change.is_closing {
                return Ok((CommandOutput::Done, Change::Nothing));
            }
            // Moving vnodes would have to be scanned twice.
            if let Some(number) = cluster.pending.moves.keys().next() {
                return Err(Refusal::Moving(*number));
            }
            change.since = change.since.max(highest);
            if !change.done.insert(group) {
                return Ok((CommandOutput::Done, Change::Nothing));
            }
            if !have_all_reported(change, &cluster.owners, &cluster.splits) {
                return Ok((CommandOutput::Done, Change::Hidden));
            }
            if !is_closed {
                change.is_closing = true;
                change.done.clear();
                return Ok((CommandOutput::Done, Change::Map));
            }
            None
        }
        RulesStep::Found(key) => Some(key),
        RulesStep::GiveUp => Some(Vec::new()),
    };
    if refused.is_none() {
        next.since = change.since;
        cluster.rules = change.rules.clone();
    } else {
        cluster.rules = Rules::new(version, cluster.rules.entries().to_vec())?;
    }
    (next.change, next.refused) = (None, refused);
    Ok((CommandOutput::Done, Change::Map))
}
