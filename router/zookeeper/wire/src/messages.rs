//! The records that messages consist of, as the protocol orders their fields.

use bytes::Bytes;

use crate::jute::{Input, Jute, Malformed};

macro_rules! records {
    ($($(#[$about:meta])* $name:ident { $($(#[$what:meta])* $field:ident: $type:ty,)* })*) => {
        $(
            $(#[$about])*
            #[derive(Debug, Clone, Default, PartialEq, Eq)]
            pub struct $name {
                $($(#[$what])* pub $field: $type,)*
            }

            impl Jute for $name {
                fn read(input: &mut Input) -> Result<$name, Malformed> {
                    Ok($name { $($field: Jute::read(input)?,)* })
                }

                fn write(&self, out: &mut Vec<u8>) {
                    $(self.$field.write(out);)*
                }
            }
        )*
    };
}

records! {
    /// The first message of a client. A byte may follow that says whether a server will do that only reads.
    ConnectRequest {
        /// 0.
        protocol: i32,
        /// The highest revision that the client has seen.
        last_zxid: i64,
        /// The life of its session without a sign of life, in ms.
        timeout_ms: i32,
        /// 0: a new one.
        session: i64,
        /// What the server gave with the session.
        password: Option<Bytes>,
    }
    /// The answer to it. A byte may follow as well.
    ConnectResponse {
        /// 0.
        protocol: i32,
        /// 0: the session is over.
        timeout_ms: i32,
        /// The session.
        session: i64,
        /// What another connection must show to speak for it.
        password: Option<Bytes>,
    }
    /// What every answer but the first begins with.
    ReplyHeader {
        /// That of the request.
        xid: i32,
        /// The highest revision that the client knows of from now on.
        zxid: i64,
        /// A [`Code`](crate::Code). If it isn't 0, nothing follows.
        error: i32,
    }
    /// What is known of a node.
    Stat {
        /// When it was created.
        czxid: i64,
        /// When its data were changed last.
        mzxid: i64,
        /// When it was created, in ms of Unix time.
        ctime: i64,
        /// When its data were changed last, in ms of Unix time.
        mtime: i64,
        /// Changes of its data.
        version: i32,
        /// Changes of its children.
        cversion: i32,
        /// Changes of its ACL.
        aversion: i32,
        /// The session that it goes with; 0: none.
        ephemeral_owner: i64,
        /// Bytes.
        data_length: i32,
        /// Those that there are.
        children: i32,
        /// When a child came or went last.
        pzxid: i64,
    }
    /// An entry of an ACL.
    Acl {
        /// A sum: 1 read, 2 write, 4 create, 8 delete, 16 admin.
        permissions: i32,
        /// How it is shown who somebody is.
        scheme: String,
        /// Who.
        id: String,
    }
    /// `create`, `create2` and `createContainer`.
    Create {
        /// The node's, or the beginning of it.
        path: String,
        /// Its first data.
        data: Option<Bytes>,
        /// Who may do what with it.
        acl: Vec<Acl>,
        /// The kind of node.
        flags: i32,
    }
    /// `createTTL`.
    CreateTtl {
        /// All but the time.
        create: Create,
        /// In ms.
        ttl_ms: i64,
    }
    /// `delete` and `check`.
    Versioned {
        /// The node's.
        path: String,
        /// -1: any.
        version: i32,
    }
    /// `exists`, `getData`, `getChildren` and `getChildren2`.
    Read {
        /// The node's.
        path: String,
        /// Whether the client wants to hear of the next change.
        watch: bool,
    }
    /// `setData`.
    SetData {
        /// The node's.
        path: String,
        /// Its new data.
        data: Option<Bytes>,
        /// -1: any.
        version: i32,
    }
    /// `setACL`.
    SetAcl {
        /// The node's.
        path: String,
        /// Its new one.
        acl: Vec<Acl>,
        /// Of the ACL; -1: any.
        version: i32,
    }
    /// `sync`, `getACL`, `getEphemerals`, `getAllChildrenNumber`: a path and nothing else.
    Path {
        /// The node's, or what nodes begin with.
        path: String,
    }
    /// `addWatch`, `checkWatches` and `removeWatches`.
    WatchOf {
        /// The node's.
        path: String,
        /// Which kind of watch.
        kind: i32,
    }
    /// `setWatches`: what a client watched before its connection was cut.
    SetWatches {
        /// The highest revision that it has seen.
        seen: i64,
        /// Nodes whose data it has read.
        data: Vec<String>,
        /// Nodes that weren't there.
        exist: Vec<String>,
        /// Nodes whose children it has read.
        child: Vec<String>,
    }
    /// `setWatches2`.
    SetWatches2 {
        /// As before.
        once: SetWatches,
        /// Nodes that are watched until it says otherwise.
        persistent: Vec<String>,
        /// The same with all below.
        recursive: Vec<String>,
    }
    /// `auth`.
    Auth {
        /// 0.
        kind: i32,
        /// How it is shown who somebody is.
        scheme: String,
        /// What shows it.
        proof: Option<Bytes>,
    }
    /// A message that answers nothing: something has happened.
    WatcherEvent {
        /// An [`EventType`](crate::EventType).
        kind: i32,
        /// A [`KeeperState`](crate::KeeperState).
        state: i32,
        /// The node's.
        path: String,
    }
    /// Somebody, as `whoAmI` tells it.
    ClientInfo {
        /// How it was shown.
        scheme: String,
        /// Who.
        user: String,
    }
    /// What stands before each step of a `multi`, and before each of its answers.
    MultiHeader {
        /// An [`operation`](crate::operation), or -1.
        kind: i32,
        /// Nothing follows.
        done: bool,
        /// Of an answer: a [`Code`](crate::Code).
        error: i32,
    }
}
