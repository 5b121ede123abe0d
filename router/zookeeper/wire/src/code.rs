//! Numbers with a meaning.

macro_rules! numbers {
    ($(#[$about:meta])* $name:ident { $($(#[$what:meta])* $variant:ident = $number:literal,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum $name {
            $($(#[$what])* $variant,)*
        }

        impl $name {
            /// As it stands in a message.
            pub const fn number(self) -> i32 {
                match self { $($name::$variant => $number,)* }
            }

            /// What a number stands for.
            pub fn of(number: i32) -> Option<$name> {
                match number { $($number => Some($name::$variant),)* _ => None }
            }
        }
    };
}

numbers! {
    /// What came of a request.
    Code {
        /// It was done.
        Ok = 0,
        /// The server can't go on with it.
        SystemError = -1,
        /// A step of a `multi` that wasn't tried, as one before it was refused.
        RuntimeInconsistency = -2,
        /// The message can't be read.
        MarshallingError = -5,
        /// There is no such operation here.
        Unimplemented = -6,
        /// It makes no sense.
        BadArguments = -8,
        /// No node has the path.
        NoNode = -101,
        /// The ACL doesn't allow it.
        NoAuth = -102,
        /// The node has another version.
        BadVersion = -103,
        /// Nodes that go with their session have no children.
        NoChildrenForEphemerals = -108,
        /// A node has the path already.
        NodeExists = -110,
        /// The node has children.
        NotEmpty = -111,
        /// The session is over.
        SessionExpired = -112,
        /// The ACL makes no sense.
        InvalidAcl = -114,
        /// Somebody isn't who they say.
        AuthFailed = -115,
        /// The session is another connection's.
        SessionMoved = -118,
        /// There is no such watch.
        NoWatcher = -121,
        /// Servers are no business of this protocol.
        ReconfigDisabled = -123,
        /// There is no room below a prefix.
        QuotaExceeded = -125,
        /// Too many requests.
        Throttled = -127,
    }
}

numbers! {
    /// What happened to a node.
    EventType {
        /// Of the connection.
        None = -1,
        /// It is there.
        NodeCreated = 1,
        /// It is gone.
        NodeDeleted = 2,
        /// It has other data.
        NodeDataChanged = 3,
        /// A child has come or gone.
        NodeChildrenChanged = 4,
    }
}

numbers! {
    /// The state of a session, as events tell it.
    KeeperState {
        /// There is a connection.
        SyncConnected = 3,
    }
}
