//! The examples in the manual work as printed.

use std::path::Path;
use std::time::Duration;

use caucus_tests::process::{self, ChildProcess};
use caucus_tests::{DevCluster, Options, programs, report_skip, sources};

const COMMAND_LIMIT: Duration = Duration::from_secs(60);
/// In expected output, matches any text within a line. On a line of its own, it matches any number of lines.
const WILDCARD: &str = "…";

fn page(path: &str) -> String {
    std::fs::read_to_string(sources::root().join(path)).expect(path)
}

/// Returns the contents of the fenced code blocks in a language.
fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let fence = format!("```{language}\n");
    let starts = page.split(fence.as_str()).skip(1);
    starts.filter_map(|rest| rest.split("```").next()).collect()
}

/// Returns each command of the `console` blocks with the lines of its expected output.
fn commands(page: &str) -> Vec<(&str, Vec<&str>)> {
    let mut found: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in blocks(page, "console").into_iter().flat_map(str::lines) {
        if let Some(command) = line.strip_prefix("$ ") {
            found.push((command, Vec::new()));
        } else {
            let (_, output) = found.last_mut().expect("a command precedes its output");
            output.push(line);
        }
    }
    found
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once(WILDCARD) else {
        return pattern == line;
    };
    line.strip_prefix(prefix).is_some_and(|rest| {
        (0..=rest.len()).any(|at| rest.get(at..).is_some_and(|end| line_matches(pattern, end)))
    })
}

fn output_matches(patterns: &[&str], lines: &[&str]) -> bool {
    match patterns.split_first() {
        None => lines.is_empty(),
        Some((first, rest)) if *first == WILDCARD => {
            (0..=lines.len()).any(|at| output_matches(rest, &lines[at..]))
        }
        Some((first, rest)) => {
            lines.first().is_some_and(|line| line_matches(first, line))
                && output_matches(rest, &lines[1..])
        }
    }
}

#[test]
fn wildcards_match_text_and_lines() {
    assert!(output_matches(&["a … c", "…", "z"], &["a é c", "z"]));
    assert!(output_matches(&["…", "z"], &["x", "y", "z"]));
    assert!(!output_matches(&["a…c"], &["a", "c"]));
    assert!(!output_matches(&["a…c"], &["abcd"]));
    assert!(!output_matches(&["a"], &["a", "b"]));
}

#[test]
fn tutorial_commands_print_the_documented_output() {
    if let Err(why) = programs::require(&["curl"]) {
        return report_skip(&why);
    }
    let tutorial = page("docs/start/tutorial.md");
    let commands = commands(&tutorial);
    assert!(commands.len() > 10, "only {commands:?}");

    let cluster = DevCluster::start(Options::nodes(3));
    let directory = tempfile::tempdir().expect("a temporary directory");
    let binary = process::regular();
    let binaries = binary.parent().expect("the binary is in a directory");
    let inherited = std::env::var("PATH").expect("PATH is set");
    let path = format!("{}:{inherited}", binaries.display());
    for (command, expected) in commands {
        eprintln!("$ {command}");
        // The tutorial shows the output on a terminal.
        let mut shell =
            process::command_of(Path::new("script"), &[], &["-qec", command, "/dev/null"]);
        shell
            .current_dir(directory.path())
            .envs([("SHELL", "/bin/sh"), ("TERM", "dumb")])
            .env("PATH", &path)
            .env("no_proxy", "*")
            .env("CAUCUS_ENDPOINTS", format!("http://{}", cluster.address(1)));
        let mut child = ChildProcess::start(shell, cluster.dir(), "tutorial");
        let code = child.wait(COMMAND_LIMIT);
        assert_eq!(code, Some(0), "`{command}` failed: {}", child.stdout());
        let output = child.stdout();
        let lines: Vec<&str> = output.lines().collect();
        assert!(
            output_matches(&expected, &lines),
            "`{command}` printed:\n{output}\nThe tutorial shows:\n{}",
            expected.join("\n")
        );
    }
}

#[test]
fn production_configuration_is_valid() {
    let checklist = page("docs/operate/production.md");
    let examples = blocks(&checklist, "toml");
    assert_eq!(examples.len(), 1, "expected one complete configuration");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("caucus.toml");
    std::fs::write(&file, examples[0]).expect("the directory is writable");
    let file = file.to_str().expect("the path is valid UTF-8");
    let checked = process::run(&["config", "check", "--config", file]);
    assert_eq!(checked.code, Some(0), "{}", checked.stderr);
}
