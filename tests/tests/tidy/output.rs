//! The product writes to standard output and standard error only through `caucus-process`, which handles their failures.

use caucus_tests::sources;

use crate::assert_none;

/// The owners of the streams, and code that only tests run.
const EXEMPT: [&str; 5] = [
    "deploy/caucus/process/src/stderr.rs",
    "deploy/caucus/process/src/stdout.rs",
    "deploy/caucus/server/src/logging",
    "deploy/caucus/src/pauses.rs",
    "router/etcd/wire/src/real.rs",
];

/// The macros panic after a failed write, and clap's `exit` ignores it.
const DIRECT: [&str; 5] = ["print!(", "println!(", "stdout()", "stderr()", ".exit()"];
const PRINTS: [&str; 5] = [
    "print(",
    "print_bytes(",
    "print_message(",
    "print_verbatim(",
    "print_with(",
];
const DISCARDS: [&str; 6] = ["_ = ", "drop(", ".is_err()", ".is_ok()", ".ok()", "match "];

/// These calls only query a stream.
const HARMLESS: [&str; 3] = ["().is_terminal", "Term::std", "use_stderr"];

/// Whether a line writes to a stream directly, or replaces the error of a print.
fn is_unchecked(line: &str) -> bool {
    let line = HARMLESS
        .iter()
        .fold(line.to_owned(), |line, it| line.replace(it, " "));
    let has = |patterns: &[&str]| patterns.iter().any(|it| line.contains(it));
    has(&DIRECT) || (has(&PRINTS) && has(&DISCARDS))
}

fn is_product(path: &str) -> bool {
    let is_test = path.split('/').any(|it| it == "tests") || path.ends_with("tests.rs");
    path.contains("/src/") && !is_test && !EXEMPT.iter().any(|it| path.starts_with(it))
}

#[test]
fn writes_to_the_standard_streams_are_checked() {
    let mut found = Vec::new();
    for source in sources::rust().iter().filter(|it| is_product(&it.path)) {
        let code = source.text.split("#[cfg(test)]\nmod tests {").next();
        for (at, line) in code.unwrap_or_default().lines().enumerate() {
            if !line.trim_start().starts_with("//") && is_unchecked(line) {
                found.push(format!("{}:{}", source.path, at + 1));
            }
        }
    }
    assert_none(
        "write through `caucus_process::stdout` or `stderr`, and return the error",
        &found,
    );
}

#[test]
fn unchecked_writes_are_recognized() {
    for line in [
        "eprintln!();",
        "BufWriter::new(io::stdout())",
        "_ = print_bytes(text);",
        "if print(&message).is_err() {",
        "match output.print_message(text) {",
    ] {
        assert!(is_unchecked(line), "{line}");
    }
    assert!(!is_unchecked("stdout().is_terminal()"));
    assert!(!is_unchecked("if !has_reader(print(&message))? {"));
}
