//! Access to the cluster's recent activity, and the recording of slow requests for all protocols.

use std::sync::Arc;
use std::time::Duration;

use caucus_accounts::{Access, ClusterPrivilege};
use caucus_activity::events::{ClusterEvent, ClusterEventKind};
use caucus_activity::slow::SlowRequest;
use caucus_activity::{Activity, ClientProtocol};
use caucus_ring::Revision;
use caucus_router::{Error, Outcome, Trace};
use tokio::time::Instant;

use crate::{Accessor, AuthAction, unavailable};

/// Returns the minimum duration of a successful attempt that the breakdown of a slow request lists.
pub fn attempt_threshold(slow_threshold: Duration) -> Duration {
    slow_threshold / 20
}

/// The timing of a completed or cancelled request.
#[derive(Clone, Copy)]
pub struct RequestTiming<'a> {
    /// The total latency.
    pub took: Duration,
    /// Whether the request may wait by design, as a lock or a long poll does. Only its time in groups counts then.
    pub may_block: bool,
    /// Whether the client stopped waiting. The trace then lacks the attempts that were in flight.
    pub is_cancelled: bool,
    /// The request's attempts at groups.
    pub trace: Option<&'a Trace>,
}

impl Accessor {
    /// Connects all handles of this accessor to the node's activity. Only the first call has an effect.
    pub fn set_activity(&self, activity: Arc<Activity>) {
        let shared = Arc::downgrade(&self.shared);
        let activity = self.shared.activity.get_or_init(|| activity);
        activity.set_user_source(move || {
            let counters = shared.upgrade().map(|shared| shared.account.counters());
            counters.unwrap_or_default()
        });
    }

    /// Returns the cluster's activity, which requires the `status` privilege. The caller must filter keys and user names
    /// with [`may_see_key`](Self::may_see_key) and [`may_see_user`](Self::may_see_user).
    pub async fn activity(&self, deadline: Instant) -> Result<&Activity, Error> {
        self.require(ClusterPrivilege::Status, deadline).await?;
        let activity = self.shared.activity.get().map(Arc::as_ref);
        activity.ok_or_else(|| unavailable("this node does not record its activity", Outcome::Read))
    }

    /// The only rule for names in reports and errors: the principal sees a key, a directory, a prefix or a split point if
    /// it may read the key of that name. No cluster privilege replaces that permission.
    pub fn may_see_key(&self, key: &[u8]) -> bool {
        self.may(AuthAction::Key(Access::Read, key))
    }

    /// Whether the principal is this user or an administrator.
    pub fn may_see_user(&self, user: &str) -> bool {
        let admin = AuthAction::ClusterPrivilege(ClusterPrivilege::Admin);
        self.user_name() == Some(user) || self.may(admin)
    }

    /// Returns the only user whose usage the principal may see, or `None` for an administrator. No user has an empty name.
    pub fn only_visible_user(&self) -> Option<&str> {
        let admin = AuthAction::ClusterPrivilege(ClusterPrivilege::Admin);
        (!self.may(admin)).then(|| self.user_name().unwrap_or_default())
    }

    /// Whether a latency reaches the threshold of slow requests.
    #[inline]
    pub fn is_slow(&self, took: Duration) -> bool {
        self.shared
            .activity
            .get()
            .is_some_and(|activity| activity.is_slow(took))
    }

    /// Starts the trace that explains a request if it is slow. Returns `None` if slow requests are not recorded.
    pub fn begin_trace(&self, begun: Instant) -> Option<Arc<Trace>> {
        let slow = self.shared.activity.get()?.settings().slow_threshold;
        (!slow.is_zero()).then(|| Trace::begin(begun, attempt_threshold(slow)))
    }

    /// Records a request if it is slow without its intentional waits. `describe` supplies the operation, the result and the
    /// key.
    #[cold]
    pub fn record_slow(
        &self,
        protocol: ClientProtocol,
        timing: RequestTiming<'_>,
        describe: impl FnOnce() -> SlowRequest,
    ) {
        let attempts = timing.trace.map(Trace::attempts).unwrap_or_default();
        let took = match timing.trace {
            _ if !timing.may_block => timing.took,
            // A trace omits fast attempts, such as the many keepalives of a long wait.
            Some(trace) if !attempts.is_empty() => trace.in_groups().min(timing.took),
            Some(_) | None => return,
        };
        let Some(activity) = self.shared.activity.get().filter(|_| self.is_slow(took)) else {
            return;
        };
        activity.record_slow(protocol, || {
            let mut request = describe();
            request.took_ms = took.as_millis() as u64;
            request.user = self.user_name().map(str::to_owned);
            if let Some(trace) = timing.trace {
                let is_complete = !timing.may_block && !timing.is_cancelled;
                let breakdown = trace.breakdown(is_complete.then_some(took));
                if !request.detail.is_empty() && !breakdown.is_empty() {
                    request.detail += "; ";
                }
                request.detail += &breakdown;
            }
            request
        });
    }

    /// Records the end of a backup stream that a client has requested.
    pub fn record_manual_backup(&self, revision: Revision, is_full: bool, is_complete: bool) {
        let Some(activity) = self.shared.activity.get() else {
            return;
        };
        let (kind, verb) = match is_complete {
            true => (ClusterEventKind::BackupCompleted, "sent"),
            false => (ClusterEventKind::BackupFailed, "failed to send"),
        };
        let node = activity.settings().node;
        let scope = if is_full { "full" } else { "incremental" };
        let message = format!("Node {node} {verb} a manual {scope} backup at revision {revision}");
        activity.record(ClusterEvent::new(kind, message).on_node(node));
    }
}
