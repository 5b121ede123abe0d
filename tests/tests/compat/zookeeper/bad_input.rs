//! Malformed input closes its own connection and does not affect other clients.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use caucus_tests::process::run_at;
use caucus_tests::random::Random;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, parts};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::jute::{Jute as _, frame};
use caucus_zookeeper_wire::{
    Auth, Code, ConnectRequest, Read, Request, SetWatches2, WatchOf, ZkResponse,
};

use crate::zookeeper::calls::{call, create, create_for, read, set};
use crate::zookeeper::{SESSION_MS, address, run};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends bytes and returns everything that the server sends until it closes the connection.
fn response(address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream
        .set_read_timeout(Some(RESPONSE_TIMEOUT))
        .expect("failed to set the read timeout");
    let mut answer = Vec::new();
    // The server may close the connection before everything is sent or read.
    _ = stream.write_all(bytes);
    _ = stream.shutdown(std::net::Shutdown::Write);
    _ = stream.read_to_end(&mut answer);
    answer
}

/// Like [`response`], but the server must close the connection first.
fn final_response(address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    let mut response = Vec::new();
    let closed = stream.read_to_end(&mut response);
    closed.expect("the server closes the connection");
    response
}

fn hello() -> Vec<u8> {
    let connect = ConnectRequest {
        timeout_ms: SESSION_MS,
        ..ConnectRequest::default()
    };
    let mut out = Vec::new();
    frame(&mut out, |out| connect.write(out));
    out
}

fn encode_request(request: &Request) -> Vec<u8> {
    let mut out = hello();
    frame(&mut out, |out| {
        1.write(out);
        request.kind().write(out);
        request.write(out);
    });
    out
}

#[test]
fn malformed_input_does_not_affect_other_clients() {
    let cluster = DevCluster::start(Options::nodes(1));
    let here = address(&cluster, 1);
    reasons_are_logged(&cluster, &here);
    parts!(
        lengths(&here),
        operations(&here),
        corrupt_requests(&here),
        many(&here),
        run(identities_are_limited(&here)),
        run(expansions_are_limited(&here))
    );
    run(restore_watches(&here)).expect("the watches fit the higher limit");
    for args in [
        "user set root --roles root --new-password secret",
        "auth enable",
    ] {
        run_at(&cluster.endpoints(), args).succeeds();
    }
    // Clients stop reconnecting after `AuthFailed` with the xid of an authentication.
    let answer = final_response(&here, &encode_request(&many_watches()));
    assert_eq!(answer[answer.len() - 16..][..4], (-4_i32).to_be_bytes());
    assert_eq!(answer[answer.len() - 4..], (-115_i32).to_be_bytes());
    assert_eq!(response(&here, b"ruok"), b"imok");
}

fn reasons_are_logged(cluster: &DevCluster, here: &str) {
    let oversized = [hello(), 2_000_000_i32.to_be_bytes().to_vec()].concat();
    let mut unknown = hello();
    frame(&mut unknown, |out| {
        7.write(out);
        98.write(out);
    });
    for (bytes, reason) in [
        (
            oversized,
            "2000000 bytes, but `zookeeper.frame_bytes_max` is",
        ),
        (unknown, "unknown operation 98"),
    ] {
        response(here, &bytes);
        wait_until(reason, LIMIT, || cluster.log_output(1).contains(reason));
    }
}

fn lengths(here: &str) {
    for length in [-1, i32::MIN, i32::MAX, 2_000_000] {
        let mut bytes = length.to_be_bytes().to_vec();
        bytes.extend([0; 100]);
        assert_eq!(response(here, &bytes), b"", "{length}");
        // The result is the same within a session.
        let after = [hello(), bytes].concat();
        assert_eq!(
            response(here, &after).len(),
            response(here, &hello()).len(),
            "{length}"
        );
    }
}

fn operations(here: &str) {
    let mut unknown = hello();
    frame(&mut unknown, |out| {
        7.write(out);
        99.write(out);
    });
    // The reply header has the xid, an irrelevant zxid and the error code "unimplemented".
    let answer = response(here, &unknown);
    assert_eq!(answer[answer.len() - 16..][..4], [0, 0, 0, 7]);
    assert_eq!(answer[answer.len() - 4..], (-6_i32).to_be_bytes());
    let odd = WatchOf {
        path: "/".to_owned(),
        kind: 17,
    };
    let answer = response(here, &encode_request(&Request::AddWatch(odd)));
    assert_eq!(answer[answer.len() - 4..], (-8_i32).to_be_bytes());
}

/// Sends valid requests with randomly corrupted bytes.
fn corrupt_requests(here: &str) {
    let mut random = Random::new(7);
    let good = encode_request(&Request::GetData(Read {
        path: "/zookeeper".to_owned(),
        watch: true,
    }));
    for _ in 0..200 {
        let mut bytes = good.clone();
        for _ in 0..=random.below(4) {
            let at = random.below(bytes.len() as u64) as usize;
            bytes[at] = random.below(256) as u8;
        }
        bytes.truncate(bytes.len() - random.below(8) as usize);
        response(here, &bytes);
    }
    assert_eq!(response(here, b"ruok"), b"imok");
}

/// A client that pipelines far more requests than the server keeps in flight receives every response, in order.
fn many(here: &str) {
    run(async {
        let mut client = Client::open(here, SESSION_MS).await.expect("a session");
        for _ in 0..5_000 {
            client.enqueue(Request::GetChildren(read("/")));
        }
        client.flush().await.expect("failed to send the requests");
        for _ in 0..5_000 {
            let response = client
                .respond()
                .await
                .expect("the server responds")
                .response;
            assert_eq!(
                response,
                Ok(ZkResponse::Names(vec!["zookeeper".to_owned()]))
            );
        }
    });
}

fn digest(user: &str) -> Request {
    Request::Auth(Auth {
        kind: 0,
        scheme: "digest".to_owned(),
        proof: Some(format!("{user}:password").into()),
    })
}

async fn identities_are_limited(here: &str) {
    let mut client = Client::open(here, SESSION_MS).await.expect("a session");
    let huge = digest(&"a".repeat(1_000_000));
    assert_eq!(call(&mut client, huge).await, Err(Code::AuthFailed));
    // The connection starts with the identity of its address, and a repeated identity counts once.
    let mut client = Client::open(here, SESSION_MS).await.expect("a session");
    for user in (1..64).chain([1]) {
        assert!(call(&mut client, digest(&user.to_string())).await.is_ok());
    }
    assert_eq!(call(&mut client, digest("64")).await, Err(Code::AuthFailed));
}

/// Small requests that stand for much larger responses or writes.
async fn expansions_are_limited(here: &str) {
    let client = &mut Client::open(here, SESSION_MS).await.expect("a session");
    for request in [
        create("/large", 0),
        set("/large", &vec![0; 1_000_000]),
        digest(&"a".repeat(16_000)),
    ] {
        assert!(call(client, request).await.is_ok());
    }
    let reads = |count| Request::MultiRead(vec![Request::GetData(read("/large")); count]);
    assert_eq!(
        call(client, reads(70)).await.err(),
        Some(Code::QuotaExceeded)
    );
    let creates = Request::Multi(vec![create_for("/own", 0, ("auth", "")); 1100]);
    assert_eq!(call(client, creates).await.err(), Some(Code::InvalidAcl));
}

async fn restore_watches(here: &str) -> std::io::Result<()> {
    let mut client = Client::open(here, SESSION_MS).await.expect("a session");
    client.call(many_watches()).await.map(drop)
}

/// Returns a request for watches that count as 2.5 MB.
fn many_watches() -> Request {
    let persistent = (0..10_000).map(|number| format!("/{number}")).collect();
    let watches = SetWatches2 {
        persistent,
        ..SetWatches2::default()
    };
    Request::SetWatches2(watches)
}
