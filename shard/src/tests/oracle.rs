//! A mock oracle that the test controls.

use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use crate::RevisionSource;

/// How the oracle responds to a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Answering {
    /// Grants the next block immediately.
    Grant,
    /// Holds the request until the test grants it.
    Hold,
    /// Fails immediately.
    Refuse,
}

/// The oracle that all nodes of a test share.
#[derive(Clone)]
pub(super) struct Oracle {
    state: Arc<Mutex<State>>,
    held: mpsc::UnboundedSender<Held>,
}

struct State {
    answering: Answering,
    next: u64,
    refused: u64,
}

/// An oracle request that waits for the test.
pub(super) struct Held {
    pub(super) count: u32,
    oracle: Oracle,
    answer: oneshot::Sender<Option<u64>>,
}

impl Oracle {
    pub(super) fn new() -> (Oracle, mpsc::UnboundedReceiver<Held>) {
        let (held, asks) = mpsc::unbounded_channel();
        let state = State {
            answering: Answering::Grant,
            next: 1,
            refused: 0,
        };
        let state = Arc::new(Mutex::new(state));
        (Oracle { state, held }, asks)
    }

    /// Sets how later requests are handled.
    pub(super) fn set(&self, answering: Answering) {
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

impl Held {
    /// Grants the block and returns its first revision, whether or not the requester is still waiting.
    pub(super) fn grant(self) -> u64 {
        let first = self.oracle.grant(self.count);
        let _ = self.answer.send(Some(first));
        first
    }
}

impl RevisionSource for Oracle {
    fn ask(&self, count: u32) -> BoxFuture<'static, Option<u64>> {
        let this = self.clone();
        Box::pin(async move {
            let answering = this.state.lock().unwrap().answering;
            match answering {
                Answering::Grant => Some(this.grant(count)),
                Answering::Refuse => {
                    this.state.lock().unwrap().refused += 1;
                    None
                }
                Answering::Hold => {
                    let (answer, told) = oneshot::channel();
                    let held = Held {
                        count,
                        oracle: this.clone(),
                        answer,
                    };
                    this.held.send(held).ok()?;
                    told.await.ok()?
                }
            }
        })
    }
}
