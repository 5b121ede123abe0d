//! Splits, merges and pins of directories.

use caucus_ring::{
    GroupId, PlannedMove, Revision, Rule, RuleEntry, SplitError, SplitMode, SplitRange,
};

use super::*;
use crate::planner::{PlannerLimits, Weights};
use crate::scheduler::tests::healthy;
use crate::scheduler::{Action, Health, WaitReason, schedule};

pub(super) const PREFIX: &str = "/a/b/";

pub(super) fn done(catalog: &mut Catalog, command: Command) {
    apply(catalog, command).response.unwrap();
}

/// Returns a new cluster with four active groups, of which the first owns all vnodes.
pub(super) fn cluster() -> Catalog {
    let mut catalog = registered();
    done(&mut catalog, Command::RaiseLevel(9));
    let group = |id: u32| {
        record(
            id,
            &[(u64::from(id) + 3, 1)],
            0..if id == 1 { 8 } else { 0 },
        )
    };
    done(
        &mut catalog,
        Command::CreateGroups((1..=4).map(group).collect()),
    );
    (1..=4).for_each(|id| done(&mut catalog, Command::ActivateGroup(GroupId(id))));
    catalog
}

pub(super) fn target(prefix: &str, mode: SplitMode, ranges: &[(&str, u32)]) -> SplitTarget {
    let range = |(name, group): &(&str, u32)| SplitRange {
        start: format!("{PREFIX}{name}").into(),
        group: GroupId(*group),
    };
    SplitTarget {
        prefix: prefix.into(),
        mode,
        ranges: ranges.iter().map(range).collect(),
        is_automatic: false,
    }
}

pub(super) fn set(target: SplitTarget) -> Command {
    Command::Split(SplitCommand::SetTarget(target))
}

fn split(catalog: &mut Catalog, ranges: &[(&str, u32)]) {
    done(catalog, set(target(PREFIX, SplitMode::Manual, ranges)));
}

/// Returns the scheduler's next move of a key range.
pub(super) fn split_move(catalog: &Catalog, health: &Health) -> Option<Command> {
    let decisions = schedule(catalog, health, PlannerLimits::default());
    let mut startable = decisions.into_iter().filter(|it| {
        it.wait_reason
            .is_none_or(|hold| hold == WaitReason::Priority)
    });
    startable.find_map(|it| match it.proposal.action {
        Action::Command(command @ Command::Split(SplitCommand::BeginMove { .. })) => Some(command),
        Action::Command(_) | Action::Transfer { .. } => None,
    })
}

fn start_move(catalog: &mut Catalog) -> bool {
    let next = split_move(catalog, &healthy(catalog, &Weights::default()));
    next.map(|command| done(catalog, command)).is_some()
}

/// Completes the running moves and all that follow from the targets.
pub(super) fn finish(catalog: &mut Catalog) {
    while start_move(catalog) || !catalog.pending().moves.is_empty() {
        for number in catalog.pending().moves.into_keys() {
            done(catalog, Command::StepMove(number, MoveStep::Flip));
            done(catalog, Command::StepMove(number, MoveStep::End));
        }
    }
}

/// Returns the owners of the keys `a`, `g`, `p` and `z` of the directory.
pub(super) fn owners(catalog: &Catalog) -> [u32; 4] {
    let map = catalog.cluster_map().unwrap();
    let decoded = caucus_ring::ClusterMap::decode(&map.encode());
    assert_eq!(decoded.as_ref(), Ok(&map));
    ["a", "g", "p", "z"].map(|name| map.locate(format!("{PREFIX}{name}").as_bytes()).1.0)
}

#[test]
fn ranges_follow_the_target_and_a_merge_leaves_no_record() {
    let mut catalog = cluster();
    split(&mut catalog, &[("g", 2), ("p", 3)]);
    assert_eq!(owners(&catalog), [1; 4], "only a flip changes the owner");
    finish(&mut catalog);
    assert_eq!(owners(&catalog), [1, 2, 3, 3]);
    assert_eq!(catalog.splits().directories[0].target, None);
    let map = catalog.cluster_map().unwrap();
    let groups = |start: &str, end: &str| {
        let keys = map.route_range(start.as_bytes(), end.as_bytes());
        Vec::from_iter(map.split_by_group(&keys).into_iter().map(|(id, _)| id.0))
    };
    assert_eq!(groups("/a/b/h", "/a/b/p"), [2]);
    assert_eq!(groups("/a/b/h", "/a/b0"), [2, 3]);
    assert_eq!(groups("/a/c/", "/a/c0"), [1]);
    split(&mut catalog, &[("", 4), ("h", 1), ("q", 2)]);
    finish(&mut catalog);
    assert_eq!(owners(&catalog), [4, 4, 1, 2]);
    done(&mut catalog, set(target(PREFIX, SplitMode::Auto, &[])));
    finish(&mut catalog);
    assert_eq!(catalog.splits().directories, []);
}

#[test]
fn merge_undoes_a_split_whose_move_is_running() {
    let mut catalog = cluster();
    split(&mut catalog, &[("g", 2)]);
    assert!(start_move(&mut catalog));
    done(&mut catalog, set(target(PREFIX, SplitMode::Auto, &[])));
    finish(&mut catalog);
    assert_eq!(
        (owners(&catalog), catalog.splits().directories.len()),
        ([1; 4], 0)
    );
}

#[test]
fn vnode_move_leaves_the_ranges_of_other_groups() {
    let mut catalog = cluster();
    split(&mut catalog, &[("g", 2), ("p", 1), ("z", 3)]);
    finish(&mut catalog);
    let vnodes = VnodeSet::single(catalog.splits().directories[0].vnode);
    for (from, to, expected) in [(1, 4, [4, 2, 4, 3]), (4, 2, [2, 2, 2, 3])] {
        let (from, to, vnodes) = (GroupId(from), GroupId(to), vnodes.clone());
        done(
            &mut catalog,
            Command::BeginMove(PlannedMove { from, to, vnodes }),
        );
        finish(&mut catalog);
        assert_eq!(owners(&catalog), expected);
    }
    assert_eq!(catalog.splits().directories[0].ranges.len(), 1);
}

#[test]
fn rule_change_waits_for_a_group_that_owns_only_a_range() {
    let mut catalog = cluster();
    split(&mut catalog, &[("g", 2)]);
    finish(&mut catalog);
    let entry = RuleEntry {
        prefix: b"/c/".to_vec(),
        rule: Rule::WholeKey,
    };
    let rules = SetRules {
        expected_version: 0,
        entries: vec![entry],
    };
    done(&mut catalog, Command::SetRules(rules));
    // Group 1 owns every vnode. Groups 3 and 4 own no keys and never report.
    for (is_closed, id) in [(false, 1), (false, 2), (true, 1), (true, 2)] {
        let scan = catalog.pending().rules.change.map(|it| it.is_closing);
        assert_eq!(scan, Some(is_closed), "the scan waits for group {id}");
        let step = RulesStep::Done {
            is_closed,
            group: GroupId(id),
            highest: Revision(1),
        };
        done(&mut catalog, Command::StepRules(1, step));
    }
    assert_eq!(catalog.rules().map(|it| it.entries().len()), Some(1));
}

#[test]
fn group_is_removed_only_after_its_ranges_have_left_even_during_a_pause() {
    let mut catalog = cluster();
    split(&mut catalog, &[("g", 2), ("p", 3)]);
    finish(&mut catalog);
    done(&mut catalog, Command::Pause(true));
    done(&mut catalog, Command::EmptyGroup(GroupId(3), true));
    let retire = |catalog: &mut Catalog| {
        let (group, epoch) = (GroupId(3), catalog.epoch());
        apply(catalog, Command::RetireGroup(RetireGroup { group, epoch })).response
    };
    assert_eq!(retire(&mut catalog), Err(Refusal::Changing(GroupId(3))));
    finish(&mut catalog);
    assert_eq!(owners(&catalog), [1, 2, 2, 2]);
    assert!(retire(&mut catalog).is_ok());
    split(&mut catalog, &[("g", 4)]);
    assert!(
        !start_move(&mut catalog),
        "the pause holds back other moves"
    );
    done(&mut catalog, Command::Split(SplitCommand::Cancel));
    assert_eq!(catalog.splits().directories[0].target, None);
}

#[test]
fn planner_never_overrides_an_operator_and_an_upgraded_cluster_must_opt_in() {
    let automatic = set(SplitTarget {
        is_automatic: true,
        ..target(PREFIX, SplitMode::Auto, &[("g", 2)])
    });
    let mut catalog = cluster();
    done(&mut catalog, set(target(PREFIX, SplitMode::Pinned, &[])));
    let pinned = catalog.clone();
    done(&mut catalog, automatic.clone());
    assert!(catalog == pinned && catalog.splits().is_auto);

    let mut upgraded = grouped();
    done(&mut upgraded, Command::ActivateGroup(GroupId(2)));
    let early = apply(&mut upgraded, automatic.clone()).response;
    assert!(matches!(early, Err(Refusal::Level { needed: 9, .. })));
    done(&mut upgraded, Command::RaiseLevel(9));
    done(&mut upgraded, automatic);
    assert_eq!(upgraded.splits(), &Default::default());
}

#[test]
fn invalid_targets_are_refused() {
    let refusal = |prefix: &str, ranges: &[(&str, u32)]| {
        let command = set(target(prefix, SplitMode::Manual, ranges));
        apply(&mut cluster(), command).response.unwrap_err()
    };
    for prefix in ["", "/a/b", "/a/b/c/", "key"] {
        let refused = refusal(prefix, &[]);
        assert!(
            matches!(refused, Refusal::Split(SplitError::NoDirectory { .. })),
            "{prefix}"
        );
    }
    for prefix in ["/", "/@zk/main/", "/@lock/a/"] {
        assert_eq!(
            refusal(prefix, &[]),
            SplitError::Reserved(prefix.into()).into()
        );
    }
    assert_eq!(
        refusal("/a/", &[("g", 2)]),
        SplitError::Outside("/a/b/g".into()).into()
    );
    assert_eq!(
        refusal(PREFIX, &[("p", 2), ("g", 3)]),
        SplitError::Unordered.into()
    );
    assert_eq!(
        refusal(PREFIX, &[(&"x".repeat(252), 2)]),
        SplitError::TooLong(257).into()
    );
    assert_eq!(
        refusal(PREFIX, &[("g", 9)]),
        Refusal::UnknownGroup(GroupId(9))
    );
}

#[test]
fn encodings_are_pinned() {
    let hex = |bytes: Vec<u8>| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<Vec<_>>()
            .concat()
    };
    let command = set(target(PREFIX, SplitMode::Manual, &[("g", 2)]));
    let range = "0a062f612f622f671002";
    assert_eq!(
        hex(command.encode()),
        format!("d20117080212052f612f622f20022a0a{range}")
    );
    let mut catalog = cluster();
    done(&mut catalog, command);
    let stored = hex(catalog.encode());
    assert!(stored.contains("0a052f612f622f"), "{stored}");
    assert!(stored.contains(&format!("18022801320a{range}")), "{stored}");
}
