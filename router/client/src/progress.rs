//! The session progress of this process, shared between the tasks that finish requests and the tasks that send them.

use std::sync::atomic::{AtomicU64, Ordering};

use caucus_api::shard::SessionProgress;

/// The session's watermark: all sequence numbers below `finished_below` are finished and will never be resent. The
/// watermark only increases, so a stale read is safe.
#[derive(Debug)]
pub struct SessionWatermark {
    session: u64,
    finished_below: AtomicU64,
    stamp: AtomicU64,
}

impl SessionWatermark {
    /// Starts a session. `session` must be random and never reused.
    pub fn new(session: u64) -> SessionWatermark {
        SessionWatermark {
            session,
            finished_below: AtomicU64::new(0),
            stamp: AtomicU64::new(0),
        }
    }

    /// Returns the session id.
    pub fn session(&self) -> u64 {
        self.session
    }

    /// Raises the watermark.
    pub fn raise(&self, finished_below: u64, stamp: u64) {
        // Load first: most requests finish out of order and do not raise the watermark.
        if self.finished_below.load(Ordering::Relaxed) < finished_below {
            self.finished_below
                .fetch_max(finished_below, Ordering::Relaxed);
        }
        if self.stamp.load(Ordering::Relaxed) < stamp {
            self.stamp.fetch_max(stamp, Ordering::Relaxed);
        }
    }

    /// Returns the watermark.
    pub fn finished_below(&self) -> u64 {
        self.finished_below.load(Ordering::Relaxed)
    }

    /// Returns the progress message that is sent to nodes.
    pub fn message(&self) -> SessionProgress {
        SessionProgress {
            session: self.session,
            finished_below: self.finished_below(),
            stamp: self.stamp.load(Ordering::Relaxed),
        }
    }
}
