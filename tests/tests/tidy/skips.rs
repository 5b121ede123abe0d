//! Ways to skip a test that strict mode cannot see at run time: ignored tests, and early returns that report nothing.

use std::process::Command;

use caucus_tests::report_skip;
use caucus_tests::sources::{self, Function, SourceFile, functions};

use crate::assert_none;

/// The only functions that may be ignored. The first is a child process of other tests; the others are open-ended soak runs.
const IGNORED: [&str; 3] = [
    "shard/engine/tests/crash_recovery/rocks.rs: a_process_that_dies",
    "tests/tests/consistency/soak.rs: soak",
    "tests/tests/faults/power_loss.rs: soak",
];

/// Files whose functions report skips for tests elsewhere.
const SHARED_PROBES: [&str; 1] = ["router/etcd/wire/src/real.rs"];

/// Returns the ignored tests and ignored documentation examples, each with the function that follows it.
fn ignored(source: &SourceFile) -> Vec<String> {
    let is_marker = |line: &str| {
        let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
        let line = line.trim_start();
        let is_attribute = line.starts_with("#[ignore") || line.starts_with("#[cfg_attr");
        let is_example = line.starts_with("/// ```") || line.starts_with("//! ```");
        (is_attribute || is_example) && words.any(|word| word == "ignore")
    };
    let lines = source.text.lines().enumerate();
    let markers = lines.filter(|(_, line)| is_marker(line));
    let name = |(index, _)| {
        let mut all = functions(&source.text).into_iter();
        let next = all.find(|function| function.line > index);
        let next = next.map(|function| function.name).unwrap_or_default();
        format!("{}: {next}", source.path)
    };
    markers.map(name).collect()
}

fn body<'a>(lines: &'a [&'a str], function: &Function) -> &'a [&'a str] {
    &lines[function.line - 1..][..function.lines]
}

fn reports_skip(text: &str, reporters: &[String]) -> bool {
    let calls = |name: &String| {
        let call = format!("{name}(");
        let is_name = |c: char| c.is_alphanumeric() || c == '_';
        let mut found = text.match_indices(&call);
        found.any(|(at, _)| !text[..at].ends_with(is_name))
    };
    text.contains("report_skip(") || text.contains("\"SKIPPED") || reporters.iter().any(calls)
}

/// Returns the names of the functions that report a skip, directly or through one other function.
fn reporters(sources: &[&SourceFile]) -> Vec<String> {
    let mut names = Vec::new();
    for _ in 0..2 {
        let known = names.clone();
        for source in sources {
            let lines: Vec<&str> = source.text.lines().collect();
            let reports = |f: &Function| reports_skip(&body(&lines, f)[1..].concat(), &known);
            let found = functions(&source.text).into_iter().filter(reports);
            names.extend(found.map(|function| function.name));
        }
    }
    names
}

/// Returns each test's top-level `if` and `let … else` statements that return early, with their text.
fn early_returns(source: &SourceFile) -> Vec<(String, String)> {
    let lines: Vec<&str> = source.text.lines().collect();
    let depth = |line: &str| line.len() - line.trim_start().len();
    let mut found = Vec::new();
    for function in functions(&source.text) {
        let above = lines[..function.line - 1].iter().rev().map(|l| l.trim());
        let mut attributes = above.take_while(|line| line.starts_with("#["));
        if !attributes.any(|line| line == "#[test]" || line.starts_with("#[tokio::test")) {
            continue;
        }
        let body = body(&lines, &function);
        let top = depth(body[0]) + 4;
        for (index, line) in body.iter().enumerate() {
            let returns = (depth(line) == top && line.ends_with("else { return };"))
                || (depth(line) == top + 4 && line.trim() == "return;");
            let opens = |line: &&str| {
                depth(line) == top
                    && (line[top..].starts_with("if ") || line[top..].starts_with("let "))
            };
            if returns && let Some(begin) = body[..=index].iter().rposition(opens) {
                let place = format!("{}: {}", source.path, function.name);
                found.push((place, body[begin..=index].concat()));
            }
        }
    }
    found
}

/// Returns the early returns in `source` that neither report a skip nor call a function of the same test binary that
/// does.
fn silent_returns(source: &SourceFile, all: &[SourceFile]) -> Vec<String> {
    let mut found = early_returns(source);
    if !found.is_empty() {
        let (folder, _) = source
            .path
            .rsplit_once('/')
            .expect("the file is in a crate");
        let is_near = |other: &&SourceFile| {
            let is_module = !folder.ends_with("/tests") && other.path.starts_with(folder);
            is_module || other.path == source.path || SHARED_PROBES.contains(&&other.path[..])
        };
        let reporters = reporters(&all.iter().filter(is_near).collect::<Vec<_>>());
        found.retain(|(_, statement)| !reports_skip(statement, &reporters));
    }
    found.into_iter().map(|(place, _)| place).collect()
}

#[test]
fn only_listed_tests_are_ignored() {
    let found: Vec<String> = sources::rust().iter().flat_map(ignored).collect();
    assert_eq!(found, IGNORED);
}

#[test]
fn tests_that_return_early_report_a_skip() {
    let all = sources::rust();
    let silent = all.iter().flat_map(|source| silent_returns(source, &all));
    let silent: Vec<String> = silent.collect();
    assert_none("early returns without `report_skip`", &silent);
}

#[test]
fn silent_returns_and_ignored_tests_are_found() {
    let text = "fn probe() -> bool {\n    report_skip(\"no tool\");\n    false\n}\n\
        #[test]\nfn reported() {\n    if !probe() {\n        return;\n    }\n}\n\
        #[test]\nfn guard() {\n    if !other_probe() {\n        return;\n    }\n}\n\
        #[tokio::test]\n#[ignore]\nasync fn binding() {\n    let Some(_) = tool() else { return };\n}\n";
    let all = [SourceFile {
        path: "tests/tests/a.rs".to_owned(),
        text: text.to_owned(),
    }];
    let silent = ["tests/tests/a.rs: guard", "tests/tests/a.rs: binding"];
    assert_eq!(silent_returns(&all[0], &all), silent);
    assert_eq!(ignored(&all[0]), silent[1..]);
}

/// The test reruns itself as a child process, which reports a skip.
#[test]
fn a_skip_fails_its_test_only_in_strict_mode() {
    const CHILD: &str = "CAUCUS_TEST_CHILD";
    const NAME: &str = "skips::a_skip_fails_its_test_only_in_strict_mode";
    if std::env::var_os(CHILD).is_some() {
        return report_skip("no tool");
    }
    let run = |strict: &str| {
        let mut child = Command::new(std::env::current_exe().expect("the test binary"));
        child.args(["--exact", NAME]).env(CHILD, "1");
        let done = child.env("CAUCUS_TEST_STRICT", strict).output();
        done.expect("the test binary starts")
    };
    let lenient = run("0");
    assert!(lenient.status.success());
    assert!(String::from_utf8_lossy(&lenient.stderr).starts_with("SKIPPED: "));
    let strict = run("1");
    assert!(!strict.status.success());
    assert!(String::from_utf8_lossy(&strict.stdout).contains("does not allow a skip: no tool"));
}
