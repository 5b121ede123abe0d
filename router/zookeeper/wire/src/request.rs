//! Requests and what answers them.

use bytes::Bytes;

use crate::Code;
use crate::jute::{Input, Jute, Malformed};
use crate::messages::{
    Acl, Auth, ClientInfo, Create, CreateTtl, MultiHeader, Path, Read, SetAcl, SetData, SetWatches,
    SetWatches2, Stat, Versioned, WatchOf,
};

/// Numbers of operations that stand in more than one place.
pub mod operation {
    /// `create`.
    pub const CREATE: i32 = 1;
    /// `delete`.
    pub const DELETE: i32 = 2;
    /// `getData`.
    pub const GET_DATA: i32 = 4;
    /// `setData`.
    pub const SET_DATA: i32 = 5;
    /// `getChildren`.
    pub const GET_CHILDREN: i32 = 8;
    /// `check`.
    pub const CHECK: i32 = 13;
    /// `create2`.
    pub const CREATE2: i32 = 15;
    /// `createContainer`.
    pub const CREATE_CONTAINER: i32 = 19;
    /// `createTTL`.
    pub const CREATE_TTL: i32 = 21;
    /// A step of a `multi` that was refused.
    pub const ERROR: i32 = -1;
}

macro_rules! requests {
    ($($(#[$about:meta])* $name:ident($type:ty) = $number:literal,)*) => {
        /// Something that a client asks for.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Request {
            $($(#[$about])* $name($type),)*
            /// Several steps, all or none.
            Multi(Vec<Request>),
            /// Several reads, each for itself.
            MultiRead(Vec<Request>),
            /// A sign of life.
            Ping,
            /// Who the client has shown to be.
            WhoAmI,
            /// The end of the session.
            Close,
        }

        impl Request {
            /// Reads what follows the number of an operation; `None`: there is no such operation.
            ///
            /// # Errors
            ///
            /// It isn't what that operation needs.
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

            /// The number of its operation.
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

            /// Writes what follows that number.
            pub fn write(&self, out: &mut Vec<u8>) {
                match self {
                    $(Request::$name(asked) => asked.write(out),)*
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
    /// Creates a node; answered with its path.
    Create(Create) = 1,
    /// Deletes one without children.
    Delete(Versioned) = 2,
    /// Whether there is a node.
    Exists(Read) = 3,
    /// Its data.
    GetData(Read) = 4,
    /// Changes them.
    SetData(SetData) = 5,
    /// Who may do what with it.
    GetAcl(Path) = 6,
    /// Changes that.
    SetAcl(SetAcl) = 7,
    /// The names of its children.
    GetChildren(Read) = 8,
    /// What is read after this is as new as this.
    Sync(Path) = 9,
    /// The names of its children, and what is known of it.
    GetChildren2(Read) = 12,
    /// Of a `multi`: goes on only if a node has a version.
    Check(Versioned) = 13,
    /// Creates a node; answered with what is known of it, too.
    Create2(Create) = 15,
    /// Whether a watch stands.
    CheckWatches(WatchOf) = 17,
    /// Ends one.
    RemoveWatches(WatchOf) = 18,
    /// Creates a node that goes after its last child.
    CreateContainer(Create) = 19,
    /// Creates a node that goes when it isn't used.
    CreateTtl(CreateTtl) = 21,
    /// Shows who the client is.
    Auth(Auth) = 100,
    /// Sets the watches again that a connection had.
    SetWatches(SetWatches) = 101,
    /// The nodes that go with the session.
    GetEphemerals(Path) = 103,
    /// The number of all nodes below one.
    GetAllChildrenNumber(Path) = 104,
    /// As `SetWatches`, with those that stay.
    SetWatches2(SetWatches2) = 105,
    /// Sets a watch that stays.
    AddWatch(WatchOf) = 106,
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
        // One in another would go on for ever.
        if matches!(header.kind, 14 | 22) {
            return Err(Malformed);
        }
        steps.push(Request::read(header.kind, input)?);
    }
}

impl Request {
    /// Reads what follows the number of an operation.
    ///
    /// # Errors
    ///
    /// There is no such operation, or it isn't what that needs.
    pub fn read(kind: i32, input: &mut Input) -> Result<Request, Malformed> {
        Request::read_any(kind, input)?.ok_or(Malformed)
    }
}

/// What follows the header of an answer that is no error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Nothing.
    Empty,
    /// Of `create` and `sync`.
    Path(String),
    /// Of `create2` and its like.
    Created(String, Stat),
    /// Of `exists`, `setData` and `setACL`.
    Stat(Stat),
    /// Of `getData`.
    Data(Option<Bytes>, Stat),
    /// Of `getACL`.
    Acl(Vec<Acl>, Stat),
    /// Of `getChildren` and `getEphemerals`.
    Names(Vec<String>),
    /// Of `getChildren2`.
    Children(Vec<String>, Stat),
    /// Of `getAllChildrenNumber`.
    Number(i32),
    /// Of `whoAmI`.
    Who(Vec<ClientInfo>),
    /// Of `multi` and `multiRead`.
    Multi(Vec<Done>),
}

/// What came of a step of a `multi`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    /// It was done: the number of its operation, and its answer.
    Answer(i32, Answer),
    /// Nothing was done; of steps before the one that was refused that is [`Code::Ok`].
    Refused(Code),
}

impl Answer {
    /// Writes it.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Answer::Empty => {}
            Answer::Path(path) => path.write(out),
            Answer::Created(path, stat) => {
                path.write(out);
                stat.write(out);
            }
            Answer::Stat(stat) => stat.write(out),
            Answer::Data(data, stat) => {
                data.write(out);
                stat.write(out);
            }
            Answer::Acl(acl, stat) => {
                acl.write(out);
                stat.write(out);
            }
            Answer::Names(names) => names.write(out),
            Answer::Children(names, stat) => {
                names.write(out);
                stat.write(out);
            }
            Answer::Number(number) => number.write(out),
            Answer::Who(who) => who.write(out),
            Answer::Multi(done) => {
                for done in done {
                    match done {
                        Done::Answer(kind, answer) => {
                            header(*kind, 0).write(out);
                            answer.write(out);
                        }
                        Done::Refused(code) => {
                            header(operation::ERROR, code.number()).write(out);
                            code.number().write(out);
                        }
                    }
                }
                END.write(out);
            }
        }
    }

    /// Reads the answer to a request.
    ///
    /// # Errors
    ///
    /// It is none.
    pub fn read(asked: &Request, input: &mut Input) -> Result<Answer, Malformed> {
        Ok(match asked {
            Request::Create(_) | Request::Sync(_) => Answer::Path(Jute::read(input)?),
            Request::Create2(_) | Request::CreateContainer(_) | Request::CreateTtl(_) => {
                Answer::Created(Jute::read(input)?, Jute::read(input)?)
            }
            Request::Exists(_) | Request::SetData(_) | Request::SetAcl(_) => {
                Answer::Stat(Jute::read(input)?)
            }
            Request::GetData(_) => Answer::Data(Jute::read(input)?, Jute::read(input)?),
            Request::GetAcl(_) => Answer::Acl(Jute::read(input)?, Jute::read(input)?),
            Request::GetChildren(_) | Request::GetEphemerals(_) => {
                Answer::Names(Jute::read(input)?)
            }
            Request::GetChildren2(_) => Answer::Children(Jute::read(input)?, Jute::read(input)?),
            Request::GetAllChildrenNumber(_) | Request::AddWatch(_) => {
                Answer::Number(Jute::read(input)?)
            }
            Request::WhoAmI => Answer::Who(Jute::read(input)?),
            Request::Multi(steps) | Request::MultiRead(steps) => {
                Answer::Multi(read_steps(steps, input)?)
            }
            Request::Delete(_)
            | Request::Check(_)
            | Request::CheckWatches(_)
            | Request::RemoveWatches(_)
            | Request::Auth(_)
            | Request::SetWatches(_)
            | Request::SetWatches2(_)
            | Request::Ping
            | Request::Close => Answer::Empty,
        })
    }
}

fn read_steps(steps: &[Request], input: &mut Input) -> Result<Vec<Done>, Malformed> {
    let mut done = Vec::new();
    loop {
        let header = MultiHeader::read(input)?;
        if header.done {
            return Ok(done);
        }
        if header.kind == operation::ERROR {
            let code = Code::of(i32::read(input)?).ok_or(Malformed)?;
            done.push(Done::Refused(code));
            continue;
        }
        let step = steps.get(done.len()).ok_or(Malformed)?;
        done.push(Done::Answer(header.kind, Answer::read(step, input)?));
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
    fn requests_are_what_the_java_client_sends() {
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
    fn answers_are_read_as_they_were_written() {
        let stat = Stat {
            czxid: 5,
            children: 2,
            ..Stat::default()
        };
        let path = || "/a".to_owned();
        let asked = Request::Multi(vec![
            Request::Create2(Create {
                path: path(),
                ..Create::default()
            }),
            Request::Delete(Versioned::default()),
        ]);
        let answers = [
            vec![
                Done::Answer(15, Answer::Created(path(), stat)),
                Done::Answer(2, Answer::Empty),
            ],
            vec![Done::Refused(Code::Ok), Done::Refused(Code::NoNode)],
        ];
        for answer in answers.map(Answer::Multi) {
            let mut out = Vec::new();
            answer.write(&mut out);
            assert_eq!(
                Answer::read(&asked, &mut Input::new(out.into())),
                Ok(answer)
            );
        }
    }

    #[test]
    fn what_is_cut_is_malformed_wherever() {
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
