//! The state that a group shares with the catalog: refusals before a recovery, and differences in a serving cluster.

use std::sync::Arc;

use caucus_api::holds::{HistoryHold, HistoryHolds};
use caucus_api::recovery::FollowerPosition;
use caucus_api::relations::GroupRelations;
use caucus_ring::{ClusterMap, GroupId, Rule, RuleEntry, Rules, wire};

use super::{ClusterSurvey, assert_refused, content, data_of, owned, report, survey_of};
use crate::SharedState;
use crate::relations::comparison::{CatalogRelations, differences};

/// The recovered data groups, with the nodes of their survivors.
const SURVIVORS: [(u32, u32); 2] = [(1, 3), (2, 4)];

fn position(is_active: bool, driver: u64) -> Option<FollowerPosition> {
    Some(FollowerPosition {
        is_active,
        driver,
        serial: 1,
    })
}

/// Returns survivors with the default rules, under a map with the given ones.
fn behind(version: u64, entries: Vec<RuleEntry>) -> ClusterSurvey {
    let mut newer = content();
    newer.rules = Rules::new(version, entries).unwrap();
    let mut survey = survey_of(newer, &[3, 4, 5]);
    for (group, node) in SURVIVORS {
        data_of(&mut survey, group, node).rules = Some(wire::Rules::from(&Rules::default()));
    }
    survey
}

#[test]
fn survivor_that_missed_a_routing_rule_is_refused() {
    let entry = RuleEntry {
        prefix: b"/jobs/".to_vec(),
        rule: Rule::WholeKey,
    };
    for version in [1, 2] {
        let mut survey = behind(version, vec![entry.clone()]);
        assert_refused(&survey, &[], "routing rule");
        for (group, node) in SURVIVORS {
            data_of(&mut survey, group, node).closed = owned(group).to_packed().into();
        }
        assert_eq!(report(&survey, &[]).is_ok(), version == 1);
    }
    // A failed change only uses up a version, which a survey without the rules does not show.
    let mut survey = behind(1, Vec::new());
    assert!(report(&survey, &[]).is_ok());
    data_of(&mut survey, 1, 3).rules = None;
    assert_refused(&survey, &[], "routing rule");
}

#[test]
fn survivor_that_missed_a_promotion_needs_a_complete_copy() {
    let mut survey = survey_of(content(), &[3, 4, 5]);
    survey.nodes.get_mut(&5).unwrap().following = position(false, 2);
    data_of(&mut survey, 1, 3).following = position(true, 3);
    assert_refused(&survey, &[], "`caucus recover`");
    data_of(&mut survey, 1, 3).following = position(true, 2);
    assert_eq!(report(&survey, &[]).unwrap().consistent_revision, Some(100));
    data_of(&mut survey, 1, 3).is_copying = true;
    assert_refused(&survey, &[], "incomplete copy");
    survey.nodes.get_mut(&5).unwrap().following = position(true, 2);
    assert_eq!(report(&survey, &[]).unwrap().consistent_revision, None);
}

fn differing(change: impl FnOnce(&mut CatalogRelations, &mut GroupRelations)) -> Vec<SharedState> {
    let mut own = GroupRelations {
        data: data_of(&mut behind(0, Vec::new()), 1, 3).clone(),
        voters: vec![11, 12, 13],
        ..GroupRelations::default()
    };
    let mut catalog = CatalogRelations {
        map: Arc::new(ClusterMap::new(content()).unwrap()),
        holds: HistoryHolds::default(),
        following: FollowerPosition::default(),
        granted: 100,
    };
    own.cluster_id = catalog.map.cluster_id().0.to_vec().into();
    own.vnodes = catalog.map.ring().vnodes();
    change(&mut catalog, &mut own);
    let found = differences(&catalog, GroupId(1), &own);
    found.into_iter().map(|it| it.0).collect()
}

#[test]
fn a_group_needs_no_floor_before_its_first_keys() {
    let found = differing(|it, own| {
        it.holds.floor = 5;
        own.data.owned = caucus_ring::VnodeRanges::new().to_packed().into();
    });
    assert!(!found.contains(&SharedState::HistoryFloor));
}

#[test]
fn each_difference_from_the_catalog_is_found() {
    assert!(differing(|_, _| {}).is_empty());
    let cases = [
        (SharedState::Settings, differing(|_, own| own.vnodes += 1)),
        (
            SharedState::Settings,
            differing(|_, own| own.cluster_id.clear()),
        ),
        (
            SharedState::PreparedTransactions,
            differing(|_, own| own.undecided.push(7)),
        ),
        (
            SharedState::Ownership,
            differing(|_, own| own.data.owned = owned(2).to_packed().into()),
        ),
        (
            SharedState::RoutingRules,
            differing(|it, _| it.map = behind(1, Vec::new()).map),
        ),
        (
            SharedState::Membership,
            differing(|_, own| own.voters.push(14)),
        ),
        (
            SharedState::Revisions,
            differing(|_, own| own.highest = 101),
        ),
        (
            SharedState::FollowerMode,
            differing(|_, own| own.data.following = position(true, 0)),
        ),
        (
            SharedState::FollowerMode,
            differing(|it, _| it.following = position(true, 1).unwrap()),
        ),
        (
            SharedState::FollowerCopy,
            differing(|_, own| own.data.is_copying = true),
        ),
        (
            SharedState::HistoryFloor,
            differing(|it, _| it.holds.floor = 5),
        ),
        (
            SharedState::Holds,
            differing(|it, own| {
                it.holds.holds.push(HistoryHold::default());
                own.compacted = 5;
            }),
        ),
    ];
    for (state, found) in cases {
        assert_eq!(found, [state]);
    }
}

#[test]
fn a_deletion_of_leased_keys_warns_of_two_holders() {
    let found = crate::Disagreement::new(GroupId(1), SharedState::Leases, true);
    assert!(found.to_string().contains("two holders"));
}
