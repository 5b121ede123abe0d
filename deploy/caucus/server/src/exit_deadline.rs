//! Ends a process whose shutdown is blocked.
//!
//! Closing the store waits for a flush, which never ends on a hung disk or behind a compaction that does not fit. Any thread
//! can close the store, and no timeout of the runtime interrupts it. The next start replays the logs, as after a crash.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caucus_process::fatal::Fatal;
use tokio_util::sync::CancellationToken;

use crate::logging;
use crate::node::{NodeError, Stop};

/// The time that remains for a regular exit, or for the restart of a rejoin, after all timeouts have expired.
const MARGIN: Duration = Duration::from_secs(5);

/// A deadline that starts with a stop request, or with the end of the node.
pub(crate) struct ExitDeadline {
    end: CancellationToken,
    /// An error that keeps its exit code, so that the supervisor does not restart the node.
    setup_error: Arc<OnceLock<Fatal>>,
}

impl ExitDeadline {
    /// Starts the thread. `timeouts` is the sum of the shutdown's own timeouts.
    pub(crate) fn arm(stop: &Stop, timeouts: Duration) -> std::io::Result<ExitDeadline> {
        let deadline = ExitDeadline {
            end: stop.now.child_token(),
            setup_error: Arc::default(),
        };
        let (leave, end) = (stop.leave.clone(), deadline.end.clone());
        let (setup_error, limit) = (deadline.setup_error.clone(), timeouts + MARGIN);
        let thread = std::thread::Builder::new().name("exit-deadline".to_owned());
        thread.spawn(move || {
            let (leave, end) = (pin!(leave.cancelled()), pin!(end.cancelled()));
            futures::executor::block_on(futures::future::select(leave, end));
            std::thread::sleep(limit);
            let timeout = Fatal::failed(format!(
                "the shutdown did not finish within {} s; the disk may be full, slow or hung",
                limit.as_secs()
            ));
            logging::exit_now(setup_error.get().unwrap_or(&timeout));
        })?;
        Ok(deadline)
    }

    /// Records the node's result.
    pub(crate) fn observe_end(self, error: Option<&NodeError>) {
        if let Some(error) = error.filter(|error| error.is_setup()) {
            self.setup_error.get_or_init(|| Fatal::setup(error));
        }
        self.end.cancel();
    }
}
