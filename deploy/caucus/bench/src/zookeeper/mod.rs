//! The client for ZooKeeper's native protocol: a session, `create`, `getData` and `setData`.
//!
//! Reads have ZooKeeper's default consistency: the session's server serves them, so they may be stale. Sessions send no
//! pings, because they are never idle under load.

mod session;

pub(super) use session::Session;
