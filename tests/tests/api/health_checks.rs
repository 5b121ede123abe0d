//! End-to-end tests of the checker: confirmations, thresholds and the ownership of checks.

use std::collections::{HashMap, HashSet};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, mpsc};

use caucus_tests::http::Client;
use caucus_tests::json::fields;
use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

/// Serves HTTP until the process exits, and returns the port. Without a status, the connection closes unanswered.
fn serve(mut status_for: impl FnMut(&TcpStream) -> Option<u16> + Send + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The node may have abandoned its probe.
            _ = stream.read(&mut [0; 1024]);
            if let Some(status) = status_for(&stream) {
                _ = write!(stream, "HTTP/1.1 {status} \r\ncontent-length: 0\r\n\r\n");
            }
        }
    });
    port
}

/// Returns the local port of each open connection to `port`, and whether a process holds that connection.
fn connections_to(port: u16, pid: u32) -> HashMap<u16, bool> {
    const TIME_WAIT: &str = "06";
    let table = std::fs::read_to_string("/proc/net/tcp").expect("the table of sockets");
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).expect("the node runs");
    let links = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
    let (links, remote) = (
        HashSet::<_>::from_iter(links),
        format!("0100007F:{port:04X}"),
    );
    let connection = |line: &str| {
        let row = Vec::from_iter(line.split_whitespace());
        let local = u16::from_str_radix(row[1].split_once(':')?.1, 16).ok()?;
        let is_held = links.contains(Path::new(&format!("socket:[{}]", row[9])));
        (row[2] == remote && row[3] != TIME_WAIT).then_some((local, is_held))
    };
    table.lines().filter_map(connection).collect()
}

/// Whether a process holds the other end of a connection. The table of sockets is slow to read, so one reading serves all
/// queued connections. The target could otherwise fall behind until all probes time out.
fn comes_from(pid: u32, stream: &TcpStream, queued: &mut HashMap<u16, bool>) -> bool {
    let (Ok(own), Ok(peer)) = (stream.local_addr(), stream.peer_addr()) else {
        return false;
    };
    if !queued.contains_key(&peer.port()) {
        *queued = connections_to(own.port(), pid);
    }
    queued.remove(&peer.port()).unwrap_or(false)
}

fn register(client: &mut Client, path: &str, port: u16, check: &Value) {
    let body = json!({"address": "127.0.0.1", "port": port, "check": check});
    client.put(&format!("/v1/services/{path}"), &body).done();
}

fn status(client: &mut Client, path: &str) -> Value {
    client.get(&format!("/v1/services/{path}")).done()["status"].clone()
}

fn await_status(client: &mut Client, path: &str, expected: &str) {
    wait_until(&format!("{path} to be {expected}"), LIMIT, || {
        status(client, path) == expected
    });
}

#[test]
fn a_node_that_is_cut_off_changes_no_status_and_is_reported() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(2);
    let (cut_off, is_down) = (
        Arc::new(AtomicU32::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let port = serve({
        let (cut_off, is_down) = (cut_off.clone(), is_down.clone());
        let mut queued = HashMap::new();
        move |stream| {
            let pid = cut_off.load(Ordering::Relaxed);
            let fails = is_down.load(Ordering::Relaxed)
                || (pid != 0 && comes_from(pid, stream, &mut queued));
            (!fails).then_some(200)
        }
    });
    let paths = Vec::from_iter((0..24).map(|number| format!("web/{number}")));
    let check = json!({"http": "/", "interval": 1});
    for path in &paths[..18] {
        register(&mut client, path, port, &check);
    }
    for path in &paths[..18] {
        await_status(&mut client, path, "passing");
    }
    let revisions = |client: &mut Client| {
        let keys = (0..18).map(|number| format!("/v1/kv//@service/web/h/{number}"));
        Vec::from_iter(keys.map(|key| client.get(&key).header("etag").map(str::to_owned)))
    };
    let problems = |client: &mut Client| client.get("/v1/cluster").done()["problems"].to_string();
    let before = revisions(&mut client);

    cut_off.store(cluster.pid(1), Ordering::Relaxed);
    for path in &paths[18..] {
        register(&mut client, path, port, &check);
        await_status(&mut client, path, "passing");
    }
    wait_until("the status to name the node", LIMIT, || {
        problems(&mut client).contains("node 1 cannot probe")
    });
    cut_off.store(0, Ordering::Relaxed);
    wait_until("the problem to end", LIMIT, || {
        !problems(&mut client).contains("checks_impaired")
    });
    assert_eq!(revisions(&mut client), before);

    is_down.store(true, Ordering::Relaxed);
    for path in &paths {
        await_status(&mut client, path, "critical");
    }
}

#[test]
fn consecutive_results_change_the_status() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    let ((arrive, arrivals), (response, responses)) = (mpsc::channel(), mpsc::channel());
    let port = serve(move |_| arrive.send(()).ok().and_then(|()| responses.recv().ok()));
    let check = json!({"http": "/", "interval": 1, "failures": 2, "successes": 2});
    let body = json!({"address": "127.0.0.1", "port": port, "check": check, "status": "passing"});
    client.put("/v1/services/web/one", &body).done();
    arrivals.recv_timeout(LIMIT).expect("a probe");
    for (code, expected) in [
        (503, "passing"),
        (503, "critical"),
        (200, "critical"),
        (200, "passing"),
    ] {
        response.send(code).expect("the target runs");
        // The next probe follows the recording of this one.
        arrivals.recv_timeout(LIMIT).expect("a probe");
        assert_eq!(status(&mut client, "web/one"), expected, "{code}");
    }
}

#[test]
fn a_registration_waits_neither_for_the_interval_nor_for_an_older_probe() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    let check = json!({"http": "/", "interval": 3600, "timeout": 3600});
    let ((arrive, arrivals), (_release, releases)) = (mpsc::channel(), mpsc::channel());
    let hanging = serve(move |_| arrive.send(()).ok().and_then(|()| releases.recv().ok()));
    register(&mut client, "web/one", hanging, &check);
    arrivals.recv_timeout(LIMIT).expect("a probe");
    register(&mut client, "web/one", serve(|_| Some(200)), &check);
    await_status(&mut client, "web/one", "passing");
}

#[test]
fn checks_follow_a_vnode_move_and_write_no_index() {
    let options = Options::nodes(1)
        .set("cluster.groups=2")
        .set("balance.auto=false");
    let cluster = DevCluster::start(options);
    let mut client = cluster.client(1);
    let code = Arc::new(AtomicU32::new(200));
    let port = serve({
        let code = code.clone();
        move |_| code.load(Ordering::Relaxed).try_into().ok()
    });
    register(
        &mut client,
        "web/one",
        port,
        &json!({"http": "/", "interval": 1}),
    );
    await_status(&mut client, "web/one", "passing");
    let home = client.get("/v1/ring?key=/@service/web/i/one").done();
    let (vnode, other) = (&home["vnode"], 3 - home["group"].as_u64().expect("a group"));
    let command = format!("vnode move {vnode} --to {other} --wait");
    run_at(&format!("http://{}", cluster.address(1)), &command).succeeds();
    for (response, expected) in [(503, "critical"), (200, "passing")] {
        code.store(response, Ordering::Relaxed);
        await_status(&mut client, "web/one", expected);
    }
    let keys = client.get("/v1/kv?prefix=/@").done();
    let expected = ["/@service/web/h/one", "/@service/web/i/one"];
    assert_eq!(fields(&keys["items"], "key"), expected);
}
