//! Replicas of one group that hold different histories, as after a group recovery. Terms cannot decide between them.

use std::collections::BTreeMap;

use caucus_engine::Error;

use crate::replay::ReplayedGroup;
use crate::selection::SurvivingReplica;

impl SurvivingReplica {
    /// Whether this replica may have acknowledged writes that `chosen` lacks.
    pub(crate) fn conflicts_with(&self, chosen: &SurvivingReplica) -> bool {
        let committed = self.log.committed.min(self.log.unsealed.1);
        let last = |it: &SurvivingReplica| {
            // Each initial member may write its own entry 0.
            let index = committed.checked_sub(1).filter(|index| *index > 0)?;
            it.stored.encoded_entry(&*it.survivor.store, &it.log, index)
        };
        let is_abandoned = self.log.end > 0 && self.log.predates_recovery_of(&chosen.log);
        self.stored.is_set_aside
            || chosen.stored.is_set_aside
            || is_abandoned
            || committed > chosen.log.end
            || last(self)
                .zip(last(chosen))
                .is_some_and(|(ours, theirs)| ours != theirs)
    }
}

/// Returns the groups to read from the histories that a group recovery has `abandoned`. Those histories win only if they
/// have the latest write of all groups, so that the choice discards nothing that was written after the recovery.
pub(crate) fn better_histories(
    chosen: &BTreeMap<u32, ReplayedGroup>,
    abandoned: Vec<ReplayedGroup>,
) -> Result<Vec<ReplayedGroup>, Error> {
    let Some(latest) = abandoned.iter().map(|it| it.highest).max() else {
        return Ok(abandoned);
    };
    for group in chosen.values() {
        if has_changed_after(group, latest)? {
            return Ok(Vec::new());
        }
    }
    let mut better = Vec::new();
    for old in abandoned {
        if let Some(new) = chosen.get(&old.id())
            && !has_changed_after(new, old.highest.saturating_sub(1))?
        {
            better.push(old);
        }
    }
    Ok(better)
}

/// A compaction counts as a change, because it removes the evidence.
fn has_changed_after(group: &ReplayedGroup, revision: u64) -> Result<bool, Error> {
    let mut has_changed = group.compacted > revision;
    group.changes(revision, &mut |first, record| {
        has_changed |= record.changes.iter().any(|it| first + it.offset > revision);
    })?;
    Ok(has_changed)
}

/// Returns the warning for a group whose `replicas` have more than the `chosen` history.
pub(crate) fn warning(chosen: &SurvivingReplica, replicas: &[SurvivingReplica]) -> Option<String> {
    let identity = |it: &SurvivingReplica| (it.survivor.name.clone(), it.stored.state);
    let others = replicas
        .iter()
        .filter(|it| identity(it) != identity(chosen));
    let others =
        others.filter(|it| it.conflicts_with(chosen) || chosen.log.predates_recovery_of(&it.log));
    let names = Vec::from_iter(others.map(|it| it.survivor.name.as_str())).join(", ");
    let (group, name) = (chosen.stored.group, &chosen.survivor.name);
    if names.is_empty() {
        let text = || {
            format!(
                "group {group} is read from {name}, although the group has continued without that copy"
            )
        };
        return chosen.stored.is_set_aside.then(text);
    }
    Some(format!(
        "group {group} has conflicting histories: it is read from {name}, and may lack writes that are in {names}; to read \
         another history, pass only its directories, with --set-aside if it is set aside"
    ))
}
