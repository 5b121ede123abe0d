//! Runs the rolling restart of `docs/operate/upgrades.md`, as written, while clients write.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use caucus_tests::process::{ChildProcess, caucus, run_at};
use caucus_tests::servers::{NodeClock, Servers};
use caucus_tests::wait::{LIMIT, wait_for};

use crate::health::repository;

/// A fake for `ssh HOST systemctl restart caucus`. It returns as soon as the new process exists, which is earlier than
/// systemd does.
const SSH: &str = "#!/bin/sh
dir=$(dirname \"$0\")
touch \"$dir/restart-$1\"
while [ -e \"$dir/restart-$1\" ]; do sleep 0.05; done
";

/// Returns the first shell block of the section.
fn documented_commands() -> String {
    let page = fs::read_to_string(repository("docs/operate/upgrades.md")).expect("the page exists");
    let (_, section) = page
        .split_once("\n## Rolling restart\n")
        .expect("the section exists");
    let (_, block) = section.split_once("```sh\n").expect("a shell block");
    let (commands, _) = block.split_once("```").expect("the end of the block");
    commands.to_owned()
}

/// Runs the commands and returns their exit code, their output and the nodes that they restarted. Node `lost` is
/// stopped and never started again.
fn restart(servers: &mut Servers, commands: &str, lost: Option<u32>) -> (i32, String, Vec<u32>) {
    let dir = servers.dir().to_owned();
    fs::write(dir.join("ssh"), SSH).expect("the directory is writable");
    fs::set_permissions(dir.join("ssh"), fs::Permissions::from_mode(0o755)).expect("a file");
    let binary = caucus();
    let inherited = std::env::var("PATH").expect("a search path");
    let binaries = binary.parent().expect("a directory");
    let mut shell = Command::new("sh");
    shell.args(["-c", commands]);
    shell.env(
        "PATH",
        format!("{}:{}:{inherited}", dir.display(), binaries.display()),
    );
    shell.env("CAUCUS_ENDPOINTS", servers.endpoints());
    let mut shell = ChildProcess::start(shell, &dir, "rolling-restart");
    let mut restarted = Vec::new();
    let status = wait_for("the procedure to finish", 3 * LIMIT, || {
        for node in servers.nodes() {
            let request = dir.join(format!("restart-node-{node}"));
            if request.exists() {
                servers.stop(node);
                if lost != Some(node) {
                    servers.spawn(node, NodeClock::Right);
                }
                restarted.push(node);
                fs::remove_file(request).expect("the request exists");
            }
        }
        shell.ended()
    });
    let code = status.code().expect("an exit code");
    (code, shell.stdout() + &shell.stderr(), restarted)
}

/// Stops the writer on every exit from its scope, a panic included.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn the_documented_procedure_fails_no_request_and_stops_at_a_lost_node() {
    let mut servers = Servers::start(3, "");
    let (endpoints, is_done) = (servers.endpoints(), AtomicBool::new(false));
    let commands = documented_commands();
    let write = |writer: u32| {
        let mut writes = 0;
        while !is_done.load(Ordering::Relaxed) {
            let key = format!("/rolling/{writer}-{}/key", writes % 16);
            run_at(&endpoints, &format!("kv put {key} {writes}")).succeeds();
            let read = run_at(&endpoints, &format!("kv get {key}")).succeeds();
            assert_eq!(read.trim(), writes.to_string());
            writes += 1;
        }
        assert!(writes >= 16, "only {writes} writes");
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        scope.spawn(|| write(1));
        scope.spawn(|| write(2));
        let (code, output, restarted) = restart(&mut servers, &commands, None);
        assert_eq!((code, restarted), (0, vec![1, 2, 3]), "{output}");
        assert!(output.ends_with("healthy\n"), "{output}");

        assert!(commands.contains("--wait-timeout 300"), "{commands}");
        let impatient = commands.replace("--wait-timeout 300", "--wait-timeout 8");
        let (code, output, restarted) = restart(&mut servers, &impatient, Some(1));
        assert_eq!((code, restarted), (1, vec![1]), "{output}");
        assert!(output.contains("node 2 is not safe to stop"), "{output}");
        assert!(output.contains("node 1 is silent"), "{output}");
    });
    // Stopping a node that is already down reduces availability no further.
    run_at(&endpoints, "node safe-to-stop 1 --wait --wait-timeout 60").succeeds();
    run_at(&endpoints, "node safe-to-stop 9 --wait").fails(1, &["no node `9`"]);

    // A node that was just killed still has a report that is less than a second old, but must not count as available.
    servers.revive(1, NodeClock::Right);
    run_at(&endpoints, "node safe-to-stop 2 --wait --wait-timeout 60").succeeds();
    servers.kill(3);
    assert_eq!(run_at(&endpoints, "node safe-to-stop 2").code, Some(1));
}
