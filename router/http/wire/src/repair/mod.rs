//! Preprocesses the bytes of a connection before the HTTP parser sees them.
//!
//! gRPC libraries let a client send any `:authority`, and etcd accepts it. gRPC's C core sends the list of its endpoints,
//! and so does etcd's Go client 3.5.0. The Go clients 3.4.0 to 3.4.27 send a URL in calls to a specific node. RFC 9113
//! (section 8.3.1) forbids such values, and `h2` resets the stream. This module rewrites them to valid values, which is
//! safe because the server does not use the authority of these calls.
//!
//! | file | purpose |
//! |---|---|
//! | `reader` | reads a stream and buffers incomplete header blocks |
//! | `frames` | finds the header blocks among the HTTP/2 frames, and frames a repaired block |
//! | `authority` | finds the `:authority` in a block, in any encoding, and makes it valid |
//! | `huffman` | decodes the HPACK Huffman code |
//!
//! Invariant: a value keeps its decoded length, so the dynamic tables on both sides evict the same entries. Input that
//! cannot be parsed passes through unchanged, for `h2` to reject.

mod authority;
mod frames;
mod huffman;
mod reader;

pub use frames::HEADERS_BYTES_MAX;
pub(super) use reader::RepairingReader;
