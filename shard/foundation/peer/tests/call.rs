//! Tests that one timeout covers all phases of a call.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_peer::{CallError, Hello, Net, Peers, PeersOptions, Service, Socket};
use futures::future::BoxFuture;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

/// A peer that connects slowly and then never responds.
struct Slow {
    connect: Duration,
    /// Keeps the remote ends open, because a closed end would cause a different error.
    ends: mpsc::UnboundedSender<DuplexStream>,
}

impl Net for Slow {
    fn connect(&self, _addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let (connect, ends) = (self.connect, self.ends.clone());
        Box::pin(async move {
            sleep(connect).await;
            let (here, there) = tokio::io::duplex(1 << 16);
            ends.send(there).map_err(io::Error::other)?;
            Ok(Box::new(here) as Box<dyn Socket>)
        })
    }
}

fn peers(connect: Duration) -> (Arc<Peers>, mpsc::UnboundedReceiver<DuplexStream>) {
    let (ends, kept) = mpsc::unbounded_channel();
    let hello = Hello::new("test", 1);
    let options = PeersOptions {
        connect_timeout: Duration::from_secs(60),
        ..PeersOptions::default()
    };
    (
        Peers::new(Arc::new(Slow { connect, ends }), hello, options),
        kept,
    )
}

// On a real clock, a scheduling delay would count toward the measured time.
#[tokio::test(start_paused = true)]
async fn connecting_and_waiting_share_one_timeout() {
    let limit = Duration::from_millis(1600);
    let (peers, mut ends) = peers(limit * 3 / 4);
    let began = Instant::now();
    let response = peers
        .peer("slow:1")
        .call(Service::Placement, Bytes::from_static(b"?"), limit)
        .await;
    let took = began.elapsed();
    let addr = "slow:1".to_owned();
    assert_eq!(response, Err(CallError::Timeout { addr }));
    assert!(
        ends.try_recv().is_ok(),
        "the connection must have been established"
    );
    // Separate timeouts would take 1.75 times the limit.
    assert!((limit..limit * 3 / 2).contains(&took), "{took:?}");
    peers.close().await;
}

#[tokio::test]
async fn connect_timeout_leaves_the_request_unsent() {
    let limit = Duration::from_millis(50);
    let (peers, mut ends) = peers(Duration::from_secs(60));
    let response = peers
        .peer("slow:1")
        .call(Service::Placement, Bytes::from_static(b"?"), limit)
        .await;
    assert!(response.is_err_and(|error| error.is_unsent()));
    assert!(ends.try_recv().is_err());
    peers.close().await;
}
