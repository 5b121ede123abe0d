//! The way into the data groups of a node, the same for a request from a link and for one from the
//! router in the same process.

use crate::RequestBody;
use crate::shard::{Reply, Request, SessionProgress};

/// Takes the answer of one request. Runs on the group's task and must not block.
pub type ReplyTo = Box<dyn FnOnce(Reply) + Send>;

/// Cancels a scan when it is dropped.
pub type ScanGuard = Box<dyn Send + Sync>;

impl Request {
    /// Whether this is a read that can be long and that has no use once its caller has gone.
    pub fn is_cancellable(&self) -> bool {
        matches!(
            self.body,
            Some(RequestBody::List(_) | RequestBody::History(_) | RequestBody::Replay(_))
        )
    }
}

/// The data groups that a node serves.
pub trait Groups: Send + Sync + 'static {
    /// Takes one request; `reply` is called exactly once, with [`Reply::call`] equal to the
    /// request's. Never blocks: a full queue is answered with `BUSY`.
    fn submit(&self, request: Request, reply: ReplyTo);

    /// As [`submit`](Self::submit), for a request that [is cancellable](Request::is_cancellable). A cancelled request is answered
    /// too. The default cancels nothing.
    fn submit_scan(&self, request: Request, reply: ReplyTo) -> ScanGuard {
        self.submit(request, reply);
        Box::new(())
    }

    /// Notes how far the sending session has got; it goes into the log with the next write.
    fn progress(&self, progress: SessionProgress);
}
