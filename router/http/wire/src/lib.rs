//! The byte stream below the HTTP server. It coalesces small writes, and repairs the HTTP/2 headers that gRPC clients
//! send with an invalid `:authority`.

mod coalescing;
mod repair;

pub use coalescing::CoalescingStream;
pub use repair::HEADERS_BYTES_MAX;
