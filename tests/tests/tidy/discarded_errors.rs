//! Server code that discards the error of an operation states its reason in a comment.

use caucus_tests::sources;

use crate::assert_none;
use crate::shared_state::is_server_code;

/// These calls fail only when a wait ends, or when the other side of a channel is gone.
const WAITS: [&str; 6] = [
    "timeout(",
    "timeout_at(",
    ".changed()",
    ".wait_for(",
    ".send(",
    "run_until_cancelled(",
];

/// Whether the code that starts with `line` ignores an awaited result, skips an error, or logs it at the debug level.
fn discards(line: &str, statement: &str) -> bool {
    let is_ignored =
        line.starts_with("_ = ") || line.starts_with("let _ = ") || line.contains("{ _ = ");
    if is_ignored && !line.contains("=>") {
        return statement.contains(".await") && !WAITS.iter().any(|it| statement.contains(it));
    }
    if line.contains("debug!(") {
        let fields = statement
            .split("debug!(")
            .nth(1)
            .and_then(|it| it.split('"').next());
        return fields.is_some_and(|it| it.contains("error") || it.contains("failure"));
    }
    let arm = line.split_once("Err(_) => ").map_or("", |(_, arm)| arm);
    ["sleep(", "continue", "return,"]
        .iter()
        .any(|it| arm.starts_with(it))
}

/// Returns the numbers of the lines that discard an error without a comment in the three lines above.
fn unexplained(text: &str) -> Vec<usize> {
    let code = text.split("#[cfg(test)]\nmod tests {").next();
    let lines: Vec<&str> = code.unwrap_or_default().lines().map(str::trim).collect();
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let rest = lines[at..lines.len().min(at + 8)].concat();
        let above = &lines[at.saturating_sub(3)..=at];
        if discards(line, rest.split(';').next().unwrap_or_default())
            && !above.iter().any(|it| it.starts_with("// "))
        {
            found.push(at + 1);
        }
    }
    found
}

#[test]
fn discarded_errors_have_a_reason() {
    let mut found = Vec::new();
    for source in sources::rust() {
        if is_server_code(&source) || source.path.starts_with("deploy/caucus/backup/src/") {
            let lines = unexplained(&source.text).into_iter();
            found.extend(lines.map(|line| format!("{}:{line}", source.path)));
        }
    }
    assert_none(
        "report the error with `BackgroundTask`, or state the reason in a comment",
        &found,
    );
}

#[test]
fn discarded_errors_are_recognized() {
    for code in [
        "_ = store\n.revoke(id)\n.await;",
        "tracing::debug!(\n%error, \"failed\");",
        "Err(_) => continue,",
    ] {
        assert_eq!(unexplained(code), [1], "{code}");
        assert!(unexplained(&format!("// The reason.\n{code}")).is_empty());
    }
    assert!(unexplained("_ = timeout(limit, changed).await;").is_empty());
}
