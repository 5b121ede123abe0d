//! The reactions of a node's process to an unread log, to signals, and to a lost or hung disk.

use std::io::Write;
use std::process::Command;
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::metrics::Scrape;
use caucus_tests::process::{ChildProcess, command, finish, freeze, run, send, wrapped_command};
use caucus_tests::strace::{Strace, Sync};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, kv, ports, report_skip};
use rustix::process::Signal;
use serde_json::json;

use crate::startup::write_config;

fn await_ready(port: u16) -> Client {
    let mut client = Client::new(&format!("127.0.0.1:{port}"));
    wait_until("the node to become ready", LIMIT, || {
        let response = client.request("GET", "/readyz", &[], b"");
        response.is_ok_and(|response| response.status == 200)
    });
    client
}

#[test]
fn an_unread_log_blocks_neither_requests_nor_the_exit() {
    for is_dev in [false, true] {
        let (dir, port) = (tempfile::tempdir().unwrap(), ports::free_base(1));
        let data = dir.path().display();
        let mut start = command(&match is_dev {
            true => format!("dev --nodes 1 --port {port} --data-dir {data} --set listen.dns="),
            false => format!("server --config {}", write_config(dir.path(), port, "")),
        });
        let (_unread, mut log) = std::io::pipe().unwrap();
        start.args(["--parent", &std::process::id().to_string()]);
        start.stdout(log.try_clone().unwrap());
        start.stderr(log.try_clone().unwrap());
        rustix::io::ioctl_fionbio(&log, true).unwrap();
        while log.write_all(&[b'\n'; 4096]).is_ok() {}
        rustix::io::ioctl_fionbio(&log, false).unwrap();
        let mut process = start.spawn().unwrap();
        kv::put(&mut await_ready(port), "/key", &json!(1));
        send(process.id(), Signal::TERM);
        wait_for("the exit", LIMIT, || process.try_wait().unwrap());
        assert_eq!(process.wait().unwrap().code(), Some(0));
    }
}

#[test]
fn unwritten_log_lines_are_counted() {
    let (dir, port) = (tempfile::tempdir().unwrap(), ports::free_base(1));
    let config = write_config(dir.path(), port, "");
    let shell = ["sh", "-c", r#"exec "$0" "$@" 2>/dev/full"#].map(String::from);
    let server = wrapped_command(&shell, &["server", "--config", &config]);
    let _node = ChildProcess::start_nodes(server, dir.path(), "node");
    let mut client = await_ready(port);
    wait_until("a dropped line", LIMIT, || {
        Scrape::of(&mut client).sum("caucus_node_dropped_log_lines_total", &[]) > 0.0
    });
}

#[test]
fn sighup_reloads_certificates_and_other_signals_do_no_harm() {
    let mut options = Options::nodes(1);
    options.args.push("--tls".to_owned());
    let mut cluster = DevCluster::start(options);
    for signal in [
        Signal::USR1,
        Signal::USR2,
        Signal::QUIT,
        Signal::ALARM,
        Signal::PIPE,
        Signal::XFSZ,
    ] {
        cluster.dev().signal(signal);
        send(cluster.pid(1), signal);
    }
    cluster.dev().signal(Signal::HUP);
    let await_line = |text| wait_until(text, LIMIT, || cluster.log_output(1).contains(text));
    await_line("received SIGHUP");
    let (address, ca) = (cluster.address(1), cluster.node_dir(1).join("../ca.crt"));
    let ca = ca.display();
    run(&format!(
        "kv put /key 1 --endpoints https://{address} --cacert {ca}"
    ))
    .succeeds();
    await_line("certificates reloaded");
}

#[test]
fn a_node_exits_without_its_data_directory_or_its_store() {
    for lost in ["data", "data/store"] {
        let (dir, port) = (tempfile::tempdir().unwrap(), ports::free_base(1));
        let server = command(&["server", "--config", &write_config(dir.path(), port, "")]);
        let mut node = ChildProcess::start_nodes(server, dir.path(), "node");
        await_ready(port);
        std::fs::rename(dir.path().join(lost), dir.path().join("aside")).unwrap();
        assert_eq!(node.wait(LIMIT), Some(2), "{}", node.stderr());
        let log = node.stderr();
        let last = log.lines().last().unwrap();
        assert!(last.starts_with("error: the data directory was"), "{log}");
    }
}

#[test]
fn a_shutdown_ends_although_its_flush_is_blocked_and_loses_no_write() {
    let (dir, port) = (tempfile::tempdir().unwrap(), ports::free_base(1));
    let config = write_config(dir.path(), port, "");
    let server = || command(&["server", "--config", &config]);
    let mut node = ChildProcess::start_nodes(server(), dir.path(), "blocked");
    kv::put(&mut await_ready(port), "/key", &json!(1));
    // Opening a FIFO blocks forever, so no further table can be written.
    let table = |number| dir.path().join(format!("data/store/db/{number:06}.sst"));
    freeze(node.pid());
    let pipes = Vec::from_iter((1..100).map(table).filter(|table| !table.exists()));
    finish(Command::new("mkfifo").args(&pipes)).succeeds();
    node.signal(Signal::CONT);
    kv::put(&mut await_ready(port), "/key", &json!(2));
    node.signal(Signal::TERM);
    assert_eq!(node.wait(2 * LIMIT), Some(1), "{}", node.stderr());
    let log = node.stderr();
    assert!(log.contains("did not finish within 83 s"), "{log}");

    finish(Command::new("rm").arg("-f").args(&pipes)).succeeds();
    let _node = ChildProcess::start_nodes(server(), dir.path(), "restarted");
    let entry = kv::get(&mut await_ready(port), "/key").unwrap();
    assert_eq!(entry["value"], 2);
}

#[test]
fn an_idle_node_reports_a_hung_disk_and_serves_its_probes() {
    if !Strace::can_attach() {
        return report_skip("strace is not installed or not permitted to trace processes");
    }
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    let mut is_stalled = || {
        assert_eq!(client.get("/livez").status, 200);
        let kind = [("kind", "node_stalled")];
        Scrape::of(&mut client).sum("caucus_cluster_problems", &kind) > 0.0
    };
    let hang = Sync::SlowFileSystem(Duration::from_secs(600));
    let strace = Strace::syncs(cluster.pid(1), hang, cluster.dir());
    wait_until("the stall to be reported", LIMIT, &mut is_stalled);
    drop(strace);
    wait_until("the stall to end", LIMIT, || !is_stalled());
}
