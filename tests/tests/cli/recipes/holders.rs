//! Holders detect a loss, and `caucus lock` and `elect` supervise all processes of their command.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use caucus_tests::process::{self, ChildProcess, is_alive};
use caucus_tests::wait::{LIMIT, Stopwatch, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use rustix::process::Signal;

use super::{block_on, json, run, sdk};

/// Starts a child, a child in another session and an orphan, and prints their PIDs, the script's own, and the key.
const WORKERS: &str = "sleep 300 & a=$!; setsid sleep 300 & b=$!; c=$(setsid sleep 300 >/dev/null & echo $!); \
    echo \"<$a $b $c $$|$CAUCUS_LOCK_KEY$CAUCUS_ELECTION_KEY>\"";

/// Waits until the holder forwards signals. Its handlers for job control start after the command does.
const SUPERVISED: &str =
    "trap 'forwarded=1' USR2; kill -USR2 $PPID; until [ $forwarded ]; do sleep 0.01; done";

/// Returns a shell command, in which `$JOB` is a script that starts the workers between `before` and `after`.
fn shell(cluster: &DevCluster, line: &str, before: &str, after: &str) -> Command {
    let mut command = process::command_of(Path::new("sh"), &[], &["-c", line]);
    command
        .env("BINARY", process::caucus())
        .env("CAUCUS_ENDPOINTS", cluster.endpoints())
        .env("JOB", format!("{SUPERVISED}\n{before}\n{WORKERS}\n{after}"))
        .process_group(0);
    command
}

struct RunningHolder {
    process: ChildProcess,
    pids: Vec<u32>,
    key: String,
}

impl RunningHolder {
    fn start(cluster: &DevCluster, args: &str, before: &str, after: &str) -> RunningHolder {
        let line = format!("exec \"$BINARY\" {args} -- sh -c \"$JOB\"");
        RunningHolder::of(cluster, shell(cluster, &line, before, after), args)
    }

    fn of(cluster: &DevCluster, command: Command, name: &str) -> RunningHolder {
        let process = ChildProcess::start(command, cluster.dir(), name);
        let (pids, key) = wait_for("the workers", LIMIT, || {
            let output = process.stdout();
            let (printed, _) = output.split_once('<')?.1.split_once('>')?;
            let (pids, key) = printed.split_once('|')?;
            let pids = pids.split(' ').map(|pid| pid.parse().expect("a PID"));
            Some((pids.collect(), key.to_owned()))
        });
        RunningHolder { process, pids, key }
    }

    fn await_output(&self, text: &str) {
        wait_until(text, LIMIT, || self.process.stdout().contains(text));
    }

    fn survivors(&self) -> usize {
        self.pids.iter().filter(|pid| is_alive(**pid)).count()
    }

    #[track_caller]
    fn assert_ends(&mut self, code: i32) {
        let ended = (self.process.wait(LIMIT), self.survivors());
        assert_eq!(ended, (Some(code), 0), "{}", self.process.stderr());
    }
}

fn is_suspended(pid: &u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") T "))
}

#[test]
fn holders_end_all_processes_of_their_command() {
    let cluster = DevCluster::start(Options::nodes(1));
    caucus_tests::parts!(
        a_deleted_key_ends_each_kind(&cluster),
        sdk_guards_follow_their_key(&cluster),
        the_release_awaits_the_last_worker(&cluster),
        only_a_normal_exit_leaves_daemons(&cluster),
        inherited_children_are_left_alone(&cluster),
        ignored_signals_stay_ignored(&cluster),
        a_job_that_outsleeps_its_lease_is_killed(&cluster),
        a_command_keeps_its_terminal(&cluster),
    );
}

/// With this TTL, the longest one, no keepalive and no periodic read can detect the deletion.
fn a_deleted_key_ends_each_kind(cluster: &DevCluster) {
    for kind in ["lock a", "lock a --read", "lock a --permits 2", "elect a"] {
        let args = format!("{kind} --ttl 9000000000");
        let cleanup = "trap 'sleep 0.1; echo cleaned; exit' TERM";
        let mut holder = RunningHolder::start(cluster, &args, cleanup, "wait");
        run(cluster, &["kv", "del", &holder.key]);
        holder.assert_ends(1);
        holder.await_output("cleaned");
    }
}

fn sdk_guards_follow_their_key(cluster: &DevCluster) {
    block_on(async {
        let (client, ttl) = (sdk(cluster), Duration::from_secs(3));
        let lock = client.lock("sdk").ttl(ttl).acquire().await.expect("a lock");
        let term = client.election("sdk").ttl(ttl).lead().await;
        let term = term.expect("a leadership");
        for key in [lock.key(), term.key()] {
            client.delete(key).await.expect("a deletion");
        }
        let lost = async { tokio::join!(lock.lost(), term.lost()) };
        tokio::time::timeout(LIMIT, lost).await.expect("a loss");
        assert!(!lock.lease().is_alive() && !term.lease().is_alive());
    });
}

fn the_release_awaits_the_last_worker(cluster: &DevCluster) {
    let after = "trap - TERM; trap 'echo notified' USR1; echo ready; until wait; do :; done";
    let mut holder = RunningHolder::start(cluster, "lock b", "trap '' TERM", after);
    holder.await_output("ready");
    holder.process.signal(Signal::USR1);
    holder.await_output("notified");
    assert_eq!(holder.survivors(), 4);
    let signalled = Stopwatch::start();
    holder.process.signal(Signal::TERM);
    run(cluster, "lock b -- true");
    assert_eq!(holder.survivors(), 0);
    assert!(signalled.elapsed() >= Duration::from_secs(5));
    holder.assert_ends(143);
}

fn only_a_normal_exit_leaves_daemons(cluster: &DevCluster) {
    RunningHolder::start(cluster, "lock c", "", "kill -KILL $$").assert_ends(137);
    let mut holder = RunningHolder::start(cluster, "lock c", "", "exit 3");
    assert_eq!(holder.process.wait(LIMIT), Some(3));
    assert_eq!(holder.survivors(), 3);
    for pid in &holder.pids[..3] {
        process::send(*pid, Signal::KILL);
    }
}

fn inherited_children_are_left_alone(cluster: &DevCluster) {
    let line = "sleep 300 & echo $! >&2; exec \"$BINARY\" lock d -- sh -c \"$JOB\"";
    let mut holder = RunningHolder::of(cluster, shell(cluster, line, "", "wait"), "inherited");
    let inherited = holder.process.stderr().trim().parse().expect("a PID");
    holder.process.signal(Signal::TERM);
    holder.assert_ends(143);
    assert!(is_alive(inherited));
    process::send(inherited, Signal::KILL);
}

/// `nohup` relies on this.
fn ignored_signals_stay_ignored(cluster: &DevCluster) {
    let line = "trap '' HUP; exec \"$BINARY\" lock g -- sh -c 'kill -HUP $PPID $$; exit 3'";
    let mut holder = ChildProcess::start(shell(cluster, line, "", ""), cluster.dir(), "nohup");
    assert_eq!(holder.wait(LIMIT), Some(3), "{}", holder.stderr());
}

fn a_job_that_outsleeps_its_lease_is_killed(cluster: &DevCluster) {
    let traps = "trap '' TSTP; trap 'echo resumed' TERM";
    let mut holder = RunningHolder::start(cluster, "lock e --ttl 4", traps, "wait");
    holder.process.signal(Signal::TSTP);
    run(cluster, "lock e -- true");
    assert!(holder.pids.iter().all(is_suspended));
    holder.process.signal(Signal::CONT);
    holder.assert_ends(1);
    assert!(!holder.process.stdout().contains("resumed"));
}

/// An interactive shell runs the holder on a pseudo-terminal.
fn a_command_keeps_its_terminal(cluster: &DevCluster) {
    for is_typed in [true, false] {
        let (input, mut keyboard) = std::io::pipe().expect("a pipe");
        let mut press = |keys: &str| keyboard.write_all(keys.as_bytes()).expect("a write");
        let line =
            "SHELL=/bin/sh HISTFILE= exec script -qefc 'exec bash --norc --noediting -i' /dev/null";
        let trap = "trap 'caught=1' INT";
        let after = "until [ $caught ]; do sleep 0.1; done; trap - INT; echo interrupted; \
            while read line; do eval \"$line\"; done";
        let mut command = shell(cluster, line, trap, after);
        command.stdin(input);
        press("\"$BINARY\" lock f --ttl 600 -- sh -c \"$JOB\"\n");
        let mut holder = RunningHolder::of(cluster, command, "terminal");
        press("\x03");
        holder.await_output("interrupted");
        press("\x1a");
        holder.await_output("Stopped");
        assert!(holder.pids.iter().all(is_suspended));
        press("fg\n");
        wait_until("all processes to continue", LIMIT, || {
            !holder.pids.iter().any(is_suspended)
        });
        press("echo read $((6 * 7))\n");
        holder.await_output("read 42");
        assert_eq!(holder.survivors(), 4);
        press(if is_typed {
            "\x03"
        } else {
            "kill -INT $PPID\n"
        });
        wait_until("the end of the job", LIMIT, || holder.survivors() == 0);
        press("exit\n");
        holder.assert_ends(130);
    }
}

#[test]
fn a_disconnected_command_ends_before_its_lease() {
    let cluster = DevCluster::start(Options::nodes(1));
    let holders = ["lock a --ttl 4", "elect a --ttl 4"]
        .map(|args| RunningHolder::start(&cluster, args, "trap '' TERM", "wait"));
    let lock = json(&cluster, "lock a --show");
    for entry in [&lock["holders"][0], &json(&cluster, "elect a --leader")] {
        let lease = entry["lease"].as_str().expect("a lease");
        let renewed = json(&cluster, &["lease", "keep-alive", "--once", lease]);
        assert_eq!(renewed["ttl"], 10);
    }
    process::freeze(cluster.pid(1));
    // A holder that relied on the whole lease would need more than 11 s.
    wait_until("the end of the jobs", Duration::from_secs(11), || {
        holders.iter().all(|holder| holder.survivors() == 0)
    });
    process::send(cluster.pid(1), Signal::CONT);
    for mut holder in holders {
        holder.assert_ends(1);
    }
}

#[test]
fn a_holder_needs_no_further_permission_and_no_watch() {
    let cluster = DevCluster::start(Options::nodes(1));
    for args in [
        "role set job --readwrite /@lock/job/ --watches 1",
        "user set ann --roles job --new-password pw",
        "user set root --roles root --new-password pw",
        "auth enable",
    ] {
        run(&cluster, args);
    }
    let watch = "\"$BINARY\" watch --prefix /@lock/job/ --initial --user ann:pw";
    let mut holder = RunningHolder::start(&cluster, "lock job --ttl 3600 --user ann:pw", "", watch);
    holder.await_output("synced");
    run(&cluster, &["kv", "del", &holder.key, "--user", "ann:pw"]);
    holder.assert_ends(1);
}
