//! ZooKeeper's messages.

use bytes::Bytes;
use caucus_fuzz::Fuzzer;
use caucus_zookeeper_wire::jute::{Input, Jute, Malformed};
use caucus_zookeeper_wire::*;

fn input(bytes: &[u8]) -> Input {
    Input::new(Bytes::copy_from_slice(bytes))
}

/// Returns a request of every operation.
fn requests() -> Vec<Request> {
    let path = || "/a/b".to_owned();
    let data = || Some(Bytes::from_static(b"data"));
    let acl = vec![Acl {
        permissions: 31,
        scheme: "world".to_owned(),
        id: "anyone".to_owned(),
    }];
    let create = Create {
        path: path(),
        data: data(),
        acl: acl.clone(),
        flags: 3,
    };
    let read = Read {
        path: path(),
        watch: true,
    };
    let once = SetWatches {
        seen: 7,
        data: vec![path()],
        exist: vec![path()],
        child: vec![path()],
    };
    let mut requests = vec![
        Request::Create(create.clone()),
        Request::CreateTtl(CreateTtl {
            create: create.clone(),
            ttl_ms: 9,
        }),
        Request::SetData(SetData {
            path: path(),
            data: data(),
            version: 1,
        }),
        Request::SetAcl(SetAcl {
            path: path(),
            acl,
            version: 1,
        }),
        Request::Auth(Auth {
            kind: 0,
            scheme: "digest".to_owned(),
            proof: data(),
        }),
        Request::SetWatches2(SetWatches2 {
            once,
            persistent: vec![path()],
            recursive: vec![path()],
        }),
        Request::Multi(vec![
            Request::Create2(create),
            Request::Check(Versioned::default()),
        ]),
        Request::MultiRead(vec![
            Request::GetData(read.clone()),
            Request::GetChildren(read),
        ]),
    ];
    // The other operations take their fields from a path that is followed by zeros.
    let body = [&b"\0\0\0\x04/a/b"[..], &[0; 64]].concat();
    for kind in -11..=107 {
        if requests.iter().all(|request| request.kind() != kind) {
            let request = Request::read_any(kind, &mut input(&body));
            requests.extend(request.expect("the body fits every operation"));
        }
    }
    assert_eq!(requests.len(), 29);
    requests
}

fn encoded(request: &Request) -> Vec<u8> {
    let mut out = request.kind().to_be_bytes().to_vec();
    request.write(&mut out);
    out
}

fn decoded(input: &mut Input) -> Result<Request, Malformed> {
    Request::read(i32::read(input)?, input)
}

#[test]
fn fuzz_zookeeper_requests() {
    let fuzzer = Fuzzer::new(requests().iter().map(encoded));
    fuzzer.cases(10_000).run(|bytes| {
        _ = ConnectRequest::read(&mut input(bytes));
        let Ok(request) = decoded(&mut input(bytes)) else {
            return false;
        };
        if let Request::Create(create) = &request {
            _ = (
                path::is_valid(&create.path, true),
                path::is_valid(&create.path, false),
            );
        }
        assert_eq!(decoded(&mut input(&encoded(&request))), Ok(request));
        true
    });
}

/// An input is a request that is followed by its response.
#[test]
fn fuzz_zookeeper_responses() {
    let response = |request: &Request| {
        let mut out = encoded(request);
        let refused = || MultiStepResult::Refused(Code::NoNode);
        match request {
            Request::MultiRead(_) | Request::Multi(_) => {
                let data = ZkResponse::Data(None, Stat::default());
                ZkResponse::Multi(vec![MultiStepResult::Applied(4, data), refused()])
            }
            Request::GetChildren(_) => ZkResponse::Names(vec!["a".to_owned(); 2]),
            _ => ZkResponse::Created(String::new(), Stat::default()),
        }
        .write(&mut out);
        out
    };
    Fuzzer::new(requests().iter().map(response)).run(|bytes| {
        _ = ConnectResponse::read(&mut input(bytes));
        _ = WatcherEvent::read(&mut input(bytes));
        let input = &mut input(bytes);
        let response = decoded(input).and_then(|request| ZkResponse::read(&request, input));
        response.is_ok()
    });
}
