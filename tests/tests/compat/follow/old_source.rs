//! A standby whose primary is below the lowest supported format level.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use caucus_ring::FormatLevel;
use caucus_tests::wait::{LIMIT, wait_until};
use serde_json::json;

use super::{await_promotable, await_status, new_cluster, run};

/// Starts a proxy for a node, and returns its URL. While `is_old` is set, the responses show a level below the floor.
fn start_proxy(address: String, is_old: Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let address = address.clone();
            let is_old = is_old.clone();
            thread::spawn(move || forward(&client, &address, &is_old));
        }
    });
    url
}

fn forward(client: &TcpStream, address: &str, is_old: &AtomicBool) -> io::Result<()> {
    let node = &TcpStream::connect(address)?;
    thread::scope(|scope| {
        scope.spawn(move || {
            let (mut from, mut to) = (client, node);
            _ = io::copy(&mut from, &mut to);
            node.shutdown(Shutdown::Both)
        });
        _ = copy_responses(node, client, is_old);
        client.shutdown(Shutdown::Both)
    })
}

fn copy_responses(mut from: &TcpStream, mut to: &TcpStream, is_old: &AtomicBool) -> io::Result<()> {
    let current = format!(r#""level":{}"#, FormatLevel::LATEST.number());
    let old = format!(r#""level":{}"#, FormatLevel::FLOOR.number() - 1);
    let mut buffer = vec![0; 1 << 16];
    loop {
        let length = from.read(&mut buffer)?;
        if length == 0 {
            return Ok(());
        }
        let chunk = &mut buffer[..length];
        if is_old.load(Ordering::Relaxed) {
            for start in 0..length {
                if chunk[start..].starts_with(current.as_bytes()) {
                    chunk[start..start + current.len()].copy_from_slice(old.as_bytes());
                }
            }
        }
        to.write_all(chunk)?;
    }
}

#[test]
fn a_standby_keeps_its_copy_until_an_old_source_is_upgraded() {
    const REMEDY: &str = "run `caucus cluster upgrade` there";
    let primary = new_cluster(1);
    let mut standby = new_cluster(1);
    let is_old = Arc::new(AtomicBool::new(true));
    let url = start_proxy(primary.address(1), is_old.clone());
    let follow = format!("follow caucus --wait --from {url}");
    run(&standby, &follow).assert_stderr(1, &[REMEDY]);

    is_old.store(false, Ordering::Relaxed);
    primary.client(1).put("/v1/kv/early", &json!(1)).done();
    run(&standby, &follow).succeeds();
    await_promotable(&standby);

    // The standby restarts as for its own upgrade.
    standby.kill(1);
    is_old.store(true, Ordering::Relaxed);
    primary.client(1).put("/v1/kv/late", &json!(2)).done();
    standby.revive(1);
    let status = await_status(&standby, "the refusal of the source", |status| {
        let problem = status["problem"].as_str();
        problem.is_some_and(|problem| problem.contains(REMEDY))
    });
    assert_eq!(status["phase"], "following");
    let mut client = standby.client(1);
    assert_eq!(client.get("/v1/kv/early").done()["value"], 1);
    assert_eq!(client.get("/v1/kv/late").status, 404);

    is_old.store(false, Ordering::Relaxed);
    wait_until("the standby to resume", LIMIT, || {
        client.get("/v1/kv/late").status == 200
    });
    await_status(&standby, "the end of the problem", |status| {
        status["problem"].as_str().is_none_or(str::is_empty)
    });
}
