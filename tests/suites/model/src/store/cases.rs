//! The cases for reads, transactions, watches and moves.

use super::StoreOp::*;
use super::*;
use crate::case::Expected::*;
use crate::case::{ModelCase, cases};

fn with<const K: usize>(base: StoreModel, ops: [StoreOp; K]) -> StoreModel {
    let mut all = [StoreOp::None; NO];
    all[..K].copy_from_slice(&ops);
    StoreModel { ops: all, ..base }
}

/// Returns a configuration of the naive protocol.
fn nat<const K: usize>(ops: [StoreOp; K]) -> StoreModel {
    with(NAIVE, ops)
}

/// Returns a configuration of the actual protocol.
fn rep<const K: usize>(ops: [StoreOp; K]) -> StoreModel {
    with(CORRECT, ops)
}

/// Returns a configuration with parallel prepares, in which votes are bound to their request and no decision records or
/// tombstones are kept.
fn par<const K: usize>(ops: [StoreOp; K]) -> StoreModel {
    let mut cfg = with(CORRECT, ops);
    (cfg.coord_first, cfg.fresh_votes, cfg.gc, cfg.tomb) = (false, true, true, false);
    cfg
}

/// Returns the cases of model `store`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let families = [
        reads(),
        transactions(),
        drivers(),
        mixed(),
        watches(),
        moves(),
    ];
    families.into_iter().flatten().collect()
}

/// Returns the cases with writes, reads and snapshots, but no transactions.
fn reads() -> Vec<ModelCase> {
    cases! {
        "B1 naive, two routers": Fails("a completed read should have seen this write (or its response revision is too high)"), nat([W(0), W(1), R(0, 0), S(3, 1)]);
        "B1 naive, one router": Holds, nat([W(0), W(1), R(0, 0), S(3, 1)]), routers = 1;
        "B1 correct (wait by key), two routers": Holds, rep([W(0), W(1), R(0, 0), S(3, 1)]);
        "B1 wrong: at_least ignores requested revisions": Fails("a completed read should have seen this write (or its response revision is too high)"), nat([W(0), W(1), R(0, 0)]), routers = 1, waits_for_requested = false;
        "B1 wrong: wait by key ignores requested revisions": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([W(0), W(1), R(0, 0)]), waits_for_requested = false;
        "B1 wrong: reads do not wait": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([W(0), W(1), R(0, 0), S(3, 1)]), wait = ReadWait::None;
        "B1 wrong: snapshot ignores grants": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([W(0), W(1), R(0, 0), S(3, 1)]), snap_grants = false;
        "B1 wrong: snapshot ignores requested revisions": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([W(0), W(1), R(0, 0), S(3, 1)]), waits_for_requested = false;
        "B1 wrong: snapshot without leadership check": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([W(0), W(1), R(0, 0), S(3, 1)]), snap_index = false;
        "B1 wrong: proposals assumed lost on step-down": Fails("snapshot: not the state at R"), rep([W(0), W(1), R(0, 0), S(3, 1)]), deposed_dead = true;
        "B1 wrong: grant kept across re-election, no guard": Fails("a write's revision is not above an operation that completed before it started"), rep([W(1), W(1), W(1)]), keep_grant = true, guard = false, tries = 3;
        "B1 wrong: grant kept across re-election, guard on": Fails("a write's revision is not above an operation that completed before it started"), rep([W(1), W(1), W(0)]), keep_grant = true, tries = 3;
        "B1 wrong: block used for later operations": Fails("a write's revision is not above an operation that completed before it started"), rep([W(1), W(1), W(0), R(0, 0)]), prefetch = true;
    }
}

/// Returns the cases with one transaction and concurrent operations.
fn transactions() -> Vec<ModelCase> {
    cases! {
        "B2 naive: T, two writes": Fails("order by key: a write of the key is applied below an earlier one"), nat([T, W(1), W(0)]);
        "B2 guard only: T, two writes": Holds, nat([T, W(1), W(0)]), guard = true;
        "B2 guard by key, response revision = key's: T, 2 writes": Holds, rep([T, W(1), W(0)]), guard_key = true;
        "B2 guard by key: T, single-group T, write": Holds, rep([T, RW(1, 2), W(1)]), guard_key = true;
        "B2 guard by key, response revision = max applied": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([T, W(2), R(2, 0)]), guard_key = true, reply_max_applied = true;
        "B2 correct: T, two writes": Holds, rep([T, W(1), W(0)]);
        "B2 correct: T, single-group T, write": Holds, rep([T, RW(1, 2), W(1)]);
        "B2 no guard: T, single-group T, write": Fails("single-group transaction read from the future"), rep([T, RW(1, 2), W(1)]), guard = false;
        "B2 correct: T, write, snapshot": Holds, rep([T, W(1), S(3, 0)]);
        "B2 correct: T, write, 2 reads": Holds, rep([T, W(1), R(1, 0), R(0, 1)]);
        "B2 guard, response revision = max applied: T, write, read": Holds, rep([T, W(2), R(2, 0)]), reply_max_applied = true;
        "B2 no guard, response revision = max applied: T, write, read": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([T, W(2), R(2, 0)]), reply_max_applied = true, guard = false;
        "B2 wrong: reads ignore locks": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([T, W(1), R(1, 0), R(0, 1)]), locks_read = false;
        "B2 wrong: parked writes keep their revision": Fails("order by key: a write of the key is applied below an earlier one"), rep([T, W(1), W(0)]), parked = true;
        "B2 wrong: commit revision requested early": Fails("order by key: a write of the key is applied below an earlier one"), rep([T, W(1), W(0)]), early_c = true;
        "B2 correct: T, 2 writes, directory read": HoldsSlow, rep([T, W(1), W(2), D(6, 0)]), reply_max_applied = true;
        "B2 correct: 3 writes, 2 directory reads": HoldsSlow, rep([W(1), W(2), W(0), D(6, 0), D(6, 1)]), reply_max_applied = true;
        "B2 guard by key: T, write, directory read": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([T, W(2), D(6, 0), D(6, 1)]), guard_key = true;
    }
}

/// Returns the cases for transaction drivers and for the removal of decision records.
fn drivers() -> Vec<ModelCase> {
    cases! {
        "B2 correct, T acknowledged after Decide": Holds, rep([T, W(1), R(1, 0), S(3, 0)]), acknowledge_early = true;
        "B2 correct: T with 2 attempts, write": Holds, rep([T, W(1)]), attempts = 2;
        "B2 correct: T with 2 attempts, snapshot, decision removed": Holds, rep([T, S(3, 0)]), attempts = 2, gc = true, tomb = false;
        "B2 parallel prepares, decision kept": Holds, rep([T, S(3, 0)]), attempts = 2, coord_first = false;
        "B2 parallel prepares, decision removed, no tombstones": Fails("transaction partially applied: committed without a prepared participant"), rep([T, W(1)]), attempts = 1, coord_first = false, gc = true, tomb = false;
        "B2 wrong: abort without a record": Fails("transaction partially applied: a participant aborts a committed transaction"), rep([T]), abort_free = true;
        "B2 wrong: parallel prepares, participant never queries the outcome": Fails("a transaction stays prepared forever"), nat([T]), no_recovery = true, lossy = true;
        "B2 correct, messages lost": HoldsSlow, rep([T, W(1)]), attempts = 2, lossy = true;
        "B2 parallel prepares, messages lost": Holds, nat([T]), lossy = true;
        "B2 parallel prepares, decision removed, tombstones kept": Fails("transaction partially applied: committed without a prepared participant"), rep([T, W(1)]), coord_first = false, gc = true;
        "B2 votes bound to their request: parallel, decision removed, no tombstones": Holds, rep([T, W(1)]), attempts = 2, coord_first = false, fresh_votes = true, gc = true, tomb = false;
        "B2 votes bound: same, messages lost, 2 coordinator changes": HoldsSlow, rep([T, S(3, 0)]), attempts = 2, changes = [2, 1], lossy = true, coord_first = false, fresh_votes = true, gc = true, tomb = false;
    }
}

/// Returns the cases with several transactions or parallel prepares.
fn mixed() -> Vec<ModelCase> {
    cases! {
        "B3 correct: two T": Holds, rep([T, T]);
        "B3 correct: two T, two attempts": HoldsSlow, rep([T, T]), attempts = 2;
        "B3 correct: two T, snapshot, read": Holds, rep([T, T, S(3, 0), R(1, 1)]);
        "B3 correct: two T, write": Holds, rep([T, T, W(1)]);
        "B3 parallel prepares: two T": Holds, rep([T, T]), coord_first = false;
        "B4 correct: T, 2 writes, 2 reads": HoldsSlow, rep([T, W(0), W(1), R(0, 0), R(1, 1)]);
        "B4 correct: T, 2 writes, snapshot, read": HoldsSlow, rep([T, W(0), W(1), R(0, 0), S(3, 1)]), tries = 1;
        "B4 correct: T, 2 writes, 2 leader changes each": HoldsSlow, rep([T, W(0), W(1)]), changes = [2, 2], qcap = 3;
        "B4 guard, one router, at_least only: T, writes, reads": HoldsSlow, nat([T, W(0), W(1), R(0, 0), R(1, 0)]), routers = 1, guard = true;
        "B5 correct: two T, 2 writes, read, snapshot": HoldsSlow, rep([T, T, W(0), W(1), R(1, 1), S(3, 0)]), tries = 1;
        "B5 correct: T, single-group T, 2 writes, directory, snapshot": HoldsSlow, rep([T, RW(1, 2), W(0), W(2), D(6, 1), S(7, 0)]), tries = 1;
        "B5 correct: T, 2 writes, 2 reads, snapshot, acknowledged early": HoldsSlow, rep([T, W(0), W(1), R(0, 0), R(1, 1), S(3, 0)]), tries = 1, acknowledge_early = true;
        "P1 parallel: two T, two attempts": HoldsSlow, par([T, T]), attempts = 2, changes = [1, 0];
        "P1 parallel: T, 2 writes": Holds, par([T, W(1), W(0)]);
        "P1 parallel: T, write, 2 reads": Holds, par([T, W(1), R(1, 0), R(0, 1)]);
        "P1 parallel: two T, snapshot, acknowledged early": Holds, par([T, T, S(3, 0)]), acknowledge_early = true;
        "P1 parallel: T, 2 writes, watch": HoldsSlow, par([T, W(1), W(0)]), watch = true;
        "P1 parallel: T, write x, move": HoldsSlow, par([T, W(0)]), mv = true;
        "B4 correct: 3 writes, 2 reads, snapshot": Holds, rep([W(0), W(1), W(2), R(0, 0), R(1, 1), S(7, 0)]), tries = 1;
    }
}

/// Returns the cases for watches.
fn watches() -> Vec<ModelCase> {
    cases! {
        "C1 naive: T, 2 writes": Fails("order by key: a write of the key is applied below an earlier one"), nat([T, W(1), W(0)]), watch = true;
        "C1 naive, on-demand marks only: T, 2 writes": Fails("order by key: a write of the key is applied below an earlier one"), nat([T, W(1), W(0)]), watch = true, f_passive = false;
        "C1 naive: T, write of a third key": Fails("watch: an event at or below a progress revision already reported"), nat([T, W(2)]), watch = true;
        "C1 correct: T, 2 writes": HoldsSlow, rep([T, W(1), W(0)]), watch = true;
        "C1 correct: T, single-group T, write": HoldsSlow, rep([T, RW(1, 2), W(1)]), watch = true;
        "C1 correct: two T, write": HoldsSlow, rep([T, T, W(1)]), watch = true;
        "C1 correct: 3 writes, 2 leader changes": HoldsSlow, rep([W(0), W(1), W(2)]), changes = [2, 2], watch = true;
        "C1 guard by key: passive marks": Fails("watch: an event at or below a progress revision already reported"), rep([T, W(2)]), guard_key = true, watch = true;
        "C1 guard by key: on-demand marks only": HoldsSlow, rep([T, W(2), W(1)]), guard_key = true, watch = true, f_passive = false;
        "C1 wrong: router does not wait for other streams": Fails("watch: an event at or below a progress revision already reported"), rep([W(0), W(1)]), watch = true, eager_merge = true;
        "C1 wrong: the resolved revision ignores prepared transactions": Fails("watch: an event at or below a progress revision already reported"), rep([T, W(1), W(0)]), watch = true, f_prepared = false;
        "C1 wrong: mark ignores requested revisions": Fails("watch: an event at or below a progress revision already reported"), rep([W(0), W(1)]), watch = true, f_requested = false, waits_for_requested = false;
        "C1 wrong: mark without leadership check": Fails("watch: an event at or below a progress revision already reported"), rep([W(0), W(1)]), watch = true, f_index = false;
        "C1 wrong: guard off, on-demand only, no T": Holds, rep([W(0), W(1), W(2)]), watch = true, guard = false;
    }
}

/// Returns the cases for vnode moves.
fn moves() -> Vec<ModelCase> {
    cases! {
        "D1 correct: 2 writes of x, read": HoldsSlow, rep([W(0), W(0), R(0, 0)]), mv = true;
        "D1 correct: write x, write y, snapshot": HoldsSlow, rep([W(0), W(1), S(3, 1)]), mv = true;
        "D1 correct: write x, write y, watch": HoldsSlow, rep([W(0), W(1)]), mv = true, watch = true;
        "D1 T's request id kept by the coordinator only": Holds, rep([T, W(0)]), mv = true, dedupe_parts = false;
        "D2 correct: T, 2 writes, read, snapshot": HoldsSlow, rep([T, W(0), W(1), R(0, 0), S(3, 1)]), tries = 1, mv = true;
        "D2 correct: T, 2 writes, watch": HoldsSlow, rep([T, W(0), W(1)]), tries = 1, mv = true, watch = true;
        "D2 correct: 2 writes of x, 2 reads": Holds, rep([W(0), W(0), R(0, 0), R(0, 1)]), tries = 1, mv = true;
        "D2 correct: write x, write y, read x, snapshot": HoldsSlow, rep([W(0), W(1), R(0, 0), S(3, 1)]), tries = 1, mv = true;
        "D1 correct: T, write x": Holds, rep([T, W(0)]), mv = true;
        "D1 correct: T, write x, snapshot": HoldsSlow, rep([T, W(0), S(3, 0)]), mv = true;
        "D2 correct: 2 writes x, write y, watch": HoldsSlow, rep([W(0), W(0), W(1)]), tries = 1, mv = true, watch = true;
        "D1 correct: T, write x, watch": HoldsSlow, rep([T, W(0)]), mv = true, watch = true;
        "D1 naive (no floor): 2 writes of x": Fails("order by key: a write of the key is applied below an earlier one"), rep([W(0), W(0)]), mv = true, own_floor = 0;
        "D1 floor = last of x: write x, snapshot of x": Fails("a completed read should have seen this write (or its response revision is too high)"), rep([W(0), S(1, 0)]), mv = true, own_floor = 1;
        "D1 floor = last of x: watch": Fails("watch: an event at or below a progress revision already reported"), rep([W(0), W(1)]), mv = true, watch = true, own_floor = 1;
        "D1 wrong: target owns with content missing": Fails("moved content incomplete: writes lost"), rep([W(0), W(0)]), mv = true, own_complete = false;
        "D1 wrong: prepared transactions do not drain": Fails("moved content incomplete: writes lost"), rep([T]), mv = true, own_drain = false;
        "D1 wrong: deduplication entries do not move": Fails("applied twice"), rep([W(0)]), mv = true, mv_dedupe = false;
        "D1 wrong: frozen source serves reads": Fails("read is stale"), rep([W(0), R(0, 0), R(0, 1)]), mv = true, freeze_reads = false;
        "D1 wrong: abort starts at the source": Fails("two owners"), rep([W(0)]), mv = true, mv_abort = 2;
        "D1 wrong: watch resumes at the target's position": Fails("watch: an event at or below a progress revision already reported"), rep([W(0), W(1)]), mv = true, watch = true, mv_resub_target = true;
        "D1 wrong: the source's marks still cover x": Fails("watch: an event at or below a progress revision already reported"), rep([W(0), W(1)]), mv = true, watch = true, mv_watch_sub = false;
    }
}
