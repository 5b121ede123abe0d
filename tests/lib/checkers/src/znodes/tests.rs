//! Valid and invalid histories of ZooKeeper connections.

use serde_json::{Value, json};

use super::check;
use crate::history::Type;
use crate::record::Recorder;

/// Checks a script that starts with `/d` and `/d/a`. A step is `CONNECTION OP PATH ZXID [FIELD=JSON]…`, where the zxid
/// `?` means no response, `!OP` is an event, and `reply` is a delayed response.
fn violations(script: &str) -> Vec<String> {
    let recorder = Recorder::new();
    for step in format!("w create /d 1; w create /d/a 2 data=1; {script}").split(';') {
        let words: Vec<&str> = step.split_whitespace().collect();
        let (by, op, zxid) = (words[0], words[1], words[3].parse().ok());
        let mut value = json!({"op": op, "event": op.strip_prefix('!'), "path": words[2]});
        for (field, text) in words[4..].iter().filter_map(|it| it.split_once('=')) {
            value[field] = text.parse().unwrap_or_else(|_| Value::from(text));
        }
        let kinds: &[Type] = match (op, zxid) {
            _ if op.starts_with('!') => &[Type::Info],
            ("reply", _) => &[Type::Ok],
            (_, None) => &[Type::Invoke],
            (_, Some(_)) => &[Type::Invoke, Type::Ok],
        };
        for kind in kinds {
            recorder.record_event_at(*kind, by, "znode", value.clone(), zxid);
        }
    }
    let found = check(&recorder.history());
    found.into_iter().map(|it| it.why).collect()
}

/// Asserts that each script has a violation with the given text, or none if the text is empty.
fn assert_cases(start: &str, cases: &[(&str, &str)]) {
    for (script, expected) in cases {
        let found = violations(&format!("{start}; {script}"));
        let is_found = found.iter().any(|why| why.contains(expected));
        assert_eq!(is_found, !expected.is_empty(), "{script}: {found:?}");
    }
}

#[test]
fn responses_are_the_current_state_at_their_zxid() {
    let cases = [
        ("r get /d/a 4 mzxid=4 data=2", ""),
        ("r get /d/a 4 mzxid=4 data=1", "no write explains"),
        ("r get /d/a 3 mzxid=4 data=2", "no write explains"),
        ("r exists /d/a 2 mzxid=2", "overwritten"),
        ("r exists /d/a 4 error=no_node", "is absent"),
        ("r exists /d/a 1 error=no_node", "is absent"),
        ("w delete /d/a 6; r exists /d/a 6 error=no_node", ""),
        (
            "w delete /d/a 6; r exists /d/a 5 error=no_node",
            "is absent",
        ),
        ("w delete /d/a 6; r exists /d/a 4 mzxid=4", "deleted znode"),
        ("w delete /d/a ?; r exists /d/a 4 mzxid=4; w reply - 6", ""),
        (r#"r children /d 2 children=["a"]"#, ""),
        ("r children /d 4 children=[]", "is absent"),
        (
            r#"r children /d 4 children=["a","b"]"#,
            "before its creation",
        ),
        (r#"r children /d 4 children=["a","a"]"#, "twice"),
        ("w create /d/a 5 error=node_exists", ""),
        ("w create /d/a 5", "is absent"),
        ("w create /d/b 5 error=no_node", "is absent"),
        ("w set /d/b 5", "before its creation"),
        ("r create /d/b 3", "started after"),
        ("w exists /d 1 mzxid=1", "follows zxid 4"),
    ];
    assert_cases("w set /d/a 4 data=2", &cases);
}

#[test]
fn unknown_outcomes_explain_only_their_own_effects() {
    let cases = [
        ("r get /d/a 9 mzxid=2 data=1", ""),
        ("r get /d/a 9 mzxid=5 data=2", ""),
        ("r get /d/a 9 mzxid=5 data=3", "no write explains"),
        ("r get /d/a 9 error=no_node", "is absent"),
        ("u delete /d/a ?; r get /d/a 9 error=no_node", ""),
        ("r get /d/a 9 error=no_node; u delete /d/a ?", "is absent"),
        ("w delete /d/a 6; r exists /d/a 9 mzxid=5", "deleted znode"),
        ("r persistent /d/a 2; r !set /d/a 5", ""),
        ("r persistent /d/a 2; r !delete /d/a 5", "no change"),
    ];
    assert_cases("u set /d/a ? data=2", &cases);
}

#[test]
fn one_shot_watches_fire_once_and_in_order() {
    let start = r#"r exists /d/a 2 mzxid=2 watch=true; r exists /d/b 2 error=no_node watch=true;
        r children /d 2 children=["a"] watch=true; r get /d/c 2 error=no_node watch=true;
        w set /d/a 3; w create /d/b 4; w set /d/a 5; w create /d/c 6"#;
    let cases = [
        ("r exists /d 2 mzxid=1", ""),
        ("r exists /d/a 5 mzxid=5", "data watch"),
        ("r !create /d/b 4; r !set /d/a 3", "follows an event"),
        ("r !set /d/a 5", "data watch"),
        ("r !set /d/a 3; r !set /d/a 3", "no watch"),
    ];
    assert_cases(start, &cases);
    let cases = [
        ("r !create /d/b 4; r !children /d 4; r set /d 7", ""),
        ("r !create /d/b 4; r set /d 7", "children watch"),
        ("r !children /d 4; r set /d 7", "absence watch"),
        (
            "r !create /d/b 4; r !children /d 4; r !set /d/a 5",
            "no watch",
        ),
    ];
    assert_cases(&format!("{start}; r !set /d/a 3"), &cases);
}

#[test]
fn persistent_watches_deliver_every_later_change() {
    let start = "w set /d/a ?; r recursive /d 0; p persistent /d 0; w reply - 3;
        w set /d/a 4; w delete /d/a 5; w create /dd 6";
    let cases = [
        ("r !set /d/a 4; r !delete /d/a 5; r set /dd 7", ""),
        ("r !set /d/a 3; r !set /d/a 4", ""),
        ("r !set /d/a 4; r set /dd 7", "did not fire"),
        ("r !delete /d/a 5", "did not fire"),
        ("r !set /d/a 4; r !set /d/a 4", "no watch"),
        ("p !children /d 5; p set /dd 7", ""),
        ("p set /dd 7", "did not fire"),
    ];
    assert_cases(start, &cases);
}

#[test]
fn restored_watches_report_missed_changes() {
    let start = r#"w set /d/a 3; w set /d/a 4; w create /d/b 5; w delete /d/b 6;
        r restore - ? seen=2 watches={"/d/a":"data","/d/b":"absence"}"#;
    let cases = [
        ("r !set /d/a 4; r reply - 2; r set /d 7", ""),
        ("r reply - 2; r set /d 7", "data watch"),
        (
            "r !set /d/a 4; r reply - 2; r create /d/b 7",
            "absence watch",
        ),
    ];
    assert_cases(start, &cases);
}
