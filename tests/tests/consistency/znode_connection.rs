//! A ZooKeeper connection that records its messages in wire order, in the format of `caucus_history::znodes`. Unlike
//! the product's client, it keeps the zxid of each event and its position among the responses.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use caucus_history::Recorder;
use caucus_history::history::Type;
use caucus_zookeeper_wire::jute::{Input, Jute, frame};
use caucus_zookeeper_wire::{
    Acl, Code, ConnectRequest, ConnectResponse, Create, EventType, Read, ReplyHeader, Request,
    SetData, SetWatches, Versioned, WatchOf, WatcherEvent, ZkResponse, xid,
};
use serde_json::{Value, json};

const SESSION_MS: i32 = 10_000;
/// The time after which a client considers its server failed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that a session keeps between its connections.
#[derive(Default)]
pub(super) struct ResumableSession {
    granted: ConnectResponse,
    zxid: i64,
    /// The kind of the one-shot watch on each path. The workload sets child watches only on paths without data watches.
    watches: BTreeMap<String, &'static str>,
}

pub(super) struct RecordedConnection<'a> {
    recorder: &'a Recorder,
    session: &'a mut ResumableSession,
    name: String,
    stream: BufReader<TcpStream>,
}

impl<'a> RecordedConnection<'a> {
    /// Opens or resumes a session, and restores its one-shot watches.
    pub(super) fn open(
        recorder: &'a Recorder,
        address: &str,
        session: &'a mut ResumableSession,
    ) -> io::Result<RecordedConnection<'a>> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let connect = ConnectRequest {
            protocol: 0,
            last_zxid: session.zxid,
            timeout_ms: SESSION_MS,
            session: session.granted.session,
            password: session.granted.password.clone(),
        };
        let mut out = Vec::new();
        frame(&mut out, |out| connect.write(out));
        stream.write_all(&out)?;
        let mut stream = BufReader::new(stream);
        session.granted = Jute::read(&mut receive(&mut stream)?).expect("a handshake");
        if session.granted.timeout_ms == 0 {
            *session = ResumableSession::default();
            return Err(io::Error::other("the session has expired"));
        }
        let restore = json!({"op": "restore", "seen": session.zxid, "watches": session.watches});
        let name = format!("zk-{}", recorder.process());
        let mut connection = RecordedConnection {
            recorder,
            session,
            name,
            stream,
        };
        if !connection.session.watches.is_empty() {
            connection.pipeline(&[restore])?;
        }
        Ok(connection)
    }

    /// Sends requests together and waits for all responses. The connection is unusable after an error.
    pub(super) fn pipeline(&mut self, calls: &[Value]) -> io::Result<()> {
        let mut out = Vec::new();
        let requests: Vec<Request> = calls.iter().map(request).collect();
        for (number, (call, request)) in (1_i32..).zip(calls.iter().zip(&requests)) {
            self.record(Type::Invoke, call.clone(), None);
            frame(&mut out, |out| {
                number.write(out);
                request.kind().write(out);
                request.write(out);
            });
        }
        self.stream.get_mut().write_all(&out)?;
        for (number, (call, request)) in (1..).zip(calls.iter().zip(&requests)) {
            let (header, mut body) = self.next_response()?;
            assert_eq!(header.xid, number, "responses arrive in request order");
            let result = match Code::of(header.error) {
                Some(Code::Ok) => result(ZkResponse::read(request, &mut body).expect("a response")),
                Some(Code::NoNode) => json!({"error": "no_node"}),
                Some(Code::NodeExists) => json!({"error": "node_exists"}),
                other => return Err(io::Error::other(format!("{other:?}"))),
            };
            let kind = match (request, result["error"].is_null()) {
                (Request::GetChildren(_), true) => Some("children"),
                (Request::Exists(_), false) => Some("absence"),
                (_, is_found) => is_found.then_some("data"),
            };
            if let Some(kind) = kind.filter(|_| call["watch"] == true) {
                self.session.watches.insert(path(call), kind);
            }
            self.session.zxid = header.zxid;
            self.record(Type::Ok, result, Some(header.zxid));
        }
        Ok(())
    }

    /// Records the events that precede the next response, and returns that response.
    fn next_response(&mut self) -> io::Result<(ReplyHeader, Input)> {
        loop {
            let mut input = receive(&mut self.stream)?;
            let header = ReplyHeader::read(&mut input).expect("a header");
            if header.xid != xid::EVENT {
                return Ok((header, input));
            }
            let event = WatcherEvent::read(&mut input).expect("an event");
            let kind = match EventType::of(event.kind) {
                Some(EventType::NodeCreated) => "create",
                Some(EventType::NodeDataChanged) => "set",
                Some(EventType::NodeDeleted) => "delete",
                Some(EventType::NodeChildrenChanged) => "children",
                Some(EventType::None) | None => panic!("unexpected event {event:?}"),
            };
            self.session.watches.remove(&event.path);
            let value = json!({"event": kind, "path": event.path});
            self.record(Type::Info, value, Some(header.zxid));
        }
    }

    fn record(&self, kind: Type, value: Value, zxid: Option<i64>) {
        let (recorder, zxid) = (self.recorder, zxid.map(i64::cast_unsigned));
        recorder.record_event_at(kind, &self.name, "znode", value, zxid);
    }
}

fn receive(stream: &mut BufReader<TcpStream>) -> io::Result<Input> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut message = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut message)?;
    Ok(Input::new(message.into()))
}

fn path(call: &Value) -> String {
    call["path"].as_str().unwrap_or_default().to_owned()
}

fn request(call: &Value) -> Request {
    let (path, watch, version) = (path(call), call["watch"] == true, -1);
    let data = call["data"].as_str().map(|text| text.to_owned().into());
    let watched = |kind: &str| {
        let all = call["watches"].as_object().into_iter().flatten();
        let of_kind = all.filter(|(_, other)| *other == kind);
        of_kind.map(|(path, _)| path.clone()).collect()
    };
    match call["op"].as_str().expect("an operation") {
        "create" => Request::Create(Create {
            path,
            data,
            acl: vec![Acl {
                permissions: 31,
                scheme: "world".to_owned(),
                id: "anyone".to_owned(),
            }],
            flags: 0,
        }),
        "set" => Request::SetData(SetData {
            path,
            data,
            version,
        }),
        "delete" => Request::Delete(Versioned { path, version }),
        "exists" => Request::Exists(Read { path, watch }),
        "get" => Request::GetData(Read { path, watch }),
        "children" => Request::GetChildren(Read { path, watch }),
        "persistent" => Request::AddWatch(WatchOf { path, kind: 0 }),
        "recursive" => Request::AddWatch(WatchOf { path, kind: 1 }),
        "restore" => Request::SetWatches(SetWatches {
            seen: call["seen"].as_i64().expect("a zxid"),
            data: watched("data"),
            exist: watched("absence"),
            child: watched("children"),
        }),
        other => panic!("unknown operation {other}"),
    }
}

fn result(response: ZkResponse) -> Value {
    match response {
        ZkResponse::Stat(stat) => json!({"mzxid": stat.mzxid}),
        ZkResponse::Data(data, stat) => {
            json!({"mzxid": stat.mzxid, "data": data.as_deref().map(String::from_utf8_lossy)})
        }
        ZkResponse::Names(names) => json!({"children": names}),
        _ => Value::Null,
    }
}
