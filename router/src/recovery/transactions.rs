//! Finds the cross-group transactions that other groups have committed and a recovered group lacks.

use std::collections::BTreeSet;

use caucus_ring::GroupId;

use super::ownership::following;
use super::survey::ClusterSurvey;
use crate::relations::comparison::{commits_known_above, missing_commits};

/// Returns the revisions of the partly applied transactions, and the last revision at which every transaction is certain
/// to be complete. The latter is `None` if that holds for all revisions.
pub(super) fn partial(survey: &ClusterSurvey, recovered: &[GroupId]) -> (Vec<u64>, Option<u64>) {
    let (mut partial, mut bounds) = (BTreeSet::new(), Vec::new());
    for id in recovered {
        let Some(own) = survey.data(*id) else {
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
        let others = survey.map.groups().iter().filter(|other| other.id != *id);
        for other in others.filter_map(|other| survey.data(other.id)) {
            if commits_known_above(other, *id) > own.resolved {
                bounds.push(own.resolved);
            }
            if let Some(shared) = other.partners.iter().find(|it| it.group == id.0) {
                partial.extend(missing_commits(own, shared, own.resolved));
            }
        }
    }
    bounds.extend(partial.first().map(|first| first - 1));
    (partial.into_iter().collect(), bounds.into_iter().min())
}
