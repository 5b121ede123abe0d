//! Restores a client's watches after a reconnect, and reports the changes that it missed.
//!
//! One read barrier makes the node's cache of stats current for the whole request. Only the paths that the cache lacks are
//! read, once for all sessions. The cache outlives a connection, so a repeated request does not repeat these reads.

use bytes::Bytes;
use caucus_access::{AuthAction, Upkeep};
use caucus_accounts::Access;
use caucus_api::znode;
use caucus_metrics::overload::RequestQueue;
use caucus_planted as planted;
use caucus_zookeeper_wire::{Code, EventType, SetWatches, SetWatches2, Stat, ZkResponse, xid};
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use tokio::time::{Instant, timeout_at};

use super::{Notification, ZkWatchKind, ZnodeSummary};
use crate::client::{Client, PendingZkReply, ZkBatchResult};
use crate::failure::ZkFailure;
use crate::pipeline::PipelinedRequest;
use crate::read::named;

/// The maximum number of znodes checked concurrently.
const LOOKS_MAX: usize = 64;
/// The number of watches that a connection restores before the next connection has its turn.
const TURN_WATCHES: usize = 1024;

/// Clients ignore the error code of `setWatches`, so only a closed connection shows that watches are missing.
fn not_restored(error: impl std::fmt::Display) -> ZkFailure {
    ZkFailure::Disconnect(format!("cannot restore the watches: {error}"))
}

fn read_failed(failure: ZkFailure) -> ZkFailure {
    match matches!(failure, ZkFailure::Code(_)) {
        true => not_restored(failure),
        false => failure,
    }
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
        let restored = self.restore_watches(once, persistent, request.bytes, deadline);
        let restored = restored.await;
        let mut ran = ZkBatchResult::default();
        let mut reply = PendingZkReply::new(request, Ok(ZkResponse::Empty));
        match restored {
            Ok(missed) => ran.notifications = missed,
            // Only this xid makes a client report the failure to its watchers and stop reconnecting.
            Err(ZkFailure::Code(code)) => {
                (reply.xid, reply.response) = (xid::AUTH, Err(code));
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

    /// Restores the watches, and returns the events to send before the response.
    async fn restore_watches(
        &self,
        set: &SetWatches,
        persistent: Option<&SetWatches2>,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Vec<Notification>, ZkFailure> {
        // The request counts once against the rate limit, so its reads run as the system.
        self.accessor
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
        // The missed events precede those that arrive from now on.
        self.reader.events.hold();
        // Persistent watches replay nothing, so they must not wait for a turn.
        persistent.map_or(Ok(()), |set| self.restore_persistent(set, zxid))?;
        let mut all = Vec::new();
        for (of, paths) in [
            (WatchedState::Data, &set.data),
            (WatchedState::Absence, &set.exist),
            (WatchedState::Children, &set.child),
        ] {
            all.extend(paths.chunks(TURN_WATCHES).map(|some| (of, some)));
        }
        let Some((_, first)) = all.first() else {
            return Ok(Vec::new());
        };
        self.tree.lane.table().reserve(&system.reader, first.len());
        let root = system
            .summary("/", zxid, deadline)
            .await
            .map_err(read_failed)?;
        let barrier = root.at.max(zxid);
        let reached = timeout_at(deadline, self.tree.lane.reach(barrier)).await;
        reached.map_err(|_| ZkFailure::Store("timed out waiting for watch events".to_owned()))?;
        let mut notifications = Vec::new();
        for (of, paths) in all {
            let turn = RestorationTurn {
                client: self,
                system: &system,
                of,
                paths,
                seen: zxid,
                barrier,
            };
            notifications.extend(turn.run().await?);
        }
        Ok(notifications)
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
}

/// A missed event, with the index of its path.
type MissedZkEvent = (usize, Notification);

/// The watches that a connection restores in one turn.
struct RestorationTurn<'a> {
    client: &'a Client,
    system: &'a Client,
    of: WatchedState,
    paths: &'a [String],
    /// The client's zxid.
    seen: u64,
    /// A revision that the request has read, and that the tree watch has reached.
    barrier: u64,
}

impl RestorationTurn<'_> {
    /// Restores the watches, and returns the missed events in the order of their paths.
    async fn run(&self) -> Result<Vec<Notification>, ZkFailure> {
        let queued = Instant::now();
        // The wait has no deadline: the connection responds to pings, and a reconnect would only join the queue again.
        let turn = self.client.tree.lane.restorations.acquire().await;
        let turn = turn.map_err(not_restored)?;
        RequestQueue::Zookeeper.record_delay(queued.elapsed());
        // Cached paths need no wait, so a crowd would otherwise occupy the runtime ahead of pings and handshakes.
        tokio::task::yield_now().await;
        let (allowed, denied): (Vec<_>, Vec<_>) = (0..self.paths.len()).partition(|index| {
            let key = self.key(&self.paths[*index]);
            let verdict = self
                .client
                .accessor
                .judge(&AuthAction::Key(Access::Read, &key));
            matches!(verdict, Some(Ok(())))
        });
        let mut missed = Vec::new();
        let uncached = self.restore_cached(allowed, &mut missed)?;
        missed.extend(self.restore_each(uncached).await?);
        // A denial waits for a refresh of the accounts, which must not delay other connections.
        drop(turn);
        missed.extend(self.restore_each(denied).await?);
        missed.sort_by_key(|(index, _)| *index);
        Ok(missed.into_iter().map(|(_, event)| event).collect())
    }

    /// Returns the key whose read permission covers a watch.
    fn key(&self, path: &str) -> Bytes {
        let (root, path) = (&self.client.tree.root, path.as_bytes());
        match self.of {
            WatchedState::Data | WatchedState::Absence => znode::key(root, path),
            WatchedState::Children => znode::directory(root, path),
        }
    }

    /// Restores the watches of cached znodes, and returns the others. The table's lock excludes any event meanwhile.
    fn restore_cached(
        &self,
        indexes: Vec<usize>,
        missed: &mut Vec<MissedZkEvent>,
    ) -> Result<Vec<usize>, ZkFailure> {
        let lane = &self.client.tree.lane;
        let (mut table, caches) = (lane.table(), lane.caches());
        let mut uncached = Vec::new();
        for index in indexes {
            let path = &self.paths[index];
            match caches.stats.get(path).map(|now| self.compare(path, now)) {
                None => uncached.push(index),
                Some(RestoredWatch::Consumed(event)) => missed.extend(event.map(|it| (index, it))),
                Some(RestoredWatch::ActiveAbove(revision)) => {
                    let added = table.add(&self.system.reader, path, self.of.kind(), revision);
                    added.map_err(|error| self.client.over_limit(&error))?;
                }
            }
        }
        Ok(uncached)
    }

    async fn restore_each(&self, indexes: Vec<usize>) -> Result<Vec<MissedZkEvent>, ZkFailure> {
        let mut looks = Vec::new();
        for index in indexes {
            looks.push(self.restore_one(index));
        }
        let missed: Vec<_> = iter(looks).buffered(LOOKS_MAX).try_collect().await?;
        Ok(missed.into_iter().flatten().collect())
    }

    async fn restore_one(&self, index: usize) -> Result<Option<MissedZkEvent>, ZkFailure> {
        let (client, path) = (self.client, &self.paths[index]);
        let (lane, deadline) = (&client.tree.lane, client.deadline());
        let watch = lane
            .table()
            .add_pending(&self.system.reader, path, self.of.kind());
        let watch = watch.map_err(|error| client.over_limit(&error))?;
        let restored = match Box::pin(self.read(path, deadline)).await {
            // The watch remains, and each delivery checks the permission. A disconnect would repeat at every reconnect.
            Err(ZkFailure::Code(Code::NoAuth)) => {
                match planted::is(planted::UNREADABLE_WATCH_DROPPED) {
                    true => RestoredWatch::Consumed(None),
                    false => RestoredWatch::ActiveAbove(self.seen),
                }
            }
            restored => restored.map_err(read_failed)?,
        };
        match restored {
            RestoredWatch::Consumed(event) => {
                lane.table().give_up(&client.reader, watch);
                Ok(event.map(|it| (index, it)))
            }
            RestoredWatch::ActiveAbove(revision) => {
                lane.table().settle(&client.reader, watch, revision);
                Ok(None)
            }
        }
    }

    /// Reads the znode of a pending watch, or waits for the same read of another session.
    async fn read(&self, path: &str, deadline: Instant) -> Result<RestoredWatch, ZkFailure> {
        let (lane, key) = (&self.client.tree.lane, self.key(path));
        let action = AuthAction::Key(Access::Read, &key);
        self.client.accessor.allow(action, deadline).await?;
        let Ok(name) = named(path) else {
            return Ok(self.compare(path, &ZnodeSummary::default()));
        };
        let slot = lane.caches().stats.tracked_slot(name);
        let read = async {
            let at_least = self.barrier.max(lane.dispatched());
            let summary = self.system.summary(name, at_least, deadline).await?;
            lane.caches().stats.track(name, summary.bytes());
            Ok::<_, ZkFailure>(summary)
        };
        let now = slot.get_or_try_init(|| read).await?;
        Ok(self.compare(path, now))
    }

    fn compare(&self, path: &str, now: &ZnodeSummary) -> RestoredWatch {
        if planted::is(planted::UNREADABLE_WATCH_DROPPED) && !self.client.may_read(&now.acl) {
            return RestoredWatch::Consumed(None);
        }
        let at = now.at.max(self.barrier);
        let Some(what) = self.of.since(self.seen.cast_signed(), now.stat.as_ref()) else {
            return RestoredWatch::ActiveAbove(at);
        };
        // As on an open connection, a change consumes the watch even if the ACL hides the event.
        RestoredWatch::Consumed(self.client.may_read(&now.acl).then(|| Notification {
            // The time of a deletion is unknown.
            revision: if now.stat.is_some() { now.shown } else { at },
            sequence: 0,
            what,
            path: path.into(),
        }))
    }
}

/// The state of a watch after the comparison with its znode.
enum RestoredWatch {
    /// Changes above this revision trigger the watch.
    ActiveAbove(u64),
    /// The client has missed a change, and receives the event if it may read the znode.
    Consumed(Option<Notification>),
}
