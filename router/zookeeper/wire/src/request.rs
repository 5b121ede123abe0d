//! Requests and their responses.

use bytes::Bytes;

use crate::Code;
use crate::jute::{Input, Jute, Malformed};
use crate::messages::{
    Acl, Auth, ClientInfo, Create, CreateTtl, MultiHeader, Path, Read, Reconfig, SetAcl, SetData,
    SetWatches, SetWatches2, Stat, Versioned, WatchOf,
};

/// The operation codes that are used in more than one place.
pub mod operation {
    /// `create`.
    pub const CREATE: i32 = 1;
    /// `delete`.
    pub const DELETE: i32 = 2;
    /// `setData`.
    pub const SET_DATA: i32 = 5;
    /// `check`.
    pub const CHECK: i32 = 13;
    /// `create2`.
    pub const CREATE2: i32 = 15;
    /// `createContainer`.
    pub const CREATE_CONTAINER: i32 = 19;
    /// `createTTL`.
    pub const CREATE_TTL: i32 = 21;
    /// `sasl`.
    pub const SASL: i32 = 102;
    /// A failed step of a `multi`.
    pub const ERROR: i32 = -1;
}

macro_rules! requests {
    ($($(#[$about:meta])* $name:ident($type:ty) = $number:literal $label:literal,)*) => {
        /// A client request.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Request {
            $($(#[$about])* $name($type),)*
            /// Executes several steps atomically.
            Multi(Vec<Request>),
            /// Executes several independent reads.
            MultiRead(Vec<Request>),
            /// A heartbeat.
            Ping,
            /// Returns the client's authenticated identities.
            WhoAmI,
            /// Closes the session.
            Close,
        }

        impl Request {
            /// Decodes the body of a request with the operation code `kind`. Returns `None` for an unknown operation.
            pub fn read_any(kind: i32, input: &mut Input) -> Result<Option<Request>, Malformed> {
                Ok(Some(match kind {
                    $($number => Request::$name(Jute::read(input)?),)*
                    14 => Request::Multi(steps(input)?),
                    22 => Request::MultiRead(steps(input)?),
                    11 => Request::Ping,
                    107 => Request::WhoAmI,
                    -11 => Request::Close,
                    _ => return Ok(None),
                }))
            }

            /// Returns the operation code.
            pub fn kind(&self) -> i32 {
                match self {
                    $(Request::$name(_) => $number,)*
                    Request::Multi(_) => 14,
                    Request::MultiRead(_) => 22,
                    Request::Ping => 11,
                    Request::WhoAmI => 107,
                    Request::Close => -11,
                }
            }

            /// Returns the name of an operation code in metrics and reports.
            pub fn name(kind: i32) -> &'static str {
                match kind {
                    $($number => $label,)*
                    14 => "multi",
                    22 => "multiRead",
                    -11 => "closeSession",
                    _ => "other",
                }
            }

            /// Encodes the request body, which follows the operation code.
            pub fn write(&self, out: &mut Vec<u8>) {
                match self {
                    $(Request::$name(body) => body.write(out),)*
                    Request::Multi(steps) | Request::MultiRead(steps) => {
                        for step in steps {
                            header(step.kind(), -1).write(out);
                            step.write(out);
                        }
                        END.write(out);
                    }
                    Request::Ping | Request::WhoAmI | Request::Close => {}
                }
            }
        }
    };
}

requests! {
    /// Creates a znode and returns its path.
    Create(Create) = 1 "create",
    /// Deletes a znode that has no children.
    Delete(Versioned) = 2 "delete",
    /// Checks whether a znode exists.
    Exists(Read) = 3 "exists",
    /// Returns a znode's data.
    GetData(Read) = 4 "getData",
    /// Sets a znode's data.
    SetData(SetData) = 5 "setData",
    /// Returns a znode's ACL.
    GetAcl(Path) = 6 "getACL",
    /// Sets a znode's ACL.
    SetAcl(SetAcl) = 7 "setACL",
    /// Returns the names of a znode's children.
    GetChildren(Read) = 8 "getChildren",
    /// Ensures that later reads are at least as recent as this request.
    Sync(Path) = 9 "sync",
    /// Returns the names of a znode's children and its stat.
    GetChildren2(Read) = 12 "getChildren2",
    /// Fails a `multi` unless a znode has the given version.
    Check(Versioned) = 13 "other",
    /// Creates a znode and returns its path and stat.
    Create2(Create) = 15 "create2",
    /// Changes the members of the ensemble.
    Reconfig(Reconfig) = 16 "reconfig",
    /// Checks whether a watch is set.
    CheckWatches(WatchOf) = 17 "checkWatches",
    /// Removes watches.
    RemoveWatches(WatchOf) = 18 "removeWatches",
    /// Creates a container znode, which is deleted after its last child.
    CreateContainer(Create) = 19 "createContainer",
    /// Creates a znode that is deleted once it has been unused for its TTL.
    CreateTtl(CreateTtl) = 21 "createTTL",
    /// Authenticates the client.
    Auth(Auth) = 100 "auth",
    /// Restores the watches of a previous connection.
    SetWatches(SetWatches) = 101 "setWatches",
    /// Carries the client's next token of a SASL exchange.
    Sasl(Option<Bytes>) = 102 "sasl",
    /// Returns the session's ephemeral znodes.
    GetEphemerals(Path) = 103 "getEphemerals",
    /// Returns the number of a znode's descendants.
    GetAllChildrenNumber(Path) = 104 "getAllChildrenNumber",
    /// Like `SetWatches`, including persistent watches.
    SetWatches2(SetWatches2) = 105 "setWatches2",
    /// Sets a persistent watch.
    AddWatch(WatchOf) = 106 "addWatch",
}

const END: MultiHeader = MultiHeader {
    kind: -1,
    done: true,
    error: -1,
};

fn header(kind: i32, error: i32) -> MultiHeader {
    MultiHeader {
        kind,
        done: false,
        error,
    }
}

fn steps(input: &mut Input) -> Result<Vec<Request>, Malformed> {
    let mut steps = Vec::new();
    loop {
        let header = MultiHeader::read(input)?;
        if header.done {
            return Ok(steps);
        }
        // Reject a nested `multi`, which would allow unbounded recursion.
        if matches!(header.kind, 14 | 22) {
            return Err(Malformed);
        }
        steps.push(Request::read(header.kind, input)?);
    }
}

impl Request {
    /// Decodes the body of a request with the operation code `kind`. An unknown operation is malformed.
    pub fn read(kind: i32, input: &mut Input) -> Result<Request, Malformed> {
        Request::read_any(kind, input)?.ok_or(Malformed)
    }
}

/// The body of a successful response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ZkResponse {
    /// An empty body.
    Empty,
    /// The response to `create` and `sync`.
    Path(String),
    /// The response to `create2`, `createContainer` and `createTTL`.
    Created(String, Stat),
    /// The response to `exists`, `setData` and `setACL`.
    Stat(Stat),
    /// The response to `getData` and `reconfig`.
    Data(Option<Bytes>, Stat),
    /// The response to `getACL`.
    Acl(Vec<Acl>, Stat),
    /// The response to `getChildren` and `getEphemerals`.
    Names(Vec<String>),
    /// The response to `getChildren2`.
    Children(Vec<String>, Stat),
    /// `Names`, or `Children` if there is a stat, with names that the server has already encoded. Decoding never returns it.
    EncodedChildren(Bytes, Option<Stat>),
    /// The response to `getAllChildrenNumber`.
    Number(i32),
    /// The response to `whoAmI`.
    Who(Vec<ClientInfo>),
    /// The response to `sasl`: the server's next token.
    SaslToken(Option<Bytes>),
    /// The response to `multi` and `multiRead`.
    Multi(Vec<MultiStepResult>),
}

/// The result of one step of a `multi`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MultiStepResult {
    /// The step succeeded, with its operation code and its response.
    Applied(i32, ZkResponse),
    /// The step was not applied. The steps before the failing one have [`Code::Ok`].
    Refused(Code),
}

impl ZkResponse {
    /// Returns the body that follows an error code. Only `sasl` has one: the Java client ignores the code, and stops
    /// reconnecting only if it receives a null token.
    pub fn of_error(kind: i32) -> Option<&'static ZkResponse> {
        static NO_TOKEN: ZkResponse = ZkResponse::SaslToken(None);
        (kind == operation::SASL).then_some(&NO_TOKEN)
    }

    /// Encodes the response body.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            ZkResponse::Empty => {}
            ZkResponse::Path(path) => path.write(out),
            ZkResponse::Created(path, stat) => {
                path.write(out);
                stat.write(out);
            }
            ZkResponse::Stat(stat) => stat.write(out),
            ZkResponse::Data(data, stat) => {
                data.write(out);
                stat.write(out);
            }
            ZkResponse::Acl(acl, stat) => {
                acl.write(out);
                stat.write(out);
            }
            ZkResponse::Names(names) => names.write(out),
            ZkResponse::Children(names, stat) => {
                names.write(out);
                stat.write(out);
            }
            ZkResponse::EncodedChildren(names, stat) => {
                out.reserve(names.len() + size_of::<Stat>());
                out.extend_from_slice(names);
                if let Some(stat) = stat {
                    stat.write(out);
                }
            }
            ZkResponse::Number(number) => number.write(out),
            ZkResponse::Who(who) => who.write(out),
            ZkResponse::SaslToken(token) => token.write(out),
            ZkResponse::Multi(done) => {
                for done in done {
                    match done {
                        MultiStepResult::Applied(kind, response) => {
                            header(*kind, 0).write(out);
                            response.write(out);
                        }
                        MultiStepResult::Refused(code) => {
                            header(operation::ERROR, code.number()).write(out);
                            code.number().write(out);
                        }
                    }
                }
                END.write(out);
            }
        }
    }

    /// Decodes the response to a request.
    pub fn read(request: &Request, input: &mut Input) -> Result<ZkResponse, Malformed> {
        Ok(match request {
            Request::Create(_) | Request::Sync(_) => ZkResponse::Path(Jute::read(input)?),
            Request::Create2(_) | Request::CreateContainer(_) | Request::CreateTtl(_) => {
                ZkResponse::Created(Jute::read(input)?, Jute::read(input)?)
            }
            Request::Exists(_) | Request::SetData(_) | Request::SetAcl(_) => {
                ZkResponse::Stat(Jute::read(input)?)
            }
            Request::GetData(_) | Request::Reconfig(_) => {
                ZkResponse::Data(Jute::read(input)?, Jute::read(input)?)
            }
            Request::GetAcl(_) => ZkResponse::Acl(Jute::read(input)?, Jute::read(input)?),
            Request::GetChildren(_) | Request::GetEphemerals(_) => {
                ZkResponse::Names(Jute::read(input)?)
            }
            Request::GetChildren2(_) => {
                ZkResponse::Children(Jute::read(input)?, Jute::read(input)?)
            }
            Request::GetAllChildrenNumber(_) | Request::AddWatch(_) => {
                ZkResponse::Number(Jute::read(input)?)
            }
            Request::WhoAmI => ZkResponse::Who(Jute::read(input)?),
            Request::Sasl(_) => ZkResponse::SaslToken(Jute::read(input)?),
            Request::Multi(steps) | Request::MultiRead(steps) => {
                ZkResponse::Multi(read_steps(steps, input)?)
            }
            Request::Delete(_)
            | Request::Check(_)
            | Request::CheckWatches(_)
            | Request::RemoveWatches(_)
            | Request::Auth(_)
            | Request::SetWatches(_)
            | Request::SetWatches2(_)
            | Request::Ping
            | Request::Close => ZkResponse::Empty,
        })
    }
}

fn read_steps(steps: &[Request], input: &mut Input) -> Result<Vec<MultiStepResult>, Malformed> {
    let mut done = Vec::new();
    loop {
        let header = MultiHeader::read(input)?;
        if header.done {
            return Ok(done);
        }
        if header.kind == operation::ERROR {
            let code = Code::of(i32::read(input)?).ok_or(Malformed)?;
            done.push(MultiStepResult::Refused(code));
            continue;
        }
        let step = steps.get(done.len()).ok_or(Malformed)?;
        done.push(MultiStepResult::Applied(
            header.kind,
            ZkResponse::read(step, input)?,
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(request: &Request) -> Vec<u8> {
        let mut out = Vec::new();
        request.write(&mut out);
        out
    }

    #[test]
    fn request_encoding_matches_the_java_client() {
        let get = Request::GetData(Read {
            path: "/a".to_owned(),
            watch: false,
        });
        assert_eq!((get.kind(), written(&get)), (4, b"\0\0\0\x02/a\0".to_vec()));
        let create = Request::Create(Create {
            path: "/a".to_owned(),
            data: Some(Bytes::new()),
            acl: vec![Acl {
                permissions: 31,
                scheme: "world".to_owned(),
                id: "anyone".to_owned(),
            }],
            flags: 0,
        });
        let expected =
            b"\0\0\0\x02/a\0\0\0\0\0\0\0\x01\0\0\0\x1f\0\0\0\x05world\0\0\0\x06anyone\0\0\0\0";
        assert_eq!(written(&create), expected);
        let multi = Request::Multi(vec![create, get]);
        let bytes = written(&multi);
        assert!(bytes.ends_with(b"\xff\xff\xff\xff\x01\xff\xff\xff\xff"));
        let mut input = Input::new(bytes.into());
        assert_eq!(Request::read(14, &mut input), Ok(multi));
        assert!(input.is_empty());
    }

    #[test]
    fn responses_round_trip() {
        let stat = Stat {
            czxid: 5,
            children: 2,
            ..Stat::default()
        };
        let path = || "/a".to_owned();
        let request = Request::Multi(vec![
            Request::Create2(Create {
                path: path(),
                ..Create::default()
            }),
            Request::Delete(Versioned::default()),
        ]);
        let responses = [
            vec![
                MultiStepResult::Applied(15, ZkResponse::Created(path(), stat)),
                MultiStepResult::Applied(2, ZkResponse::Empty),
            ],
            vec![
                MultiStepResult::Refused(Code::Ok),
                MultiStepResult::Refused(Code::NoNode),
            ],
        ];
        for response in responses.map(ZkResponse::Multi) {
            let mut out = Vec::new();
            response.write(&mut out);
            assert_eq!(
                ZkResponse::read(&request, &mut Input::new(out.into())),
                Ok(response)
            );
        }
    }

    #[test]
    fn truncated_and_nested_requests_are_malformed() {
        let request = Request::SetWatches2(SetWatches2 {
            once: SetWatches {
                seen: 7,
                data: vec!["/a".to_owned()],
                ..SetWatches::default()
            },
            recursive: vec!["/b".to_owned()],
            ..SetWatches2::default()
        });
        let bytes = written(&request);
        for length in 0..bytes.len() {
            let mut input = Input::new(Bytes::copy_from_slice(&bytes[..length]));
            assert_eq!(Request::read(105, &mut input), Err(Malformed));
        }
        assert_eq!(
            Request::read_any(99, &mut Input::new(Bytes::new())),
            Ok(None)
        );
        let nested = Request::Multi(vec![Request::Multi(Vec::new())]);
        let mut input = Input::new(written(&nested).into());
        assert_eq!(Request::read(14, &mut input), Err(Malformed));
    }
}
