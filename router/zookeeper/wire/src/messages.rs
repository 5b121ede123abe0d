//! The protocol's records, with their fields in wire order.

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
    /// A client's first message. An optional trailing byte says whether the client accepts a read-only server.
    ConnectRequest {
        /// The protocol version, 0.
        protocol: i32,
        /// The highest zxid that the client has seen.
        last_zxid: i64,
        /// The requested session timeout, in milliseconds.
        timeout_ms: i32,
        /// The session to resume, or 0 for a new session.
        session: i64,
        /// The password that the server issued with the session.
        password: Option<Bytes>,
    }
    /// The response to a `ConnectRequest`. It may also have a trailing read-only byte.
    ConnectResponse {
        /// The protocol version, 0.
        protocol: i32,
        /// The negotiated session timeout in milliseconds, or 0 if the session has expired.
        timeout_ms: i32,
        /// The session id.
        session: i64,
        /// The password that a new connection must present to resume the session.
        password: Option<Bytes>,
    }
    /// A request to change the members of the ensemble.
    Reconfig {
        /// The servers to add.
        joining: Option<Bytes>,
        /// The ids of the servers to remove.
        leaving: Option<Bytes>,
        /// The new members, instead of an incremental change.
        members: Option<Bytes>,
        /// The expected version of the configuration; -1 matches any.
        version: i64,
    }
    /// The header of every response after the handshake.
    ReplyHeader {
        /// The xid of the request.
        xid: i32,
        /// The highest zxid that the client has seen, including this response.
        zxid: i64,
        /// The result [`Code`](crate::Code). A response with a non-zero code has no body.
        error: i32,
    }
    /// The metadata of a znode.
    Stat {
        /// The zxid of the znode's creation.
        czxid: i64,
        /// The zxid of the last data change.
        mzxid: i64,
        /// The creation time, in Unix milliseconds.
        ctime: i64,
        /// The time of the last data change, in Unix milliseconds.
        mtime: i64,
        /// The number of data changes.
        version: i32,
        /// The number of changes to the children.
        cversion: i32,
        /// The number of ACL changes.
        aversion: i32,
        /// The session that owns an ephemeral znode, or 0.
        ephemeral_owner: i64,
        /// The length of the data, in bytes.
        data_length: i32,
        /// The number of children.
        children: i32,
        /// The zxid of the last creation or deletion of a child.
        pzxid: i64,
    }
    /// An entry of an ACL.
    Acl {
        /// A bit set: 1 read, 2 write, 4 create, 8 delete, 16 admin.
        permissions: i32,
        /// The authentication scheme.
        scheme: String,
        /// The identity within the scheme.
        id: String,
    }
    /// The arguments of `create`, `create2` and `createContainer`.
    Create {
        /// The znode's path, or the path prefix of a sequential znode.
        path: String,
        /// The initial data.
        data: Option<Bytes>,
        /// The znode's ACL.
        acl: Vec<Acl>,
        /// The create mode.
        flags: i32,
    }
    /// The arguments of `createTTL`.
    CreateTtl {
        /// The arguments shared with `create`.
        create: Create,
        /// The TTL, in milliseconds.
        ttl_ms: i64,
    }
    /// The arguments of `delete` and `check`.
    Versioned {
        /// The znode's path.
        path: String,
        /// The expected version, or -1 for any.
        version: i32,
    }
    /// The arguments of `exists`, `getData`, `getChildren` and `getChildren2`.
    Read {
        /// The znode's path.
        path: String,
        /// Whether to set a one-time watch.
        watch: bool,
    }
    /// The arguments of `setData`.
    SetData {
        /// The znode's path.
        path: String,
        /// The new data.
        data: Option<Bytes>,
        /// The expected version, or -1 for any.
        version: i32,
    }
    /// The arguments of `setACL`.
    SetAcl {
        /// The znode's path.
        path: String,
        /// The new ACL.
        acl: Vec<Acl>,
        /// The expected ACL version, or -1 for any.
        version: i32,
    }
    /// The argument of `sync`, `getACL`, `getEphemerals` and `getAllChildrenNumber`.
    Path {
        /// The znode's path, or a path prefix for `getEphemerals`.
        path: String,
    }
    /// The arguments of `addWatch`, `checkWatches` and `removeWatches`.
    WatchOf {
        /// The znode's path.
        path: String,
        /// The watch mode or watcher type.
        kind: i32,
    }
    /// The arguments of `setWatches`: the watches that a client had before it reconnected.
    SetWatches {
        /// The highest zxid that the client has seen.
        seen: i64,
        /// The paths with a data watch.
        data: Vec<String>,
        /// The paths with a watch on a znode that did not exist.
        exist: Vec<String>,
        /// The paths with a child watch.
        child: Vec<String>,
    }
    /// The arguments of `setWatches2`.
    SetWatches2 {
        /// The one-time watches, as in `setWatches`.
        once: SetWatches,
        /// The paths with a persistent watch.
        persistent: Vec<String>,
        /// The paths with a persistent recursive watch.
        recursive: Vec<String>,
    }
    /// The arguments of `auth`.
    Auth {
        /// Always 0.
        kind: i32,
        /// The authentication scheme.
        scheme: String,
        /// The credentials.
        proof: Option<Bytes>,
    }
    /// A watch event, which the server sends without a request.
    WatcherEvent {
        /// An [`EventType`](crate::EventType).
        kind: i32,
        /// The session state, such as [`SYNC_CONNECTED`](crate::SYNC_CONNECTED).
        state: i32,
        /// The znode's path.
        path: String,
    }
    /// An identity, as returned by `whoAmI`.
    ClientInfo {
        /// The authentication scheme.
        scheme: String,
        /// The user name.
        user: String,
    }
    /// The header before each step of a `multi`, and before each step's result.
    MultiHeader {
        /// An [`operation`](crate::operation), or -1.
        kind: i32,
        /// Whether this header terminates the list.
        done: bool,
        /// For a result, its [`Code`](crate::Code).
        error: i32,
    }
}
