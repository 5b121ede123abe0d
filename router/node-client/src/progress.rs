//! The session progress of this process, shared between the tasks that finish requests and the tasks that send them.

use std::sync::MutexGuard;

use caucus_api::shard::SessionProgress;
use caucus_sync::Mutex;

/// The session's watermark: all sequence numbers below `finished_below` are finished and will never be resent. The
/// watermark only increases, so a stale read is safe.
#[derive(Debug)]
pub struct SessionWatermark {
    session: u64,
    /// The watermark and its stamp change together. With an older stamp, a group could evict the session early and execute a
    /// delayed duplicate.
    progress: Mutex<SessionProgress>,
}

impl SessionWatermark {
    /// Starts a session. `session` must be random and never reused.
    pub fn new(session: u64) -> SessionWatermark {
        SessionWatermark {
            session,
            progress: Mutex::new(SessionProgress {
                session,
                ..SessionProgress::default()
            }),
        }
    }

    /// Returns the session id.
    pub fn session(&self) -> u64 {
        self.session
    }

    /// Raises the watermark. `stamp` must be at least the stamp of every finished request.
    pub fn raise(&self, finished_below: u64, stamp: u64) {
        let mut progress = self.lock();
        progress.finished_below = progress.finished_below.max(finished_below);
        progress.stamp = progress.stamp.max(stamp);
    }

    /// Returns the watermark.
    pub fn finished_below(&self) -> u64 {
        self.lock().finished_below
    }

    /// Returns the progress message that is sent to nodes.
    pub fn message(&self) -> SessionProgress {
        *self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, SessionProgress> {
        self.progress.lock().expect("the mutex is not poisoned")
    }
}
