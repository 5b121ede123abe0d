//! The entry point to a node's data groups, shared by remote links and the in-process router.

use crate::RequestBody;
use crate::shard::{Reply, Request, SessionProgress};

/// The callback for the reply to one request. It runs on the group's task and must not block.
pub type ReplyTo = Box<dyn FnOnce(Reply) + Send>;

/// Cancels a scan when it is dropped.
pub type ScanGuard = Box<dyn Send + Sync>;

impl Request {
    /// Returns whether this is a potentially long read that can be cancelled when its caller disconnects.
    pub fn is_cancellable(&self) -> bool {
        matches!(
            self.body,
            Some(RequestBody::List(_) | RequestBody::History(_) | RequestBody::Replay(_))
        )
    }
}

/// The data groups that a node serves.
pub trait Groups: Send + Sync + 'static {
    /// Submits one request. `reply` is called exactly once, with the request's [`Reply::call`]. Never blocks: a full
    /// queue returns `BUSY`.
    fn submit(&self, request: Request, reply: ReplyTo);

    /// Like [`submit`](Self::submit), for a request that [is cancellable](Request::is_cancellable). A cancelled request
    /// still gets a reply. The default implementation never cancels.
    fn submit_scan(&self, request: Request, reply: ReplyTo) -> ScanGuard {
        self.submit(request, reply);
        Box::new(())
    }

    /// Records the progress of the sending session, which is logged with the next write.
    fn progress(&self, progress: SessionProgress);
}
