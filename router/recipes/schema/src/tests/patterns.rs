//! The patterns that need the interpreter.

use std::time::Duration;

use serde_json::json;

use super::{check, check_bytes, fields};
use crate::Error;
use crate::interpreter::Interpreted;

#[test]
fn patterns_follow_ecma_262() {
    // Pydantic generates the first two patterns for `Decimal`, the second one with `max_digits=5, decimal_places=2`.
    for (pattern, matching, other) in [
        (
            r"^(?!^[-+.]*$)[+-]?0*\d*\.?\d*$",
            "1 -1.50 .5 +007.",
            "- +. 1e3 1.2.3 ٣",
        ),
        (
            r"^(?!^[-+.]*$)[+-]?0*(?:\d{0,3}|(?=[\d.]{1,6}0*$)\d{0,3}\.\d{0,2}0*$)",
            "123.45 1 0.10",
            ". -",
        ),
        (r"^(?=.*\d)(?=.*[a-z]).{4,}$", "abc1 1é2x", "abcd a1 1234"),
        (r"(?<![a-z]+-)\d(?<=x.)", "x1 -x1", "y1 1"),
        (r"^(?:(?!ab(?!c)).)*$", "ba abc", "ab abcab"),
        (
            r"^(?!x)(a+)+$",
            "aaaa",
            "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa!",
        ),
        (r"^(?i)é[^b]$", "Éa éC", "éB éb ea"),
        (r"^(?i:a)b$", "Ab", "AB"),
        (r"^(?:\p{L}{1,999}-){2,999}$", "é-ab-", "é- 1-2-"),
    ] {
        let schema = json!({"pattern": pattern});
        for text in matching.split(' ') {
            assert!(fields(&schema, &json!(text)).is_empty(), "{pattern} {text}");
        }
        for text in other.split(' ') {
            let error = check(&schema, &json!(text)).expect_err(text).to_string();
            assert!(
                error.ends_with(&format!("does not match \"{pattern}\"")),
                "{error}"
            );
        }
    }
}

#[test]
fn patterns_may_use_the_syntax_of_annex_b() {
    for (pattern, matching, other) in [
        (r"^[\w-.]+$", "a-b.c", "a,b"),
        (r"^[+-\d]+$", "+-1", ","),
        (r"^(?!-)[^\s-_]{2}$", "ab", "a-"),
        (r"^\${[a-z]+}$", "${ab}", "$ab"),
        (r"^{{.{1,2}}}]$", "{{ab}}]", "{{abc}}]"),
        (r"^a{,2}$", "a{,2}", "aa"),
        (r"^\é\i\k\xg\u1[\B\<]$", "éikxgu1<", "éikxgu1b"),
        (r"^(a)\101\8[\1]\400$", "aA8\u{1} 0", "aA8a 0"),
        (r"^\c1[\c1]$", "\\c1\u{11}", "c11"),
        (r"^[\p{L}-.]+$", "é-.", "{"),
    ] {
        let schema = json!({"pattern": pattern, "patternProperties": {pattern: false}});
        assert!(check(&schema, &json!(matching)).is_ok(), "{pattern}");
        assert!(check(&schema, &json!(other)).is_err(), "{pattern}");
        assert!(check(&schema, &json!({matching: 1})).is_err(), "{pattern}");
        assert!(check(&schema, &json!({other: 1})).is_ok(), "{pattern}");
    }
    for pattern in [r"[\w-.", "[z-a]", "{1}", "a{2,1}", "a\\", r"a\Z", r"\1{(a)"] {
        let result = check(&json!({"pattern": pattern}), &json!(1));
        assert!(
            matches!(result, Err(Error::InvalidSchema { .. })),
            "{pattern}"
        );
    }
}

#[test]
fn lookaround_selects_field_names() {
    let schema = json!({
        "patternProperties": {"^(?!x-)": {"type": "integer"}, "^(?!x)": {"minimum": 1}, "(?<=q)z": false},
        "additionalProperties": {"type": "string"},
    });
    assert!(fields(&schema, &json!({"a.(": 1, "": 2, "x-a": "b", "\n#é -": 3})).is_empty());
    assert_eq!(
        fields(&schema, &json!({"a|b": "1", "c": 0, "x-a": 1})),
        ["/a|b", "/c", "/x-a"]
    );
}

#[test]
fn interpreted_patterns_are_bounded() {
    let slow = json!({"pattern": "(?=a)(?:(?:a?){99999}b?){99999}c"}).to_string();
    let result = check_bytes(
        slow.into(),
        &json!(format!("b{}", "ab".repeat(30_000))),
        Duration::from_millis(1),
    );
    assert!(
        matches!(result, Err(Error::ValidationLimit { .. })),
        "{result:?}"
    );
    let long = "a".repeat(40_000);
    for (schema, value, cause) in [
        (
            json!({"pattern": "(?=a)"}),
            json!(long.repeat(2)),
            "more than 65536 bytes",
        ),
        (
            json!({"patternProperties": {"(?=a)": true}}),
            json!({&long: {format!("{long}b"): 1}}),
            "field names",
        ),
        (
            json!({"pattern": "(a+)\\1"}),
            json!(1),
            "backreferences are not supported",
        ),
        (
            json!({"pattern": "(?<n>a)\\k<n>"}),
            json!(1),
            "backreferences are not supported",
        ),
        (
            json!({"pattern": "(?=a"}),
            json!(1),
            "`#/pattern`: the pattern is malformed: unclosed group",
        ),
        (
            json!({"pattern": "(?s)."}),
            json!(1),
            "the inline flag `s` is not supported",
        ),
    ] {
        let error = check(&schema, &value).expect_err(cause).to_string();
        assert!(error.contains(cause), "{error}");
    }
}

/// The reference engine deviates from ECMA-262 if a lookbehind contains an assertion, so those have fixed cases.
fn random_pattern(rng: &mut fastrand::Rng, depth: u32, is_behind: bool) -> String {
    let atoms = [
        "a", "b", "é", ".", "[^a]", "\\d", "^", "$", "\\b", "\\B", "",
    ];
    if depth == 0 {
        let count = if is_behind { 6 } else { atoms.len() };
        return atoms[rng.usize(..count)].to_owned();
    }
    let forms = [
        "LR",
        "LR",
        "(L|R)",
        "(L)*R",
        "L(R)+",
        "(L)?R",
        "(L){2}R",
        "(LR){1,3}",
        "(?=L)R",
        "(?!L)R",
        "L(?<=R)",
        "L(?<!R)",
    ];
    let form = forms[rng.usize(..if is_behind { 8 } else { forms.len() })];
    let left = random_pattern(rng, depth - 1, is_behind);
    let right = random_pattern(rng, depth - 1, is_behind || form.contains("(?<"));
    form.replace('L', &left).replace('R', &right)
}

#[test]
fn assertions_inside_a_lookbehind_follow_ecma_262() {
    for (pattern, matching, other) in [
        (r"(?<=[^a](?<=\b)()*\d)(?:$|[^a])", "-1-", "1-b-a"),
        (r"(?<=^a+)b", "aab", "cab"),
        (r"(?<=a(?=b).)c", "abc", "acc"),
        (r"(?<!\Ba)b", "-ab", "cab"),
        (r"(?<=(?<!a)b+)c", "abbc", "abc"),
    ] {
        let interpreted = Interpreted::new(pattern).expect("the pattern is valid");
        assert!(interpreted.is_match(matching), "{pattern} on {matching}");
        assert!(!interpreted.is_match(other), "{pattern} on {other}");
    }
}

#[test]
fn the_interpreter_agrees_with_a_backtracking_engine() {
    let (mut matched, mut unmatched) = (0, 0);
    for seed in 0..500 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let pattern = random_pattern(rng, 3, false);
        let interpreted = Interpreted::new(&pattern).expect("the pattern is valid");
        // That engine rejects some lookbehinds.
        let Ok(plain) = jsonschema::validator_for(&json!({"pattern": pattern})) else {
            continue;
        };
        for _ in 0..10 {
            let text: String = (0..rng.usize(..6))
                .map(|_| ['a', 'b', 'é', '1', '-'][rng.usize(..5)])
                .collect();
            let is_match = interpreted.is_match(&text);
            assert_eq!(
                is_match,
                plain.is_valid(&json!(text)),
                "{pattern} on {text}"
            );
            matched += u32::from(is_match);
            unmatched += u32::from(!is_match);
        }
    }
    assert!(matched > 300 && unmatched > 300, "{matched} {unmatched}");
}
