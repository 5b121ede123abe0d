//! Finds the cross-group transactions that other groups have committed and a recovered group lacks.
//!
//! The plan is the only output of an interrupted recovery, so missing evidence must lower the consistent revision.

use std::collections::BTreeSet;

use caucus_api::recovery::{DataSurvey, PartnerCommits};
use caucus_ring::GroupId;

use super::ownership::following;
use super::survey::ClusterSurvey;
use crate::relations::comparison::{commits_known_above, missing_commits};

/// Returns the revisions of the partly applied transactions, and the last revision at which every transaction is certain
/// to be complete. The latter is `None` if that holds for all revisions.
pub(super) fn partial(survey: &ClusterSurvey, recovered: &[GroupId]) -> (Vec<u64>, Option<u64>) {
    let (mut partial, mut bounds) = (BTreeSet::new(), Vec::new());
    for id in recovered {
        let others = survey.map.groups().iter().filter(|other| other.id != *id);
        let Some(own) = survey.data(*id) else {
            if survey.map.groups().len() > 1 && has_unseen_commits(survey, *id) {
                bounds.push(0);
            }
            continue;
        };
        // No group lists the transactions of a followed store, and a primary does not copy them again.
        let is_primary = following(survey).is_some_and(|it| !it.is_active);
        if is_primary
            && survey.map.groups().len() > 1
            && own.following.is_some_and(|it| it.is_active)
        {
            bounds.push(own.resolved);
        }
        if others.clone().any(|it| has_unseen_commits(survey, it.id)) {
            bounds.push(own.resolved);
        }
        for other in others.filter_map(|other| survey.data(other.id)) {
            if commits_known_above(other, *id) > own.resolved {
                bounds.push(own.resolved);
            }
            if let Some(shared) = other.partners.iter().find(|it| it.group == id.0) {
                partial.extend(missing_commits(own, shared, own.resolved));
                bounds.extend(first_volatile_commit(own, other, shared).map(|first| first - 1));
            }
        }
    }
    bounds.extend(partial.first().map(|first| first - 1));
    (partial.into_iter().collect(), bounds.into_iter().min())
}

/// Whether a group's log may have commits that its surveyed state lacks, as after a power loss. The unapplied entries
/// of a serving leader are only its writes in flight.
fn has_unseen_commits(survey: &ClusterSurvey, group: GroupId) -> bool {
    let serves = survey.leader(group).is_some_and(|it| it.data.is_some());
    let surveyed = survey.leader(group).or(survey.best(group));
    !serves && surveyed.is_some_and(|it| it.applied < it.last_index)
}

/// Returns the first revision that a survivor has only prepared, and whose decision `other` has only in memory. The
/// survivor aborts its part if the coordinator restarts before the query.
fn first_volatile_commit(
    own: &DataSurvey,
    other: &DataSurvey,
    shared: &PartnerCommits,
) -> Option<u64> {
    let is_applied = |attempt: &u64| {
        own.partners
            .iter()
            .any(|it| it.commits.contains_key(attempt))
    };
    let attempts = own.attempts.iter();
    let volatile = attempts.filter(|it| !is_applied(it) && !other.attempts.contains(it));
    let revisions = volatile.filter_map(|it| shared.commits.get(it).copied());
    revisions.filter(|it| *it > own.resolved).min()
}
