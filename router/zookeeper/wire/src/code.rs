//! The protocol's numeric codes.

macro_rules! numbers {
    ($(#[$about:meta])* $name:ident { $($(#[$what:meta])* $variant:ident = $number:literal,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum $name {
            $($(#[$what])* $variant,)*
        }

        impl $name {
            /// Returns the number used on the wire.
            pub const fn number(self) -> i32 {
                match self { $($name::$variant => $number,)* }
            }

            /// Returns the variant for a number, if it is known.
            pub fn of(number: i32) -> Option<$name> {
                match number { $($number => Some($name::$variant),)* _ => None }
            }
        }
    };
}

numbers! {
    /// The result code of a request.
    Code {
        /// The request succeeded.
        Ok = 0,
        /// The server failed to process the request.
        SystemError = -1,
        /// A step of a `multi` was skipped because an earlier step failed.
        RuntimeInconsistency = -2,
        /// The message could not be decoded.
        MarshallingError = -5,
        /// The operation is not supported.
        Unimplemented = -6,
        /// The arguments are invalid.
        BadArguments = -8,
        /// The znode does not exist.
        NoNode = -101,
        /// The ACL denies the operation.
        NoAuth = -102,
        /// The znode's version does not match.
        BadVersion = -103,
        /// Ephemeral znodes cannot have children.
        NoChildrenForEphemerals = -108,
        /// The znode already exists.
        NodeExists = -110,
        /// The znode has children.
        NotEmpty = -111,
        /// The session has expired.
        SessionExpired = -112,
        /// The ACL is invalid.
        InvalidAcl = -114,
        /// Authentication failed.
        AuthFailed = -115,
        /// The session has moved to another connection.
        SessionMoved = -118,
        /// The request is a write, and the server accepts only reads.
        NotReadOnly = -119,
        /// There is no such watch.
        NoWatcher = -121,
        /// Reconfiguration through this protocol is disabled.
        ReconfigDisabled = -123,
        /// The server requires authentication, and closes the connection.
        AuthRequired = -124,
        /// The quota on a prefix is exceeded.
        QuotaExceeded = -125,
        /// The request was throttled.
        Throttled = -127,
    }
}

numbers! {
    /// The type of a watch event.
    EventType {
        /// The event concerns the connection and not a znode.
        None = -1,
        /// The znode was created.
        NodeCreated = 1,
        /// The znode was deleted.
        NodeDeleted = 2,
        /// The znode's data changed.
        NodeDataChanged = 3,
        /// A child was created or deleted.
        NodeChildrenChanged = 4,
    }
}

/// The session state that watch events report: the client is connected.
pub const SYNC_CONNECTED: i32 = 3;
