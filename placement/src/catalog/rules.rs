//! Routing rules.
//!
//! A key is where the rules put it, so rules can change only where there is no key whose place would change: not one is read or
//! written by both tables.
//!
//! ```text
//!   set ──▶ each group that may have such a key looks ──▶ they stand still there, and it looks again ──▶ in force
//!                          └──▶ there is one, or a group doesn't answer: all as before ◀──┘
//! ```
//!
//! Nothing stands still before all have answered once. Either way a new version is in force at the end, and by it the groups know that they can go on.

use caucus_ring::{FormatLevel, GroupId, Revision, Ring, Rules, RulesChange};

use super::change::{Change, Verdict};
use super::command::RulesStep;
use super::state::Cluster;
use super::{Answer, Refusal, SetRules, level};

pub(super) fn set(cluster: &mut Cluster, set: SetRules) -> Verdict {
    let current = cluster.rules.version();
    let version = current + 1;
    let rules = Rules::new(version, set.entries)?;
    if let Some(change) = &cluster.under_way.rules.change {
        return match change.rules == rules {
            true => Ok((Answer::RulesSet { version }, Change::Nothing)),
            false => Err(Refusal::OtherRules),
        };
    }
    if rules.entries() == cluster.rules.entries() {
        return Ok((Answer::RulesSet { version: current }, Change::Nothing));
    }
    if set.expected_version != current {
        return Err(Refusal::RulesVersion {
            current,
            expected: set.expected_version,
        });
    }
    if cluster.groups.is_empty() {
        cluster.rules = rules;
        return Ok((Answer::RulesSet { version }, Change::Map));
    }
    level::needs(cluster, FormatLevel::Moves)?;
    let ring = Ring::shared(cluster.settings.vnodes)?;
    let change = RulesChange {
        vnodes: cluster.rules.affected(&rules, &ring),
        rules,
        is_closing: false,
        done: Default::default(),
        since: Revision(0),
    };
    let next = &mut cluster.under_way.rules;
    (next.change, next.refused) = (Some(change), None);
    Ok((Answer::RulesSet { version }, Change::Map))
}

/// Whoever tells it of a version that isn't being prepared is late: it hears of that by the map.
pub(super) fn step(cluster: &mut Cluster, version: u64, step: RulesStep) -> Verdict {
    let next = &mut cluster.under_way.rules;
    let Some(change) = &mut next.change else {
        return Ok((Answer::Done, Change::Nothing));
    };
    if change.rules.version() != version {
        return Ok((Answer::Done, Change::Nothing));
    }
    let refused = match step {
        RulesStep::Done {
            is_closed,
            group,
            highest,
        } => {
            if is_closed != change.is_closing {
                return Ok((Answer::Done, Change::Nothing));
            }
            // Vnodes that move would have to be looked at twice.
            if let Some(number) = cluster.under_way.moves.keys().next() {
                return Err(Refusal::Moving(*number));
            }
            change.since = change.since.max(highest);
            if !change.done.insert(group) {
                return Ok((Answer::Done, Change::Nothing));
            }
            let owner = |vnode: caucus_ring::Vnode| cluster.owners.get(usize::from(vnode.0));
            let has_done = |group: &GroupId| change.done.contains(group);
            if !change.vnodes.iter().filter_map(owner).all(has_done) {
                return Ok((Answer::Done, Change::Hidden));
            }
            if !is_closed {
                change.is_closing = true;
                change.done.clear();
                return Ok((Answer::Done, Change::Map));
            }
            None
        }
        RulesStep::Found(key) => Some(key),
        RulesStep::GiveUp => Some(Vec::new()),
    };
    let Some(change) = next.change.take() else {
        return Ok((Answer::Done, Change::Nothing));
    };
    if refused.is_none() {
        next.since = change.since;
        cluster.rules = change.rules;
    } else {
        cluster.rules = Rules::new(version, cluster.rules.entries().to_vec())?;
    }
    next.refused = refused;
    Ok((Answer::Done, Change::Map))
}
