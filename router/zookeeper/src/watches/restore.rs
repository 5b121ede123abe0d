//! Restores a client's watches after a reconnect, and reports the changes that it missed.

use caucus_zookeeper::{Code, EventType, Read, Request, SetWatches, SetWatches2, Stat, ZkResponse};
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use tokio::time::Instant;

use super::{Notification, ZkWatchKind};
use crate::client::Client;
use crate::failure::ZkFailure;

/// The maximum number of znodes checked concurrently.
const LOOKS_MAX: usize = 64;
/// The maximum number of checks in memory. Each is far larger than its path in the request.
const PREPARED_MAX: usize = 4096;

/// Clients ignore the error code of `setWatches`, so only a closed connection shows that watches are missing.
fn not_restored(error: caucus_router::Error) -> ZkFailure {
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
    /// Restores the watches, and returns the events to send before the response.
    pub(crate) async fn restore_watches(
        &self,
        set: SetWatches,
        deadline: Instant,
    ) -> Result<Vec<Notification>, ZkFailure> {
        self.tree.lane.ensure_started(deadline).await?;
        // The missed events precede those that arrive from now on.
        self.reader.events.hold();
        let seen = set.seen;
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
                looks.push(self.restore_watch(of, path, seen, deadline));
            }
            let missed: Vec<_> = iter(looks).buffered(LOOKS_MAX).try_collect().await?;
            notifications.extend(missed.into_iter().flatten());
        }
        Ok(notifications)
    }

    /// Restores the persistent watches.
    pub(crate) fn restore_persistent(&self, set: &SetWatches2) -> Result<(), ZkFailure> {
        let seen = set.once.seen.cast_unsigned();
        for (paths, kind) in [
            (&set.persistent, ZkWatchKind::Persistent),
            (&set.recursive, ZkWatchKind::Recursive),
        ] {
            for path in paths {
                let added = self.tree.lane.table().add(&self.reader, path, kind, seen);
                added.map_err(not_restored)?;
            }
        }
        Ok(())
    }

    async fn restore_watch(
        &self,
        of: WatchedState,
        path: String,
        seen: i64,
        deadline: Instant,
    ) -> Result<Option<Notification>, ZkFailure> {
        let lane = &self.tree.lane;
        let watch = lane.table().add_pending(&self.reader, &path, of.kind());
        let watch = watch.map_err(not_restored)?;
        let exists = Request::Exists(Read { path, watch: false });
        let found = self.look(&exists, seen.cast_unsigned(), deadline).await?;
        let Request::Exists(Read { path, .. }) = exists else {
            return Ok(None);
        };
        let now = match &found.answer {
            Ok(ZkResponse::Stat(stat)) => Some(stat),
            Err(Code::NoNode) | Ok(_) => None,
            Err(_) => {
                lane.table().give_up(&self.reader, watch);
                return Ok(None);
            }
        };
        match of.since(seen, now) {
            Some(what) => {
                lane.table().give_up(&self.reader, watch);
                Ok(Some(Notification {
                    revision: found.shown,
                    sequence: 0,
                    what,
                    path: path.into(),
                }))
            }
            None => {
                lane.table().settle(&self.reader, watch, found.at);
                Ok(None)
            }
        }
    }
}
