//! Checks that the groups and the cluster map agree on the owner of each key. A survivor that missed a move of
//! vnodes or key ranges would serve keys that another group owns, or lack keys of any age.

use std::collections::BTreeSet;

use caucus_api::recovery::DataSurvey;
use caucus_ring::{GroupId, VnodeRanges};

use super::RecoveryError;
use super::survey::ClusterSurvey;

fn unpacked(packed: &[u8]) -> Result<VnodeRanges, RecoveryError> {
    let malformed =
        |_| RecoveryError::Refused("a replica has sent a malformed list of its vnodes".to_owned());
    VnodeRanges::from_packed(packed).map_err(malformed)
}

/// Returns the moves that the catalog must flip, or the first disagreement that the recovery of `recovered` would leave.
pub(super) fn check(
    survey: &ClusterSurvey,
    recovered: &BTreeSet<GroupId>,
) -> Result<Vec<u64>, RecoveryError> {
    let map = &survey.map;
    let may_lag = recovered.contains(&GroupId::PLACEMENT);
    let is_affected = |group: GroupId| may_lag || recovered.contains(&group);
    let (mut flipped, mut moving) = (Vec::new(), VnodeRanges::new());
    for (number, known) in &map.pending().moves {
        moving.union_with(&known.vnodes);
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
        let assigned = map.owned_by(group.id).difference(&moving);
        let held = held(data)?.difference(&moving);
        let has_later_rules = may_lag && data.rules_version > map.rules().version();
        if has_later_rules || !assigned.is_subset(&held) || !held.is_subset(&assigned) {
            return Err(disagreement(group.id));
        }
    }
    Ok(flipped)
}

fn held(data: &DataSurvey) -> Result<VnodeRanges, RecoveryError> {
    let mut held = unpacked(&data.owned)?;
    for frozen in data.frozen.values() {
        held.union_with(&unpacked(frozen)?);
    }
    Ok(held)
}

fn disagreement(group: GroupId) -> RecoveryError {
    RecoveryError::Refused(format!(
        "group {group} and the cluster map disagree on the owner of some keys, because the survivors missed a vnode \
         move, a directory split or a routing rule: start a lost node, or rebuild the cluster with `caucus recover`"
    ))
}
