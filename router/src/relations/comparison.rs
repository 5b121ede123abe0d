//! Compares the state of a group with the catalog. The plan of a recovery uses the same functions. The module does no I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use caucus_api::holds::HistoryHolds;
use caucus_api::recovery::{DataSurvey, FollowerPosition, PartnerCommits};
use caucus_api::relations::GroupRelations;
use caucus_ring::{ClusterMap, GroupId, Rules, VnodeRanges};

use super::SharedState;

/// The catalog's side of the shared state.
pub(crate) struct CatalogRelations {
    pub(crate) map: Arc<ClusterMap>,
    pub(crate) holds: HistoryHolds,
    pub(crate) following: FollowerPosition,
    /// The last granted revision.
    pub(crate) granted: u64,
}

/// Returns the states on which a group differs from a later state of the catalog. Each has a number that changes while
/// the group catches up.
pub(crate) fn differences(
    catalog: &CatalogRelations,
    group: GroupId,
    own: &GroupRelations,
) -> Vec<(SharedState, u64)> {
    let (map, data, holds) = (&*catalog.map, &own.data, &catalog.holds);
    let (mode, wanted) = (data.following.unwrap_or_default(), catalog.following);
    // Drivers and compactions may skip a group without keys.
    let has_keys = !map.owned_by(group).is_empty();
    let has_bad_copy = has_unusable_copy(data, wanted);
    let has_other_mode = match wanted.is_active {
        true => has_keys && !mode.is_active && mode.driver < wanted.driver,
        false => mode.is_active && !has_bad_copy,
    };
    let has_other_rules = rules_of(data).as_ref() != Some(map.rules());
    let is_ahead = !wanted.is_active && own.highest > catalog.granted;
    // A new group receives the floor with its first keys, which the map assigns to it earlier.
    let has_received_keys = held(data).is_some_and(|held| !held.is_empty());
    let is_below_floor = has_keys && has_received_keys && own.floor < holds.floor;
    let breaks_hold = holds.limit(own.compacted) < own.compacted;
    let has_other_settings =
        own.cluster_id[..] != map.cluster_id().0[..] || own.vnodes != map.ring().vnodes();
    let all = [
        (has_other_settings, SharedState::Settings, 0),
        (!owns_its_share(map, group, data), SharedState::Ownership, 0),
        (
            has_other_rules,
            SharedState::RoutingRules,
            data.rules_version,
        ),
        (
            has_other_voters(map, group, own),
            SharedState::Membership,
            0,
        ),
        (is_ahead, SharedState::Revisions, 0),
        (has_other_mode, SharedState::FollowerMode, mode.driver),
        (has_bad_copy, SharedState::FollowerCopy, 0),
        (is_below_floor, SharedState::HistoryFloor, own.floor),
        (breaks_hold, SharedState::Holds, 0),
    ];
    let differing = all.into_iter().filter(|it| it.0);
    let undecided = own.undecided.iter();
    differing
        .map(|(_, state, number)| (state, number))
        .chain(undecided.map(|attempt| (SharedState::PreparedTransactions, *attempt)))
        .collect()
}

/// Returns the revisions above `after` of the commits of a partner that a group has neither committed nor prepared.
pub(crate) fn missing_commits(own: &DataSurvey, shared: &PartnerCommits, after: u64) -> Vec<u64> {
    let is_present = |attempt: &u64| {
        let mut partners = own.partners.iter();
        // A prepared transaction is completed from its coordinator's recent commits.
        partners.any(|it| it.commits.contains_key(attempt)) || own.attempts.contains(attempt)
    };
    let commits = shared.commits.iter();
    let missing = commits.filter(|it| *it.1 > after && !is_present(it.0));
    missing.map(|it| *it.1).collect()
}

/// Returns the revision above which a group lists all of its commits with a partner.
pub(crate) fn commits_known_above(own: &DataSurvey, partner: GroupId) -> u64 {
    let shared = own.partners.iter().find(|it| it.group == partner.0);
    shared.map_or(own.commits_known_above, |it| it.known_above)
}

/// Returns the keys that a group serves or has frozen, or `None` if a list is malformed.
pub(crate) fn held(data: &DataSurvey) -> Option<VnodeRanges> {
    let mut held = VnodeRanges::from_packed(&data.owned).ok()?;
    for frozen in data.frozen.values() {
        held.union_with(&VnodeRanges::from_packed(frozen).ok()?);
    }
    Some(held)
}

/// Whether a group holds exactly the keys that the map assigns to it, apart from those that are moving.
pub(crate) fn owns_its_share(map: &ClusterMap, group: GroupId, data: &DataSurvey) -> bool {
    let mut moving = VnodeRanges::new();
    for known in map.pending().moves.values() {
        moving.union_with(&known.vnodes);
    }
    let assigned = map.owned_by(group).difference(&moving);
    let held = held(data).map(|held| held.difference(&moving));
    held.is_some_and(|held| assigned.is_subset(&held) && held.is_subset(&assigned))
}

fn rules_of(data: &DataSurvey) -> Option<Rules> {
    Rules::try_from(data.rules.clone()?).ok()
}

/// Whether a replica can adopt newer rules without relocating a key: they affect none of its vnodes, or it has closed
/// those for the scan that has admitted the rules.
pub(crate) fn can_adopt(
    map: &ClusterMap,
    group: GroupId,
    data: &DataSurvey,
    rules: &Rules,
) -> bool {
    if data.rules_version >= rules.version() {
        return true;
    }
    let Some(own) = rules_of(data) else {
        return false;
    };
    let affected = map.owned_in(group, own.affected(rules, map.ring()));
    let closed = VnodeRanges::from_packed(&data.closed);
    let is_closed = closed.is_ok_and(|closed| affected.is_subset(&closed));
    affected.is_empty() || (is_closed && data.rules_version + 1 == rules.version())
}

/// Whether a primary's group has a part of a copy, or follows a driver that the catalog has lost. No driver would
/// complete the copy, and the cluster would accept writes beside its source.
pub(crate) fn has_unusable_copy(data: &DataSurvey, catalog: FollowerPosition) -> bool {
    let is_ahead = |own: FollowerPosition| own.is_active && own.driver > catalog.driver;
    !catalog.is_active && (data.is_copying || data.following.is_some_and(is_ahead))
}

fn has_other_voters(map: &ClusterMap, group: GroupId, own: &GroupRelations) -> bool {
    let replicas = map.group(group).into_iter().flat_map(|it| &it.replicas);
    let voters = replicas.filter(|it| it.role.votes());
    let listed: BTreeSet<u64> = voters.map(|it| it.id.0).collect();
    let actual: BTreeSet<u64> = own.voters.iter().copied().collect();
    listed != actual && !map.pending().replicas.contains_key(&group)
}
