//! Bytes of a connection, before HTTP is made of them.
//!
//! gRPC's libraries let a client name anything as the `:authority` of its calls, and etcd takes it. Some
//! releases of etcd's Go client name no host there: 3.5.0 a list of endpoints in every call, 3.4.0 to 3.4.27 a
//! URL in calls that are for one node. RFC 9113 (8.3.1) has no such value, and `h2` resets the stream. So those
//! values are made valid on the way in; nothing here asks for an authority.
//!
//! | file | does |
//! |---|---|
//! | `reader` | reads a stream, and keeps what can't be judged yet |
//! | `frames` | finds the blocks of headers between HTTP/2's other frames |
//! | `authority` | finds the `:authority` in a block, and makes it valid |
//! | `huffman` | HPACK's code for text |
//!
//! Invariant: no byte is added or taken away, and a value keeps its length when decoded too, so that the tables
//! of both sides evict the same entries. What isn't understood passes as it is, for `h2` to refuse.

mod authority;
mod frames;
mod huffman;
mod reader;

pub(super) use frames::HEADERS_BYTES_MAX;
pub(super) use reader::Reader;
