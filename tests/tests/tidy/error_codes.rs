//! The error table of `docs/use/http-api.md` agrees with the server's `Code` enum.

use std::collections::BTreeSet;

use caucus_tests::sources;
use tonic::codegen::http::StatusCode;

use crate::assert_none;

fn read(path: &str) -> String {
    std::fs::read_to_string(sources::root().join(path)).expect(path)
}

fn describe(name: &str, status: &str, is_retryable: bool) -> String {
    format!("{name} (status {status}, retryable: {is_retryable})")
}

/// Returns the status code of a constant such as `NOT_FOUND`.
fn status_number(constant: &str) -> String {
    let reason = constant.replace('_', " ");
    let matches = |status: &StatusCode| {
        let canonical = status.canonical_reason();
        canonical.is_some_and(|canonical| canonical.eq_ignore_ascii_case(&reason))
    };
    let mut all = (400..600).filter_map(|number| StatusCode::from_u16(number).ok());
    all.find(matches).expect(constant).as_str().to_owned()
}

/// Returns the entries of the `codes!` invocation. This crate does not link the frontend, so it reads the source.
fn defined() -> BTreeSet<String> {
    let source = read("router/http/message/src/problem.rs");
    let (_, entries) = source
        .split_once("\ncodes! {\n")
        .expect("the source invokes codes!");
    let entries = entries.lines().take_while(|line| *line != "}");
    let entries = entries.map(str::trim);
    let entries = entries.filter(|line| !line.is_empty() && !line.starts_with("//"));
    let parse = |entry: &str| {
        let words: Vec<&str> = entry.split(' ').collect();
        let status = status_number(words[2]);
        describe(words[1].trim_matches('"'), &status, words[3] == "true")
    };
    entries.map(parse).collect()
}

fn documented() -> BTreeSet<String> {
    let page = read("docs/use/http-api.md");
    let (_, table) = page
        .split_once("| status | codes |")
        .expect("the page has the error table");
    let mut found = BTreeSet::new();
    for row in table.lines().skip(2).take_while(|row| row.starts_with('|')) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        for word in cells[2].split(' ').filter(|word| word.starts_with('`')) {
            let name = word.trim_matches(['`', '¹']);
            found.insert(describe(name, cells[1], word.ends_with('¹')));
        }
    }
    found
}

#[test]
fn every_error_code_is_documented_with_its_status() {
    let (defined, documented) = (defined(), documented());
    let missing: Vec<String> = defined.difference(&documented).cloned().collect();
    assert_none("missing from the table in docs/use/http-api.md", &missing);
    let stale: Vec<String> = documented.difference(&defined).cloned().collect();
    assert_none("only in the table in docs/use/http-api.md", &stale);
}
