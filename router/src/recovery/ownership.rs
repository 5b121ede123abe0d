//! Checks that the groups and the cluster map agree on the owner of each key. A survivor that missed a move of
//! vnodes or key ranges would serve keys that another group owns, or lack keys of any age.
//! The module also refuses the other disagreements that no reconciliation can repair.

use std::collections::BTreeSet;

use caucus_api::recovery::{DataSurvey, FollowerPosition};
use caucus_ring::{GroupId, Rules, VnodeRanges};

use super::RecoveryError;
use super::survey::ClusterSurvey;
use crate::relations::{Disagreement, SharedState, comparison};

fn malformed() -> RecoveryError {
    RecoveryError::Refused("a replica has sent a malformed list of its vnodes".to_owned())
}

fn unpacked(packed: &[u8]) -> Result<VnodeRanges, RecoveryError> {
    VnodeRanges::from_packed(packed).map_err(|_| malformed())
}

/// Returns the moves that the catalog must flip, or the first disagreement that the recovery of `recovered` would leave.
pub(super) fn check(
    survey: &ClusterSurvey,
    recovered: &BTreeSet<GroupId>,
) -> Result<Vec<u64>, RecoveryError> {
    let map = &survey.map;
    let may_lag = recovered.contains(&GroupId::PLACEMENT);
    let is_affected = |group: GroupId| may_lag || recovered.contains(&group);
    let mut flipped = Vec::new();
    for (number, known) in &map.pending().moves {
        let (Some(from), Some(to)) = (survey.data(known.from), survey.data(known.to)) else {
            continue;
        };
        if !is_affected(known.from) && !is_affected(known.to) {
            continue;
        }
        let (is_frozen, is_taken) = (from.frozen.contains_key(number), to.taken >= *number);
        let is_served = known.vnodes.is_subset(&unpacked(&from.owned)?);
        // The source may have learned of a flip that no map shows. A flip is safe while the source is frozen: it repeats
        // the copy if the target lacks a part.
        let flips = may_lag && !known.is_flipped && (is_frozen || is_taken);
        flipped.extend(flips.then_some(*number));
        let agrees = match known.is_flipped || flips {
            true => !is_served && (is_frozen || is_taken),
            // Frozen keys may also belong to an earlier number of a restarted move.
            false => !is_taken && known.vnodes.is_subset(&held(from)?),
        };
        if !agrees {
            return Err(disagreement(known.from));
        }
    }
    for group in map.groups().iter().filter(|group| is_affected(group.id)) {
        let Some(data) = survey.data(group.id) else {
            continue;
        };
        held(data)?;
        let can_adopt = |rules: &Rules| {
            !recovered.contains(&group.id) || comparison::can_adopt(map, group.id, data, rules)
        };
        let has_later_rules = may_lag && data.rules_version > map.rules().version();
        if has_later_rules
            || !can_adopt(map.rules())
            || !comparison::owns_its_share(map, group.id, data)
        {
            return Err(disagreement(group.id));
        }
        // A running catalog may have accepted the scan of the lost leader. A recovered one repeats all scans.
        let change = map.pending().rules.change.as_ref();
        if !may_lag && change.is_some_and(|it| it.is_closing && !can_adopt(&it.rules)) {
            let why = "a routing rule is changing; try again when the change has ended";
            return Err(RecoveryError::Unsettled(why.to_owned()));
        }
        if following(survey).is_some_and(|it| comparison::has_unusable_copy(data, it)) {
            let found = Disagreement::new(group.id, SharedState::FollowerCopy, false);
            return Err(RecoveryError::Refused(found.to_string()));
        }
    }
    Ok(flipped)
}

/// Returns the newest record of follower mode, which a recovered catalog adopts.
pub(super) fn following(survey: &ClusterSurvey) -> Option<FollowerPosition> {
    let records = survey.nodes.values().filter_map(|node| node.following);
    records.max_by_key(|it| it.serial)
}

fn held(data: &DataSurvey) -> Result<VnodeRanges, RecoveryError> {
    comparison::held(data).ok_or_else(malformed)
}

fn disagreement(group: GroupId) -> RecoveryError {
    RecoveryError::Refused(format!(
        "group {group} and the cluster map disagree on the owner of some keys, because the survivors missed a vnode \
         move, a directory split or a routing rule: start a lost node, or rebuild the cluster with `caucus recover`"
    ))
}
