//! Metrics of the traffic between nodes.

use std::io;

use caucus_peer::{Listener, Net, Socket};
use futures::future::BoxFuture;
use metrics::{counter, histogram};
use tokio::time::Instant;
use tokio_util::io::{InspectReader, InspectWriter};

caucus_metrics::table! {
    /// Bytes sent to other nodes
    SENT = describe_counter "caucus_peer_sent_bytes_total" in Bytes;
    /// Bytes received from other nodes
    RECEIVED = describe_counter "caucus_peer_received_bytes_total" in Bytes;
    /// Time to connect to another node, by result
    CONNECT = describe_histogram "caucus_peer_connect_seconds" in Seconds by "result";
}

/// A network or listener whose sockets count their bytes.
pub(super) struct ByteCounting<T>(T);

impl<T> ByteCounting<T> {
    /// Also registers the counters, so that a node without peers reports them.
    pub(super) fn new(inner: T) -> ByteCounting<T> {
        _ = (counter!(SENT), counter!(RECEIVED));
        ByteCounting(inner)
    }
}

fn counted(socket: Box<dyn Socket>) -> Box<dyn Socket> {
    let (sent, received) = (counter!(SENT), counter!(RECEIVED));
    let socket = InspectReader::new(socket, move |bytes| received.increment(bytes.len() as u64));
    let socket = InspectWriter::new(socket, move |bytes| sent.increment(bytes.len() as u64));
    Box::new(socket)
}

impl<T: Net> Net for ByteCounting<T> {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let connected = self.0.connect(addr);
        Box::pin(async move {
            let begun = Instant::now();
            let connected = connected.await;
            let result = if connected.is_ok() { "done" } else { "failed" };
            histogram!(CONNECT, "result" => result).record(begun.elapsed().as_secs_f64());
            connected.map(counted)
        })
    }
}

impl<T: Listener> Listener for ByteCounting<T> {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        let accepted = self.0.accept();
        Box::pin(async move {
            let (socket, from) = accepted.await?;
            Ok((counted(socket), from))
        })
    }
}
