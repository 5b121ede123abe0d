//! The interface between the driver and a protocol.

use super::args::Args;
use super::error::RequestFailure;
use super::keyspace::BenchPair;
use super::workload::Request;

/// One connection to one server, with one request in flight.
pub(super) trait BenchConnection: Sized + 'static {
    /// Opens the connection.
    async fn open(args: &Args, endpoint: &str) -> Result<Self, RequestFailure>;

    /// Returns another handle to the same connection, if the protocol multiplexes requests.
    fn share(&self) -> Option<Self> {
        None
    }

    /// Sends a request and waits for its response. After [`RequestFailure::Broken`], the next call reconnects.
    async fn execute(&mut self, request: &Request<'_>) -> Result<(), RequestFailure>;

    /// Creates the key before the load starts.
    async fn preload(&mut self, pair: BenchPair<'_>) -> Result<(), RequestFailure> {
        self.execute(&Request::Put(pair)).await
    }

    /// Closes the connection gracefully, if the protocol supports that.
    async fn close(&mut self) {}
}
