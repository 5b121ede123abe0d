//! Tests of the windowed linearizability checker.

use super::*;
use crate::synthetic::{HistoryBuilder, failed, ok, unknown};

fn is_fine(made: HistoryBuilder) -> bool {
    check(&made.history()).is_empty()
}

#[test]
fn checking_stops_at_an_oversized_window() {
    let read = |begun, ended| RegisterCall {
        index: begun,
        begun,
        ended,
        does: RegisterEffect::Read(NULL),
    };
    let many = (0..=WINDOW_CALLS_MAX as u64).map(|n| read(100 + n, 10_000));
    let many: Vec<RegisterCall> = many.collect();
    assert_eq!(linearizable(&many), Linearizability::TooLarge(0));
    let more: Vec<RegisterCall> = [read(1, 2)].into_iter().chain(many).collect();
    assert_eq!(linearizable(&more), Linearizability::TooLarge(1));
}

#[test]
fn register_anomalies_are_detected() {
    let w = |value: u32| format!(r#"[["w","a",{value}]]"#);
    let r = |value: &str| format!(r#"[["r","a",{value}]]"#);
    let begin = || {
        HistoryBuilder::new()
            .then(ok(1, &r("null")))
            .then(ok(2, &w(1)))
    };
    assert!(is_fine(begin().then(ok(2, &r("1")))));
    assert!(!is_fine(begin().then(ok(2, &r("null")))), "a lost write");
    assert!(
        !is_fine(begin().then(failed(&w(2))).then(ok(2, &r("2")))),
        "a read of a failed write"
    );
    assert!(
        !is_fine(begin().then(ok(3, &w(2))).then(ok(3, &r("1")))),
        "a stale read"
    );
    // Concurrent writes may have either order, but all reads must agree on it.
    let both = || begin().concurrent(vec![ok(3, &w(2)), ok(3, &w(3))]);
    assert!(is_fine(both().then(ok(3, &r("2")))));
    assert!(is_fine(both().then(ok(3, &r("3")))));
    assert!(!is_fine(both().then(ok(3, &r("2"))).then(ok(3, &r("3")))));
    assert!(!is_fine(both().then(ok(3, &r("1")))));
    // An indeterminate write may take effect at any time, but only once.
    let open = || begin().then(unknown(&w(2)));
    assert!(is_fine(
        open()
            .then(ok(3, &r("1")))
            .then(ok(3, &r("2")))
            .then(ok(3, &r("2")))
    ));
    assert!(!is_fine(open().then(ok(3, &r("2"))).then(ok(3, &r("1")))));
    let again = open()
        .then(ok(3, &r("2")))
        .then(ok(4, &w(4)))
        .then(ok(3, &r("2")));
    assert!(!is_fine(again), "the write took effect twice");
}

#[test]
fn compare_and_swap_is_checked() {
    let cas = |from: u32, to: u32, held: bool| {
        let steps = format!(r#"[["w","a",{to}]]"#);
        ok(3, &steps).when(&format!(r#"[["a",{from}]]"#), held)
    };
    let begin = || HistoryBuilder::new().then(ok(2, r#"[["w","a",1]]"#));
    assert!(is_fine(
        begin().then(cas(1, 2, true)).then(cas(1, 3, false))
    ));
    assert!(!is_fine(begin().then(cas(2, 3, true))));
    assert!(!is_fine(begin().then(cas(1, 3, false))));
    assert!(
        !is_fine(begin().concurrent(vec![cas(1, 2, true), cas(1, 3, true)])),
        "only one swap can succeed"
    );
    assert!(is_fine(
        begin().concurrent(vec![cas(1, 2, true), cas(2, 3, true)])
    ));
    let deleted = begin().then(ok(4, r#"[["d","a"]]"#));
    assert!(is_fine(deleted.clone().then(ok(4, r#"[["r","a",null]]"#))));
    assert!(!is_fine(deleted.then(ok(4, r#"[["r","a",1]]"#))));
}

#[test]
fn multi_key_transactions_are_checked_per_key() {
    let begin = || {
        HistoryBuilder::new()
            .then(ok(2, r#"[["w","a",1],["w","b",1]]"#))
            .then(ok(3, r#"[["r","a",1],["w","b",2]]"#))
    };
    assert!(is_fine(begin().then(ok(3, r#"[["r","a",1],["r","b",2]]"#))));
    assert!(!is_fine(begin().then(ok(3, r#"[["r","b",1]]"#))));
    let reads_it = begin().then(ok(4, r#"[["r","b",1],["w","b",3]]"#));
    assert!(
        !is_fine(reads_it),
        "a transaction must read the value that it overwrites"
    );
    let own = begin().then(ok(4, r#"[["w","b",3],["r","b",3]]"#));
    assert!(is_fine(own));
}

/// A new indeterminate write in every window must not double the work each time.
#[test]
fn many_indeterminate_writes_are_tractable() {
    let round = |made: HistoryBuilder, n: u64| {
        let known = format!(r#"[["w","a",{}]]"#, 2 * n);
        let read = format!(r#"[["r","a",{}]]"#, 2 * n);
        made.then(unknown(&format!(r#"[["w","a",{}]]"#, 2 * n + 1)))
            .then(ok(n, &known))
            .then(ok(n, &read))
    };
    let good = (1..60).fold(HistoryBuilder::new(), round);
    assert!(is_fine(good.clone()));
    assert!(is_fine(good.clone().then(ok(60, r#"[["r","a",31]]"#))));
    let twice = good
        .then(ok(60, r#"[["r","a",31]]"#))
        .then(ok(61, r#"[["w","a",500]]"#))
        .then(ok(61, r#"[["r","a",31]]"#));
    assert!(!is_fine(twice));
}

/// Compares the search with a brute-force enumeration of all orders, on many small histories.
#[test]
fn agrees_with_brute_force() {
    let mut seed = 7_u64;
    let mut roll = |sides: u64| {
        seed = seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % sides
    };
    let (mut fine, mut wrong) = (0, 0);
    for _ in 0..3000 {
        let mut calls: Vec<RegisterCall> = (0..5)
            .map(|index| {
                let begun = roll(20);
                let value = roll(3) as ValueId + 1;
                let does = match roll(4) {
                    0 | 1 => RegisterEffect::Read(value),
                    2 => RegisterEffect::Write { if_is: None, value },
                    _ => RegisterEffect::Write {
                        if_is: Some(roll(3) as ValueId + 1),
                        value,
                    },
                };
                let ends = !matches!(does, RegisterEffect::Write { .. }) || roll(4) > 0;
                let ended = if ends { begun + 1 + roll(10) } else { u64::MAX };
                RegisterCall {
                    index,
                    begun,
                    ended,
                    does,
                }
            })
            .collect();
        calls.sort_by_key(|call| call.begun);
        let expected = brute_force(&calls, &mut vec![], NULL);
        let found = linearizable(&calls);
        assert_eq!(found == Linearizability::Fine, expected, "{calls:?}");
        if expected { fine += 1 } else { wrong += 1 }
    }
    assert!(fine > 100 && wrong > 100, "{fine} {wrong}");
}

fn brute_force(calls: &[RegisterCall], done: &mut Vec<usize>, register: ValueId) -> bool {
    let left: Vec<usize> = (0..calls.len()).filter(|at| !done.contains(at)).collect();
    if left.iter().all(|at| calls[*at].ended == u64::MAX) {
        return true;
    }
    let first_end = left
        .iter()
        .map(|at| calls[*at].ended)
        .min()
        .unwrap_or(u64::MAX);
    left.iter().any(|&at| {
        if calls[at].begun > first_end {
            return false;
        }
        calls[at].applied(register).is_some_and(|register| {
            done.push(at);
            let fine = brute_force(calls, done, register);
            done.pop();
            fine
        })
    })
}
