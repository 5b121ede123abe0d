//! Output on a pseudo-terminal, which `script` from util-linux provides.

mod live;

use std::path::Path;
use std::process::Command;

use caucus_tests::process::{caucus, command_of, finish, run_at};
use caucus_tests::{DevCluster, Options};

/// Text that would set the window title, clear the screen and reverse the line.
const CONTROLS: &str = "a\x1b]0;t\x07\u{9b}2J\u{202e}z";
const ESCAPED: &str = r"a\u001b]0;t\u0007\u009b2J\u202ez";

/// Returns a command that runs `caucus` on a terminal without color. A shell expands `args`.
fn on_terminal(cluster: &DevCluster, args: &str) -> Command {
    let line = format!("stty rows 30 cols 100; exec \"$BINARY\" {args}");
    let mut command = command_of(Path::new("script"), &[], &["-qefc", &line, "/dev/null"]);
    command
        .current_dir(cluster.dir())
        .env("BINARY", caucus())
        .env("CAUCUS_ENDPOINTS", cluster.endpoints())
        .envs([
            ("SHELL", "/bin/sh"),
            ("TERM", "xterm"),
            ("NO_COLOR", "1"),
            ("TEXT", CONTROLS),
        ]);
    command
}

fn output(command: &mut Command) -> String {
    finish(command).succeeds().replace("\r\n", "\n")
}

/// Asserts that the parts between the `…` of a pattern appear in order. All whitespace counts as one space.
fn assert_shows(shown: &str, pattern: &str) {
    let words = shown.split_whitespace().collect::<Vec<_>>().join(" ");
    let found = pattern
        .split('…')
        .try_fold(words.as_str(), |rest, part| Some(rest.split_once(part)?.1));
    assert!(found.is_some(), "expected `{pattern}` in:\n{shown}");
}

#[test]
fn commands_show_their_views() {
    let cluster = DevCluster::start(Options::nodes(1).set("node.name=alpha"));
    let cases: Vec<_> = include_str!("views.txt").lines().collect();
    assert!(cases.len() > 60);
    for case in cases {
        eprintln!("{case}");
        let (args, pattern) = case.split_once(" => ").expect("ARGS => PATTERN");
        assert_shows(&output(&mut on_terminal(&cluster, args)), pattern);
    }
    // The exit code of `doctor` depends on the load of the machine.
    let doctor = finish(&mut on_terminal(&cluster, "doctor --watch 1"));
    assert_shows(&doctor.stdout, "running the checks…ok … checks ");
    finish(&mut on_terminal(&cluster, "backup create -")).assert_stderr(2, &[]);
}

#[test]
fn a_push_shows_its_diff_only_to_a_person() {
    let cluster = DevCluster::start(Options::nodes(1));
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("a.txt"), "swordfish").expect("a file");
    for (option, ci, is_shown) in [
        ("", "", true),
        ("--no-diff", "", false),
        ("", "true", false),
    ] {
        let args = format!(
            "config push {} app --dry-run {option}",
            dir.path().display()
        );
        let shown = output(on_terminal(&cluster, &args).env("CI", ci));
        assert_eq!(shown.contains("swordfish"), is_shown, "{shown}");
    }
}

#[test]
fn stored_text_is_escaped_only_on_a_terminal() {
    let cluster = DevCluster::start(Options::nodes(1));
    for args in [
        "config set app/a $TEXT --comment $TEXT",
        "config set app/a other",
        "service register web one --address 127.0.0.1 --port 1 --ttl 600",
        "service heartbeat web one --note $TEXT",
    ] {
        output(&mut on_terminal(&cluster, args));
    }
    for (code, args) in [
        (0, "kv put /x/$TEXT $TEXT"),
        (0, "kv get /x/$TEXT"),
        (0, "kv get /x/$TEXT -o json"),
        (0, "kv list /x/"),
        (0, "kv export --prefix /x/"),
        (0, "watch --prefix /x/ --from 1 --count 1"),
        (0, "txn --then 'get /x/*'"),
        (0, "config get app/a --version 1"),
        (0, "config diff app/a 1 2"),
        (0, "service list web"),
        (2, "kv import $TEXT"),
    ] {
        let finished = finish(&mut on_terminal(&cluster, args));
        assert_eq!(finished.code, Some(code), "{args}: {finished:?}");
        assert_shows(&finished.stdout, ESCAPED);
        for control in ["\x1b]", "\x07", "\u{9b}", "\u{202e}"] {
            assert!(!finished.stdout.contains(control), "{args}: {finished:?}");
        }
    }
    let piped = run_at(&cluster.endpoints(), &format!("kv get /x/{CONTROLS}"));
    assert_eq!(piped.succeeds(), CONTROLS);
}

#[test]
fn the_environment_selects_color_and_plain_output() {
    let cluster = DevCluster::start(Options::nodes(1));
    for (no_color, term, has_color) in [
        ("", "xterm", true),
        ("1", "xterm", false),
        ("", "dumb", false),
    ] {
        let shown = output(
            on_terminal(&cluster, "node list").envs([("NO_COLOR", no_color), ("TERM", term)]),
        );
        assert_eq!(shown.contains('\x1b'), has_color, "{shown:?}");
    }
    let piped = |args: &str| run_at(&cluster.endpoints(), args).succeeds();
    assert!(piped("node list").starts_with("client_address "));
    assert_eq!(piped("user list"), "");
    assert_eq!(
        piped("cluster status --wait --wait-timeout 60"),
        "healthy\n"
    );
    for (args, pattern) in [
        (
            "kv put /a b",
            "create_revision … key /a revision … version 1",
        ),
        (
            "kv history /a",
            "content_type create_revision key revision value version text/plain",
        ),
        ("watch /a --from 1 --count 1", " put /a b"),
        ("top", "bytes group reads_per_s writes_per_s"),
    ] {
        assert_shows(&piped(args), pattern);
    }
    for args in ["route list", "topic list", "user list"] {
        assert_eq!(
            output(on_terminal(&cluster, args).env("CAUCUS_PLAIN", "1")),
            piped(args)
        );
        let json = format!("{args} -o json");
        assert_eq!(output(&mut on_terminal(&cluster, &json)), piped(&json));
    }
}
