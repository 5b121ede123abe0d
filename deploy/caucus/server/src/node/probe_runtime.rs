//! The separate runtime of `listen.probes`.
//!
//! Reads and applies access the disk on the node's workers, so a hung disk can block all of them. A restart would not help,
//! and the metrics are needed most at that time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The maximum number of checks that wait for the node's workers.
const CHECKS_MAX: usize = 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Serves a port on its own thread. The token of `serve` is cancelled with `shutdown`, or when this future is dropped.
pub(super) async fn serve_apart<F: Future>(
    port: TcpListener,
    shutdown: CancellationToken,
    serve: impl FnOnce(TcpListener, CancellationToken) -> F + Send + 'static,
) -> io::Result<()> {
    let (port, end) = (port.into_std()?, shutdown.child_token());
    let _serving = end.clone().drop_guard();
    // The node's runtime waits for its blocking tasks, so this one releases the engine before the process exits.
    let thread = tokio::task::spawn_blocking(move || -> io::Result<()> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            serve(TcpListener::from_std(port)?, end).await;
            Ok(())
        })
    });
    thread.await?
}

/// The node's workers, as a probe sees them.
#[derive(Clone)]
pub(super) struct NodeWorkers {
    pub(super) handle: Handle,
    checks: Arc<Semaphore>,
}

impl NodeWorkers {
    pub(super) fn new(handle: Handle) -> NodeWorkers {
        let checks = Arc::new(Semaphore::new(CHECKS_MAX));
        NodeWorkers { handle, checks }
    }

    /// Runs a check on a worker. Returns `None` if the runtime has stopped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        check: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let permit = self.checks.clone().acquire_owned().await.ok()?;
        let task = self.handle.spawn(async move {
            let _permit = permit;
            check.await
        });
        task.await.ok()
    }

    /// Completes when a worker responds, or when a hung disk explains why none does. A deadlock still fails the probe.
    pub(super) async fn confirm_liveness(&self, is_disk_hung: impl Fn() -> bool) {
        let mut response = std::pin::pin!(self.run(async {}));
        while !is_disk_hung() {
            tokio::select! {
                _ = &mut response => return,
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocked_workers_are_live_only_while_the_disk_hangs() {
        // No thread drives this runtime.
        let blocked = Builder::new_current_thread().build().unwrap();
        for (handle, is_hung, is_live) in [
            (Handle::current(), false, true),
            (blocked.handle().clone(), false, false),
            (blocked.handle().clone(), true, true),
        ] {
            let workers = NodeWorkers::new(handle);
            let probe = workers.confirm_liveness(|| is_hung);
            let ended = tokio::time::timeout(10 * POLL_INTERVAL, probe).await;
            assert_eq!(ended.is_ok(), is_live);
        }
        blocked.shutdown_background();
    }

    #[tokio::test]
    async fn the_port_is_served_while_all_workers_are_blocked() {
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = port.local_addr().unwrap();
        let (sender, accepted) = std::sync::mpsc::channel();
        let serving = serve_apart(port, CancellationToken::new(), |port, _| async move {
            let is_accepted = port.accept().await.is_ok();
            sender.send(is_accepted).unwrap();
        });
        let block = async {
            let _client = std::net::TcpStream::connect(address).unwrap();
            accepted.recv_timeout(Duration::from_secs(60))
        };
        let (served, is_accepted) = futures::future::join(serving, block).await;
        assert!(served.is_ok() && is_accepted == Ok(true));
    }
}
