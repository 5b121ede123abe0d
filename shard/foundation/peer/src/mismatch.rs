//! The caller's reaction to a failed [check of the recipient](crate::recipient).

use std::sync::MutexGuard;
use std::time::Duration;

use caucus_metrics::metrics::counter;
use caucus_sync::Mutex;
use prost::Message;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use crate::recipient::{FIRST_CHECK, Recipient, WRONG_RECIPIENTS};
use crate::{Frame, Lane, Link};

/// How long calls fail fast after a mismatch.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The result of the latest check of one address, if that check has failed.
#[derive(Default)]
pub(crate) struct LastMismatch(Mutex<Option<Mismatch>>);

struct Mismatch {
    reached: Recipient,
    at: Instant,
    /// An unchecked lane to the address.
    lane: Option<(Lane, DropGuard)>,
}

impl Mismatch {
    fn reason(&self) -> String {
        let Recipient { addr, nodes } = &self.reached;
        match nodes[..] {
            [node] if node != 0 => {
                format!("the address leads to node {node}, which advertises {addr}")
            }
            _ => format!("the address leads to a joining node, which advertises {addr}"),
        }
    }
}

impl LastMismatch {
    /// Handles the response to a ping or a check. Returns `false` if the link must close.
    pub(crate) fn on_response(&self, addr: &str, link: &Link, response: Frame) -> bool {
        if response.id == 0 {
            return true;
        }
        let mut last = self.lock();
        if response.body.is_empty() {
            if last.take().is_some() {
                tracing::info!(addr, "the address of a peer leads to the right node again");
            }
            return true;
        }
        counter!(WRONG_RECIPIENTS).increment(1);
        let reached = Recipient::decode(response.body).unwrap_or_default();
        let same = last.take().filter(|it| it.reached == reached);
        let is_new = same.is_none();
        let mismatch = last.insert(Mismatch {
            reached,
            at: Instant::now(),
            lane: same.and_then(|it| it.lane),
        });
        let reason = mismatch.reason();
        if is_new {
            tracing::warn!(
                addr,
                reason,
                "a peer link reached the wrong node; resolving the address again"
            );
        }
        if response.id == FIRST_CHECK {
            link.set_unsent(reason);
        }
        false
    }

    /// Returns the reason for which calls currently fail fast.
    pub(crate) fn backoff(&self) -> Option<String> {
        let last = self.lock();
        let recent = last.as_ref().filter(|it| it.at.elapsed() < RETRY_AFTER);
        recent.map(Mismatch::reason)
    }

    /// Returns `None` without a mismatch, and otherwise the unchecked lane if it is open.
    pub(crate) fn lane(&self) -> Option<Option<Lane>> {
        let lane = self.lock().as_ref()?.lane.as_ref().map(|it| it.0.clone());
        Some(lane.filter(|lane| !lane.link.is_gone()))
    }

    /// Keeps an unchecked lane open for as long as the mismatch lasts.
    pub(crate) fn keep(&self, lane: &Lane) {
        let guard = lane.link.close_on_drop();
        if let Some(mismatch) = self.lock().as_mut() {
            mismatch.lane = Some((lane.clone(), guard));
        }
    }

    pub(crate) fn clear(&self) {
        *self.lock() = None;
    }

    fn lock(&self) -> MutexGuard<'_, Option<Mismatch>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}
