//! A mock oracle that the test controls.

use std::sync::Arc;

use caucus_sync::Mutex;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use crate::RevisionSource;

/// How the oracle responds to a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OracleMode {
    /// Grants the next block immediately.
    Grant,
    /// Holds the request until the test grants it.
    Hold,
    /// Fails immediately.
    Refuse,
}

/// The oracle that all nodes of a test share.
#[derive(Clone)]
pub(super) struct MockOracle {
    state: Arc<Mutex<State>>,
    held: mpsc::UnboundedSender<HeldOracleRequest>,
}

struct State {
    answering: OracleMode,
    next: u64,
    refused: u64,
}

/// An oracle request that waits for the test.
pub(super) struct HeldOracleRequest {
    pub(super) count: u32,
    oracle: MockOracle,
    response: oneshot::Sender<Option<u64>>,
}

impl MockOracle {
    pub(super) fn new() -> (MockOracle, mpsc::UnboundedReceiver<HeldOracleRequest>) {
        let (held, oracle_requests) = mpsc::unbounded_channel();
        let state = State {
            answering: OracleMode::Grant,
            next: 1,
            refused: 0,
        };
        let state = Arc::new(Mutex::new(state));
        (MockOracle { state, held }, oracle_requests)
    }

    /// Sets how later requests are handled.
    pub(super) fn set(&self, answering: OracleMode) {
        self.state.lock().unwrap().answering = answering;
    }

    /// Returns the number of rejected requests.
    pub(super) fn refused(&self) -> u64 {
        self.state.lock().unwrap().refused
    }

    /// Returns the last granted revision.
    pub(super) fn last(&self) -> u64 {
        self.state.lock().unwrap().next - 1
    }

    fn grant(&self, count: u32) -> u64 {
        let mut state = self.state.lock().unwrap();
        let first = state.next;
        state.next += u64::from(count);
        first
    }
}

impl HeldOracleRequest {
    /// Grants the block and returns its first revision, whether or not the requester is still waiting.
    pub(super) fn grant(self) -> u64 {
        let first = self.oracle.grant(self.count);
        let _ = self.response.send(Some(first));
        first
    }
}

impl RevisionSource for MockOracle {
    fn request_revisions(&self, count: u32) -> BoxFuture<'static, Option<u64>> {
        let this = self.clone();
        Box::pin(async move {
            let answering = this.state.lock().unwrap().answering;
            match answering {
                OracleMode::Grant => Some(this.grant(count)),
                OracleMode::Refuse => {
                    this.state.lock().unwrap().refused += 1;
                    None
                }
                OracleMode::Hold => {
                    let (response, receiver) = oneshot::channel();
                    let held = HeldOracleRequest {
                        count,
                        oracle: this.clone(),
                        response,
                    };
                    this.held.send(held).ok()?;
                    receiver.await.ok()?
                }
            }
        })
    }
}
