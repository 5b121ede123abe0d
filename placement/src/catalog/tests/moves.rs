//! Moves of vnodes between groups.

use caucus_ring::{GroupId, PlannedMove};

use super::*;

const ONE: GroupId = GroupId(1);
const TWO: GroupId = GroupId(2);

fn done(catalog: &mut Catalog, command: Command) -> CommandOutput {
    apply(catalog, command).response.unwrap()
}

fn refused(catalog: &mut Catalog, command: Command) -> Refusal {
    apply(catalog, command).response.unwrap_err()
}

fn begin(owns: std::ops::Range<u16>) -> Command {
    Command::BeginMove(PlannedMove {
        from: ONE,
        to: TWO,
        vnodes: vnodes(owns),
    })
}

fn step(number: u64, step: MoveStep) -> Command {
    Command::StepMove(number, step)
}

/// Returns a catalog with two active groups. The first owns vnodes 0 to 3.
fn active() -> Catalog {
    let mut catalog = grouped();
    done(&mut catalog, Command::ActivateGroup(TWO));
    done(&mut catalog, Command::RaiseLevel(2));
    catalog
}

#[test]
fn vnodes_belong_to_one_group_at_a_time() {
    let mut catalog = active();
    assert_eq!(done(&mut catalog, begin(1..3)), CommandOutput::Moving(1));
    assert_eq!(
        done(&mut catalog, begin(1..3)),
        CommandOutput::Moving(1),
        "again"
    );
    assert_eq!(refused(&mut catalog, begin(0..1)), Refusal::Moving(1));
    assert_eq!(catalog.owners()[1], ONE);
    let begun = CommandOutput::MoveStatus(MoveState::Begun);
    assert_eq!(done(&mut catalog, step(1, MoveStep::End)), begun);
    // A flip may be in flight. After the restart, that flip has no effect.
    let over = CommandOutput::MoveStatus(MoveState::Over);
    assert_eq!(done(&mut catalog, step(1, MoveStep::Again)), over);
    assert_eq!(done(&mut catalog, step(1, MoveStep::Flip)), over);
    assert_eq!(catalog.owners()[1], ONE);
    let flipped = CommandOutput::MoveStatus(MoveState::Flipped);
    assert_eq!(done(&mut catalog, step(2, MoveStep::Flip)), flipped);
    assert_eq!(catalog.owners()[..4], [ONE, TWO, TWO, ONE]);
    for late in [MoveStep::Flip, MoveStep::Abort, MoveStep::Again] {
        assert_eq!(done(&mut catalog, step(2, late)), flipped);
    }
    assert_eq!(done(&mut catalog, step(2, MoveStep::End)), over);
    assert_eq!(
        done(&mut catalog, begin(1..3)),
        CommandOutput::Done,
        "the vnodes have already moved"
    );
    let vnode = caucus_ring::Vnode(1);
    let not_there = Refusal::NotOwner { vnode, group: ONE };
    assert_eq!(refused(&mut catalog, begin(0..2)), not_there);
}

#[test]
fn plan_persists_until_done_and_stale_plan_is_rejected() {
    let mut catalog = active();
    let plan = |epoch, owns| {
        let planned = |to, owns| PlannedMove {
            from: ONE,
            to,
            vnodes: vnodes(owns),
        };
        Command::Plan(Plan {
            epoch,
            moves: vec![planned(TWO, owns)],
        })
    };
    let (old, now) = (Epoch(catalog.epoch().0 - 1), catalog.epoch());
    let stale = Refusal::StalePlan { made: old, now };
    assert_eq!(refused(&mut catalog, plan(old, 0..3)), stale);
    let not_there = refused(&mut catalog, plan(now, 3..5));
    assert!(matches!(not_there, Refusal::NotOwner { .. }));
    done(&mut catalog, plan(now, 0..3));
    let left = |catalog: &Catalog| {
        let planned = catalog.pending().planned.into_iter();
        planned.map(|planned| planned.vnodes.len()).sum::<usize>()
    };
    done(&mut catalog, begin(0..1));
    assert_eq!(left(&catalog), 2, "one move has started");
    done(&mut catalog, step(1, MoveStep::Flip));
    done(&mut catalog, step(1, MoveStep::End));
    done(&mut catalog, Command::Pause(true));
    assert_eq!(left(&catalog), 2, "pausing keeps the plan");
    let now = catalog.epoch();
    assert_eq!(refused(&mut catalog, plan(now, 1..2)), Refusal::Paused);
    done(&mut catalog, Command::Pause(false));
    done(&mut catalog, Command::EmptyGroup(TWO, true));
    assert_eq!(
        left(&catalog),
        0,
        "moves to a group that is being removed are pruned"
    );
    let now = catalog.epoch();
    let no_target = refused(&mut catalog, plan(now, 1..2));
    assert_eq!(no_target, Refusal::NoTarget(TWO));
}

#[test]
fn last_group_cannot_be_emptied() {
    let mut catalog = active();
    done(&mut catalog, Command::EmptyGroup(ONE, true));
    let last = Command::EmptyGroup(TWO, true);
    assert_eq!(refused(&mut catalog, last), Refusal::LastGroup(TWO));
    done(&mut catalog, Command::EmptyGroup(ONE, false));
    done(&mut catalog, Command::Pause(true));
    assert!(catalog.pending().is_paused);
}

#[test]
fn emptied_group_is_retired_only_at_the_current_epoch() {
    let mut catalog = active();
    let retire = |catalog: &Catalog| {
        Command::RetireGroup(RetireGroup {
            group: ONE,
            epoch: catalog.epoch(),
        })
    };
    let now = retire(&catalog);
    assert_eq!(refused(&mut catalog, now), Refusal::Changing(ONE));
    done(&mut catalog, Command::EmptyGroup(ONE, true));
    let now = retire(&catalog);
    assert_eq!(
        refused(&mut catalog, now),
        Refusal::Changing(ONE),
        "the group still has vnodes"
    );
    done(&mut catalog, begin(0..4));
    done(&mut catalog, step(1, MoveStep::Flip));
    let before = retire(&catalog);
    done(&mut catalog, step(1, MoveStep::End));
    assert_eq!(
        refused(&mut catalog, before),
        Refusal::Changing(ONE),
        "the epoch is stale"
    );
    let now = retire(&catalog);
    for _ in 0..2 {
        assert_eq!(done(&mut catalog, now.clone()), CommandOutput::Done);
    }
    let map = catalog.cluster_map().unwrap();
    assert!(map.is_gone(ONE) && !map.is_gone(TWO) && !map.is_gone(GroupId(3)));
    assert_eq!(
        done(&mut catalog, Command::EmptyGroup(ONE, true)),
        CommandOutput::Done
    );
    let back = Command::EmptyGroup(ONE, false);
    assert_eq!(refused(&mut catalog, back), Refusal::UnknownGroup(ONE));
}
