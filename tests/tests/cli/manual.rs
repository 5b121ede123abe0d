//! The examples in the manual work as printed.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use caucus_tests::process::{self, ChildProcess};
use caucus_tests::wait::wait_until;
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

/// Returns the tutorial before its section on rebalancing, and from that section on.
fn tutorial() -> (String, String) {
    let mut basics = page("docs/start/tutorial.md");
    let section = basics.find("## Add a node under load");
    let rebalancing = basics.split_off(section.expect("the section exists"));
    (basics, rebalancing)
}

#[test]
fn tutorial_commands_print_the_documented_output() {
    if let Err(why) = programs::require(&["curl"]) {
        return report_skip(&why);
    }
    let (basics, _) = tutorial();
    let commands = commands(&basics);
    assert!(commands.len() > 10, "only {commands:?}");
    run_commands(&DevCluster::start(Options::nodes(3)), &commands);
}

#[test]
fn tutorial_adds_and_drains_a_node_without_a_failed_request() {
    if let Err(why) = programs::require(&["curl"]) {
        return report_skip(&why);
    }
    let (_, section) = tutorial();
    let commands = commands(&section);
    let readme = page("README.md");
    let in_readme = |(command, _): &&(&str, Vec<&str>)| readme.contains(*command);
    // The tutorial runs the README's four commands, one of them twice.
    assert_eq!(commands.iter().filter(in_readme).count(), 5);

    let cluster = DevCluster::start(Options::nodes(3).set("cluster.groups=3"));
    let curl = blocks(&section, "sh")[0].replace("127.0.0.1:7400", &cluster.address(1));
    assert!(curl.contains(&cluster.address(1)), "{curl}");
    let mut shell = process::command_of(Path::new("sh"), &[], &["-c", &format!("exec {curl}")]);
    shell.env("no_proxy", "*");
    let mut load = ChildProcess::start(shell, cluster.dir(), "load");
    let mut await_writes = || {
        let wanted = load.stdout().lines().count() + 20;
        wait_until("the load to make progress", COMMAND_LIMIT, || {
            assert_eq!((load.ended(), load.stderr()), (None, String::new()));
            load.stdout().lines().count() >= wanted
        });
        wanted
    };
    await_writes();
    run_commands(&cluster, &commands);
    let mut client = cluster.client(1);
    for index in 1..await_writes() {
        let read = client.request("GET", &format!("/v1/kv//load/{index}/key"), &[], b"");
        assert_eq!(read.expect("the node responds").status, 200, "key {index}");
    }
}

/// Runs commands beside the cluster's data directory, and checks their output.
fn run_commands(cluster: &DevCluster, commands: &[(&str, Vec<&str>)]) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let link = directory.path().join("caucus-dev-data");
    symlink(cluster.dir().join("data"), link).expect("the directory is writable");
    let binary = process::regular();
    let binaries = binary.parent().expect("the binary is in a directory");
    let inherited = std::env::var("PATH").expect("PATH is set");
    let path = format!("{}:{inherited}", binaries.display());
    for (command, expected) in commands {
        eprintln!("$ {command}");
        // The tutorial shows the output on a terminal.
        let mut shell =
            process::command_of(Path::new("script"), &[], &["-qec", *command, "/dev/null"]);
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
            output_matches(expected, &lines),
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
    let mut init = process::command("init 127.0.0.1 --no-context");
    process::finish(init.current_dir(directory.path())).succeeds();
    let file = directory.path().join("caucus.toml");
    std::fs::write(&file, examples[0]).expect("the directory is writable");
    let file = file.to_str().expect("the path is valid UTF-8");
    let checked = process::run(&["config", "check", "--config", file]);
    assert_eq!(checked.code, Some(0), "{}", checked.stderr);
}
