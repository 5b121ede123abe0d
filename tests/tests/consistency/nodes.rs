//! The ZooKeeper workload: clients read and write znodes, and resume their sessions on another server when a connection
//! breaks.

use std::time::Duration;

use caucus_history::Recorder;
use caucus_history::history::{History, Line, Process, Type};
use caucus_history::record::line;
use caucus_tests::random::Random;
use caucus_zookeeper_wire::client::{Client, ZkReply};
use caucus_zookeeper_wire::{
    Acl, Code, ConnectResponse, Create, MultiStepResult, Path, Read, Request, SetData, ZkResponse,
};
use serde_json::{Value, json};

use crate::scene::RunContext;

/// The key prefix of all znodes that this workload writes.
pub(super) const PREFIX: &str = "/@zk/main/r";
const NODES: u64 = 4;
const SESSION_MS: i32 = 20_000;
/// The time after which a client considers its server failed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);
const RESPONSES_MIN: usize = 100;

pub(super) fn play(scene: &RunContext, number: u64) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut random = Random::nth(scene.seed, 500 + number);
        let mut session: Option<(ConnectResponse, i64)> = None;
        let mut at = number as usize;
        while !scene.recorder.is_over() {
            at += 1;
            let address = port(&scene.addresses[scene.member(at)]);
            let before = session.as_ref().map(|(session, zxid)| (session, *zxid));
            let opened = tokio::time::timeout(
                RESPONSE_TIMEOUT,
                Client::resume(&address, SESSION_MS, before),
            );
            let Ok(Ok(mut client)) = opened.await else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            if client.session().timeout_ms == 0 {
                session = None;
                continue;
            }
            while !scene.recorder.is_over() && act(scene, &mut client, &mut random).await {}
            session = Some((client.session().clone(), client.zxid()));
        }
    });
}

/// Whether enough ZooKeeper requests succeeded for the history to be meaningful.
pub(super) fn made_progress(history: &History) -> bool {
    let of_nodes = history.lines.iter().filter(|line| {
        let key = line.value[0][1].as_str().unwrap_or_default();
        line.kind == Type::Ok && line.f == "txn" && key.starts_with(PREFIX)
    });
    of_nodes.count() >= RESPONSES_MIN
}

/// Returns a node's ZooKeeper address, which is two ports above its client port.
pub(super) fn port(address: &str) -> String {
    let (host, port) = address
        .rsplit_once(':')
        .expect("the address has a host and a port");
    format!("{host}:{}", port.parse::<u16>().expect("a port") + 2)
}

/// Runs a random operation. Returns false if the connection is no longer usable.
async fn act(scene: &RunContext, client: &mut Client, random: &mut Random) -> bool {
    let recorder = &scene.recorder;
    let node = random.below(NODES);
    match random.below(8) {
        0 => create(recorder, client, node).await,
        1..=3 => set(recorder, client, &[node]).await,
        4 => set(recorder, client, &[node, (node + 1) % NODES]).await,
        what => read(recorder, client, node, what == 5).await,
    }
}

fn path(node: u64) -> String {
    format!("/r{node}")
}

fn begin(recorder: &Recorder, steps: Vec<Value>) -> Line {
    let by = Process::Client(recorder.process());
    let begin = line(Type::Invoke, by, "txn", steps.into());
    recorder.write(begin.clone());
    begin
}

/// Sends a request and returns the reply, or `None` if the outcome is unknown.
async fn call(client: &mut Client, request: Request) -> Option<ZkReply> {
    let seen = client.zxid();
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, client.call(request)).await;
    let reply = response.ok()?.ok()?;
    // The Java client reconnects with the zxid of its last response, and not with the highest one.
    assert!(reply.zxid >= seen, "{reply:?} follows zxid {seen}");
    Some(reply)
}

/// Records the outcome of a write.
fn written(recorder: &Recorder, begin: Line, reply: Option<&ZkReply>) -> bool {
    let is_done = |response: &ZkResponse| match response {
        ZkResponse::Multi(done) => done
            .iter()
            .all(|done| matches!(done, MultiStepResult::Applied(..))),
        _ => true,
    };
    let steps = begin.value.as_array().map_or(0, Vec::len);
    let (kind, rev) = match reply {
        None => (Type::Info, None),
        Some(reply) if reply.response.as_ref().is_ok_and(is_done) => {
            (Type::Ok, Some(reply.zxid.cast_unsigned()))
        }
        Some(_) => (Type::Fail, None),
    };
    recorder.write(Line {
        kind,
        rev,
        held: rev.map(|_| true),
        mods: rev.map_or_else(Vec::new, |_| vec![0; steps]),
        ..begin
    });
    reply.is_some()
}

async fn create(recorder: &Recorder, client: &mut Client, node: u64) -> bool {
    let value = recorder.value();
    let begin = begin(
        recorder,
        vec![json!(["w", format!("{PREFIX}{node}"), value])],
    );
    let create = Request::Create(Create {
        path: path(node),
        data: Some(value.to_string().into()),
        acl: vec![Acl {
            permissions: 31,
            scheme: "world".to_owned(),
            id: "anyone".to_owned(),
        }],
        flags: 0,
    });
    let reply = call(client, create).await;
    written(recorder, begin, reply.as_ref())
}

/// Writes znodes atomically.
async fn set(recorder: &Recorder, client: &mut Client, nodes: &[u64]) -> bool {
    let value = recorder.value();
    let steps = nodes
        .iter()
        .map(|node| json!(["w", format!("{PREFIX}{node}"), value]));
    let begin = begin(recorder, steps.collect());
    let sets = nodes.iter().map(|node| {
        Request::SetData(SetData {
            path: path(*node),
            data: Some(value.to_string().into()),
            version: -1,
        })
    });
    let mut sets: Vec<Request> = sets.collect();
    let request = match sets.len() {
        1 => sets.remove(0),
        _ => Request::Multi(sets),
    };
    let reply = call(client, request).await;
    written(recorder, begin, reply.as_ref())
}

/// Reads a znode. If `synced` is set, the read is pipelined after a `sync`.
async fn read(recorder: &Recorder, client: &mut Client, node: u64, synced: bool) -> bool {
    let step = |value: Value| vec![json!(["r", format!("{PREFIX}{node}"), value])];
    let begin = begin(recorder, step(Value::Null));
    if synced {
        client.enqueue(Request::Sync(Path { path: path(node) }));
    }
    let get = Request::GetData(Read {
        path: path(node),
        watch: false,
    });
    let mut reply = call(client, get).await;
    if synced && reply.is_some() {
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, client.respond()).await;
        reply = response.ok().and_then(Result::ok);
    }
    let known = match reply.as_ref().map(|reply| &reply.response) {
        Some(Ok(ZkResponse::Data(Some(data), stat))) => {
            let value: u64 = String::from_utf8_lossy(data).parse().expect("a number");
            Some((Value::from(value), stat.mzxid.cast_unsigned()))
        }
        Some(Ok(other)) => panic!("{}: unexpected response {other:?}", path(node)),
        Some(Err(Code::NoNode)) => Some((Value::Null, 0)),
        Some(Err(_)) | None => None,
    };
    let zxid = reply.as_ref().map(|reply| reply.zxid.cast_unsigned());
    recorder.write(match known {
        Some((value, changed)) => Line {
            kind: Type::Ok,
            value: step(value).into(),
            held: Some(true),
            mods: vec![changed],
            // The read is current, and shows the state at this zxid.
            at_least: zxid,
            ..begin
        },
        None => Line {
            kind: Type::Fail,
            ..begin
        },
    });
    reply.is_some()
}
