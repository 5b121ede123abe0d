//! Restores a client's watches after a reconnect, and reports the changes that it missed.

use caucus_access::{AuthAction, Upkeep};
use caucus_accounts::Access;
use caucus_api::znode;
use caucus_planted as planted;
use caucus_zookeeper::{Code, EventType, SetWatches, SetWatches2, Stat, ZkResponse, xid};
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use tokio::time::Instant;

use super::{Notification, ZkWatchKind};
use crate::client::{Client, PendingZkReply, ZkBatchResult};
use crate::failure::ZkFailure;
use crate::pipeline::PipelinedRequest;

/// The maximum number of znodes checked concurrently.
const LOOKS_MAX: usize = 64;
/// The maximum number of checks in memory. Each is far larger than its path in the request.
const PREPARED_MAX: usize = 4096;

/// Clients ignore the error code of `setWatches`, so only a closed connection shows that watches are missing.
fn not_restored(error: impl std::fmt::Display) -> ZkFailure {
    ZkFailure::Disconnect(format!("cannot restore the watches: {error}"))
}

/// The state that a client had read when it set a watch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WatchedState {
    Data,
    /// The znode did not exist.
    Absence,
    Children,
}

impl WatchedState {
    fn kind(self) -> ZkWatchKind {
        match self {
            WatchedState::Data | WatchedState::Absence => ZkWatchKind::Data,
            WatchedState::Children => ZkWatchKind::Child,
        }
    }

    /// Returns the event that the client missed since revision `seen`, given the znode's current stat.
    fn since(self, seen: i64, now: Option<&Stat>) -> Option<EventType> {
        match (self, now) {
            (WatchedState::Absence, Some(_)) => Some(EventType::NodeCreated),
            (WatchedState::Absence, None) => None,
            (WatchedState::Data | WatchedState::Children, None) => Some(EventType::NodeDeleted),
            (WatchedState::Data, Some(now)) => {
                (now.mzxid > seen).then_some(EventType::NodeDataChanged)
            }
            (WatchedState::Children, Some(now)) => {
                (now.pzxid > seen).then_some(EventType::NodeChildrenChanged)
            }
        }
    }
}

impl Client {
    /// Executes `setWatches`, or `setWatches2` with `persistent`.
    pub(crate) async fn set_watches(
        &self,
        request: &PipelinedRequest,
        once: &SetWatches,
        persistent: Option<&SetWatches2>,
        deadline: Instant,
    ) -> Result<ZkBatchResult, ZkFailure> {
        let restored = self
            .restore_watches(once.clone(), request.bytes, deadline)
            .await;
        let restored = restored.and_then(|(missed, seen)| {
            persistent.map_or(Ok(()), |set| self.restore_persistent(set, seen))?;
            Ok(missed)
        });
        let mut ran = ZkBatchResult::default();
        let mut reply = PendingZkReply::new(request, Ok(ZkResponse::Empty));
        match restored {
            Ok(missed) => ran.notifications = missed,
            // Only this xid makes a client report the failure to its watchers and stop reconnecting.
            Err(ZkFailure::Code(code)) => {
                (reply.xid, reply.answer) = (xid::AUTH, Err(code));
                ran.ends = true;
            }
            Err(failure) => return Err(failure),
        }
        ran.replies.push(reply);
        Ok(ran)
    }

    /// Logs that the watches exceed a limit of the connection or its user, as they would at every reconnect.
    fn over_limit(&self, error: &caucus_router::Error) -> ZkFailure {
        not_restored(error).log_disconnect(self.peer.address, "");
        Code::AuthFailed.into()
    }

    /// Restores the one-time watches, and returns the events to send before the response, with the client's clamped zxid.
    async fn restore_watches(
        &self,
        set: SetWatches,
        bytes: usize,
        deadline: Instant,
    ) -> Result<(Vec<Notification>, u64), ZkFailure> {
        // The request counts once against the rate limit, so its reads run as the system.
        self.frontend
            .wait_for_rate_limit(Some((Upkeep::WatchRestoration, bytes)))
            .await
            .map_err(not_restored)?;
        let mut system = self.as_system();
        system.reader = self.reader.restoring();
        let started = self.tree.lane.ensure_started(deadline).await;
        started.map_err(|error| ZkFailure::Store(error.to_string()))?;
        let zxid = set.seen.max(0).cast_unsigned();
        let clamped = self.tree.clamp_zxid(zxid, deadline).await;
        let zxid = clamped.map_err(|error| ZkFailure::Store(error.to_string()))?;
        let seen = zxid.cast_signed();
        // The missed events precede those that arrive from now on.
        self.reader.events.hold();
        let all = [
            (WatchedState::Data, set.data),
            (WatchedState::Absence, set.exist),
            (WatchedState::Children, set.child),
        ];
        let all = all
            .into_iter()
            .flat_map(|(of, paths)| paths.into_iter().map(move |path| (of, path)));
        let mut all = Vec::from_iter(all).into_iter();
        let mut notifications = Vec::new();
        while let Some(first) = all.next() {
            let mut looks = Vec::new();
            for (of, path) in std::iter::once(first).chain(all.by_ref().take(PREPARED_MAX - 1)) {
                looks.push(self.restore_watch(&system, of, path, seen, deadline));
            }
            let missed: Vec<_> = iter(looks).buffered(LOOKS_MAX).try_collect().await?;
            notifications.extend(missed.into_iter().flatten());
        }
        Ok((notifications, zxid))
    }

    /// Restores the persistent watches.
    fn restore_persistent(&self, set: &SetWatches2, seen: u64) -> Result<(), ZkFailure> {
        let reader = self.reader.restoring();
        for (paths, kind) in [
            (&set.persistent, ZkWatchKind::Persistent),
            (&set.recursive, ZkWatchKind::Recursive),
        ] {
            for path in paths {
                let added = self.tree.lane.table().add(&reader, path, kind, seen);
                added.map_err(|error| self.over_limit(&error))?;
            }
        }
        Ok(())
    }

    async fn restore_watch(
        &self,
        system: &Client,
        of: WatchedState,
        path: String,
        seen: i64,
        deadline: Instant,
    ) -> Result<Option<Notification>, ZkFailure> {
        let lane = &self.tree.lane;
        let watch = lane.table().add_pending(&system.reader, &path, of.kind());
        let watch = watch.map_err(|error| self.over_limit(&error))?;
        let (mut at, mut shown) = (seen.cast_unsigned(), 0);
        let key = match of {
            WatchedState::Data | WatchedState::Absence => {
                znode::key(&self.tree.root, path.as_bytes())
            }
            WatchedState::Children => znode::directory(&self.tree.root, path.as_bytes()),
        };
        let allowed = self
            .frontend
            .allow(AuthAction::Key(Access::Read, &key), deadline);
        let found = match allowed.await {
            Ok(()) => {
                Box::pin(system.stat_and_access(
                    &path,
                    seen.cast_unsigned(),
                    deadline,
                    (&mut at, &mut shown),
                ))
                .await
            }
            Err(error) => Err(error.into()),
        };
        let is_hidden = matches!(found, Ok((_, false)) | Err(ZkFailure::Code(Code::NoAuth)));
        if is_hidden && planted::is(planted::UNREADABLE_WATCH_DROPPED) {
            lane.table().give_up(&self.reader, watch);
            return Ok(None);
        }
        let missed = match found {
            Ok((stat, _)) => of.since(seen, Some(&stat)),
            // No znode has a path that the store refuses.
            Err(ZkFailure::Code(Code::NoNode | Code::BadArguments)) => of.since(seen, None),
            // The watch remains, and each delivery checks the permission. A disconnect would repeat at every reconnect.
            Err(ZkFailure::Code(Code::NoAuth)) => None,
            Err(refusal @ ZkFailure::Code(_)) => return Err(not_restored(refusal)),
            Err(failure) => return Err(failure),
        };
        match missed {
            Some(what) => {
                lane.table().give_up(&self.reader, watch);
                // As on an open connection, a change consumes the watch even if the ACL hides the event.
                Ok((!is_hidden).then(|| Notification {
                    revision: shown,
                    sequence: 0,
                    what,
                    path: path.into(),
                }))
            }
            None => {
                lane.table().settle(&self.reader, watch, at);
                Ok(None)
            }
        }
    }
}
