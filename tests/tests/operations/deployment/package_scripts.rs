//! The shell commands of the package and the unit, with stand-ins for systemd's programs.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use caucus_tests::ports;
use caucus_tests::process::{ChildProcess, Finished, command, finish, regular, run, run_at};
use caucus_tests::wait::{LIMIT, wait_until};

use super::{config, deployed, is_ready, plain, text};

fn write(file: &Path, text: &str) {
    fs::write(file, text).expect("the test directory is writable");
}

/// Runs the script of an upgrade with `dir` as /etc/caucus, while the unit runs with these `Environment=` assignments.
fn configure(dir: &Path, unit_environment: &str) -> Finished {
    let stand_ins = r#"
        systemctl() { case $* in *MainPID*) echo 1 ;; *Environment*) echo "$UNIT_ENVIRONMENT" ;; esac; }
        timeout() { echo "called: $*"; }
    "#;
    let script = text(&deployed("debian/postinst"))
        .replace("systemd-sysusers", ":")
        .replace("/run/systemd/system", "/")
        .replace("/usr/bin/caucus", plain(&regular()))
        .replace("=/etc/caucus", &format!("={}", plain(dir)));
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        &format!("{stand_ins}{script}"),
        "postinst",
        "configure",
        "0.6.0",
    ]);
    finish(shell.env("UNIT_ENVIRONMENT", unit_environment))
}

#[test]
fn an_upgrade_restarts_a_node_only_if_it_will_start() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let (dir, port) = (dir.path(), ports::free_base(1));
    let (file, environment) = (dir.join("caucus.toml"), dir.join("environment"));
    write(&file, &config(&dir.join("data"), port, 1));
    let _node =
        ChildProcess::start_nodes(command(&["server", "--config", plain(&file)]), dir, "node");
    wait_until("the node to be ready", LIMIT, || is_ready(port));
    let restarts = |unit: &str| assert!(configure(dir, unit).succeeds().contains("try-restart"));
    let refuses = |unit: &str, line: &str| {
        let refused = configure(dir, unit);
        refused.assert_stderr(1, &[line, "dpkg --configure caucus"]);
        assert!(!refused.stdout.contains("try-restart"));
    };
    restarts("");

    // Only the check reads these addresses. The node stays on loopback.
    let exposed =
        format!("CAUCUS_LISTEN_CLIENT=0.0.0.0:{port} CAUCUS_LISTEN_ADVERTISE_CLIENT=node:{port}");
    refuses(&exposed, "CAUCUS_SECURITY_OPEN=clients");
    write(&environment, "# open\nCAUCUS_SECURITY_OPEN = 'clients'\n");
    restarts(&exposed);

    // These settings are valid, but require the authentication that the cluster has disabled.
    write(&environment, "CAUCUS_SECURITY_PLAINTEXT_CLIENTS=true\n");
    refuses(&exposed, "authentication is disabled");
    let endpoint = format!("127.0.0.1:{port}");
    run_at(
        &endpoint,
        "user set root --roles root --new-password secret",
    )
    .succeeds();
    run_at(&endpoint, "auth enable").succeeds();
    restarts(&exposed);
}

#[test]
fn the_unit_takes_over_a_secret_and_tolerates_its_absence() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let (file, unit) = (
        dir.path().join("cluster.secret"),
        text(&deployed("systemd/caucus.service")),
    );
    for setting in ["ExecStartPre=+", "ExecReload=+"] {
        let line = unit.lines().find_map(|line| line.strip_prefix(setting));
        let line = line.expect("a privileged command").replace("$$", "$");
        let line = line
            .replace("/etc/caucus", plain(dir.path()))
            .replace("chown", "echo");
        let execute = || finish(Command::new("sh").args(["-c", &line])).succeeds();
        assert_eq!(execute(), "");
        run(&["secret", "create", "--file", plain(&file)]).succeeds();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).expect("the file exists");
        assert_eq!(execute(), format!("caucus:caucus {}\n", plain(&file)));
        let metadata = fs::metadata(&file).expect("the file exists");
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
        fs::remove_file(&file).expect("the file exists");
    }
}
