//! Tests of the replay checker.

use super::*;
use crate::synthetic::{HistoryBuilder, ok, unknown};

fn violations(made: HistoryBuilder) -> Vec<String> {
    let found = check(&made.history());
    found.violations.into_iter().map(|v| v.why).collect()
}

#[test]
fn valid_histories_pass() {
    let made = HistoryBuilder::new()
        .then(ok(5, r#"[["w","a",1]]"#))
        .then(ok(6, r#"[["r","a",1],["w","b",1]]"#).mods(&[5, 0]))
        .then(ok(6, r#"[["r","a",1],["r","b",1]]"#).mods(&[5, 6]))
        .then(ok(7, r#"[["w","a",2]]"#).when(r#"[["a",1]]"#, true))
        .then(ok(7, r#"[["w","a",3]]"#).when(r#"[["a",1]]"#, false))
        .then(unknown(r#"[["w","c",1]]"#))
        .then(unknown(r#"[["w","c",2]]"#))
        .then(ok(9, r#"[["r","c",2],["r","a",2]]"#).mods(&[8, 7]))
        .then(ok(10, r#"[["d","a"]]"#))
        .then(ok(10, r#"[["r","a",null]]"#))
        .then(ok(11, r#"[["append","l",1]]"#))
        .then(unknown(r#"[["append","l",2]]"#))
        .then(ok(13, r#"[["append","l",3]]"#))
        .then(ok(13, r#"[["r","l",[1,2,3]]]"#));
    let found = check(&made.history());
    assert_eq!(found.violations, []);
    assert_eq!((found.placed, found.checked), (1, 11));
    assert_eq!(
        found.order.writes.keys().copied().collect::<Vec<_>>(),
        [5, 6, 7, 8, 10]
    );
}

type Bad = Vec<(&'static str, HistoryBuilder)>;

fn begin() -> HistoryBuilder {
    HistoryBuilder::new()
        .then(ok(5, r#"[["w","a",1]]"#))
        .then(ok(6, r#"[["w","a",2]]"#))
}

fn bad_values() -> Bad {
    vec![
        (
            "a stale value",
            begin().then(ok(6, r#"[["r","a",1]]"#).mods(&[5])),
        ),
        (
            "a value from the future",
            begin().then(ok(5, r#"[["r","a",2]]"#).mods(&[6]).stale()),
        ),
        ("a lost value", begin().then(ok(7, r#"[["r","a",null]]"#))),
        (
            "a value that was never written",
            begin().then(ok(7, r#"[["r","a",9]]"#).mods(&[6])),
        ),
        (
            "a value from a failed write",
            begin()
                .then(crate::synthetic::failed(r#"[["w","a",3]]"#))
                .then(ok(8, r#"[["r","a",3]]"#).mods(&[8])),
        ),
        (
            "a wrong modification revision",
            begin().then(ok(7, r#"[["r","a",2]]"#).mods(&[5])),
        ),
        (
            "two writes at one revision",
            begin().then(ok(6, r#"[["w","b",1]]"#)),
        ),
    ]
}

fn bad_compares_and_parts() -> Bad {
    vec![
        (
            "a compare that wrongly succeeded",
            begin().then(ok(7, r#"[["w","a",3]]"#).when(r#"[["a",1]]"#, true)),
        ),
        (
            "a compare that wrongly failed",
            begin().then(ok(7, r#"[["w","a",3]]"#).when(r#"[["a",2]]"#, false)),
        ),
        (
            "a write despite a failed compare",
            begin()
                .then(ok(7, r#"[["w","a",3]]"#).when(r#"[["a",1]]"#, false))
                .then(ok(8, r#"[["r","a",3]]"#).mods(&[7])),
        ),
        (
            "a partially applied transaction",
            begin()
                .then(ok(7, r#"[["w","b",1],["w","c",1]]"#))
                .then(ok(7, r#"[["r","b",1],["r","c",null]]"#).mods(&[7, 0])),
        ),
        (
            "a partially applied indeterminate transaction",
            begin()
                .then(unknown(r#"[["w","b",1],["w","c",1]]"#))
                .then(ok(8, r#"[["r","b",1],["r","c",null]]"#).mods(&[7, 0])),
        ),
        (
            "a resurrected value",
            begin()
                .then(ok(7, r#"[["d","a"]]"#))
                .then(ok(8, r#"[["r","a",2]]"#).mods(&[6])),
        ),
        (
            "a stale read in a write transaction",
            begin().then(ok(7, r#"[["r","a",1],["w","b",1]]"#).mods(&[5, 0])),
        ),
    ]
}

fn bad_lists() -> Bad {
    vec![
        (
            "a missing element",
            begin()
                .then(ok(7, r#"[["append","l",1]]"#))
                .then(ok(8, r#"[["append","l",2]]"#))
                .then(ok(8, r#"[["r","l",[2]]]"#)),
        ),
        (
            "reordered elements",
            begin()
                .then(ok(7, r#"[["append","l",1]]"#))
                .then(ok(8, r#"[["append","l",2]]"#))
                .then(ok(8, r#"[["r","l",[2,1]]]"#)),
        ),
        (
            "a duplicate element",
            begin()
                .then(ok(7, r#"[["append","l",1]]"#))
                .then(ok(8, r#"[["r","l",[1,1]]]"#)),
        ),
        (
            "an element that was never appended",
            begin().then(ok(8, r#"[["r","l",[4]]]"#)),
        ),
        (
            "an element from a later revision",
            begin()
                .then(ok(9, r#"[["append","l",1]]"#))
                .then(ok(8, r#"[["r","l",[1]]]"#).stale()),
        ),
    ]
}

#[test]
fn non_serializable_responses_are_detected() {
    for (what, made) in [bad_values(), bad_compares_and_parts(), bad_lists()].concat() {
        assert_ne!(violations(made), Vec::<String>::new(), "{what}");
    }
}

#[test]
fn real_time_violations_are_detected() {
    let late = HistoryBuilder::new()
        .then(ok(6, r#"[["w","a",1]]"#))
        .then(ok(5, r#"[["w","b",1]]"#));
    assert_eq!(
        violations(late).len(),
        1,
        "the second write started after the first completed"
    );
    let old = HistoryBuilder::new()
        .then(ok(5, r#"[["w","a",1]]"#))
        .then(ok(6, r#"[["w","a",2]]"#))
        .then(ok(5, r#"[["r","a",1]]"#).mods(&[5]));
    assert_eq!(violations(old.clone()).len(), 1, "a stale read");
    let causal = HistoryBuilder::new()
        .then(ok(8, r#"[["w","a",1]]"#))
        .then(ok(7, r#"[["r","b",null]]"#));
    assert_eq!(violations(causal).len(), 1);
    // Concurrent operations may have any order, and a read marked as stale may return old data.
    let concurrent = HistoryBuilder::new()
        .concurrent(vec![ok(6, r#"[["w","a",1]]"#), ok(5, r#"[["w","b",1]]"#)]);
    assert_eq!(violations(concurrent), Vec::<String>::new());
    let stale = HistoryBuilder::new()
        .then(ok(5, r#"[["w","a",1]]"#))
        .then(ok(6, r#"[["w","a",2]]"#))
        .then(ok(5, r#"[["r","a",1]]"#).mods(&[5]).stale());
    assert_eq!(violations(stale), Vec::<String>::new());
}
