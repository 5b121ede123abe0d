//! The table of client watches. It is pure, except for the queues that receive events.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use caucus_access::{Accessor, BudgetReservation, ConnectionBudget};
use caucus_api::limits::KEY_BYTES_MAX;
use caucus_api::shard::{ZnodeAcl, ZnodeId};
use caucus_api::znode::{self, permission};
use caucus_router::Denial;
use caucus_sync::atomic::{AtomicUsize, Ordering};
use caucus_zookeeper_wire::EventType;
use metrics::{Gauge, gauge};
use tokio::sync::mpsc;

use super::principal::{ZkWatchPermit, ZkWatchPrincipal};
use super::queue::{Notification, ZkEventQueue};
use crate::acl::is_super;
use crate::disconnect::Disconnector;
use crate::metrics::WATCHES;

/// The reason for closing a connection whose watches have no tree watch.
const ENDED: &str = "the node may have missed events, so the client must restore its watches";

/// The type of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ZkWatchKind {
    /// A one-time watch on a znode's existence and data.
    Data,
    /// A one-time watch on a znode's children.
    Child,
    /// A persistent watch on a znode, its data and its children.
    Persistent,
    /// A persistent watch on a znode and all its descendants.
    Recursive,
}

impl ZkWatchKind {
    fn is_triggered_by(self, what: EventType) -> bool {
        match self {
            ZkWatchKind::Data | ZkWatchKind::Recursive => what != EventType::NodeChildrenChanged,
            ZkWatchKind::Child => {
                matches!(
                    what,
                    EventType::NodeChildrenChanged | EventType::NodeDeleted
                )
            }
            ZkWatchKind::Persistent => true,
        }
    }

    fn is_once(self) -> bool {
        matches!(self, ZkWatchKind::Data | ZkWatchKind::Child)
    }
}

/// A connection that can set watches.
#[derive(Clone)]
pub(crate) struct WatchSubscriber {
    pub(super) number: u64,
    pub(crate) events: Arc<ZkEventQueue>,
    principal: Arc<dyn ZkWatchPrincipal>,
    ids: Arc<[ZnodeId]>,
    /// The number of this connection's watches in the table.
    watches: Arc<AtomicUsize>,
    budget: ConnectionBudget,
    is_restoring: bool,
}

impl WatchSubscriber {
    pub(crate) fn new(
        number: u64,
        events: mpsc::Sender<Notification>,
        cut: Disconnector,
        principal: &(impl ZkWatchPrincipal + Clone),
        ids: &[ZnodeId],
    ) -> WatchSubscriber {
        WatchSubscriber {
            number,
            events: Arc::new(ZkEventQueue::new(events, cut)),
            principal: Arc::new(principal.clone()),
            ids: ids.into(),
            watches: Arc::default(),
            budget: ConnectionBudget::default(),
            is_restoring: false,
        }
    }

    /// Returns the handle that adds the watches of a previous connection.
    pub(super) fn restoring(&self) -> WatchSubscriber {
        WatchSubscriber {
            is_restoring: true,
            ..self.clone()
        }
    }

    /// Whether the connection has any watch. If not, all its events are already in its queue.
    pub(crate) fn watches(&self) -> bool {
        self.watches.load(Ordering::Acquire) > 0
    }

    /// Whether the client has read permission on a znode. Closes the connection if only a new one can determine that.
    fn may_see(&self, key: &[u8], acl: &[ZnodeAcl]) -> bool {
        let reason = match self.principal.check_read(key) {
            Some(Ok(())) => {
                return is_super(&self.ids) || znode::allows(acl, &self.ids, permission::READ);
            }
            Some(Err(Denial::BadToken)) => {
                "the user has changed, so the client must authenticate again"
            }
            Some(Err(_)) => return false,
            None => "the node has not loaded the permissions yet",
        };
        self.events.fail(reason);
        false
    }

    /// Delivers an event to a watch, unless another watch of the connection has received it. Returns whether the watch
    /// remains.
    fn stays(
        &self,
        watch: &mut ZkWatch,
        happened: &ZnodeChange<'_>,
        sequence: u64,
        notified: &mut HashSet<u64>,
    ) -> bool {
        let notification = Notification {
            revision: happened.revision,
            sequence,
            what: happened.what,
            path: happened.path.clone(),
        };
        let is_about_children =
            watch.kind == ZkWatchKind::Child || happened.what == EventType::NodeChildrenChanged;
        let key = match is_about_children {
            true => happened.directory,
            false => happened.key,
        };
        // A one-time watch is consumed even if the client lacks permission to see the event.
        let may_see = self.may_see(key, happened.acl);
        if let Some((_, buffered)) = watch.pending.as_deref_mut() {
            // A read reflects whole revisions, so only the first event of a revision can fire the watch.
            let last = buffered.last().map(|(event, _)| event.revision);
            if may_see && last != Some(happened.revision) {
                match self.budget.watch(happened.path.len()) {
                    Ok(reservation) => buffered.push((notification, reservation)),
                    Err(_) => self
                        .events
                        .fail("too many events arrived while a watch was being set"),
                }
            }
            return true;
        }
        if may_see && notified.insert(self.number) {
            self.principal.charge_event(happened.path.len());
            self.events.push(notification, watch.kind.is_once());
        }
        !watch.kind.is_once()
    }
}

/// The events of a pending watch. Each counts as a watch against the connection's budget.
type BufferedZkEvents = Vec<(Notification, BudgetReservation)>;

/// A watch.
struct ZkWatch {
    kind: ZkWatchKind,
    /// The id of a pending watch and the events buffered since its read began, or `None` if the watch is active.
    pending: Option<Box<(u64, BufferedZkEvents)>>,
    /// Events at or below this revision are ignored.
    seen: u64,
    _reservation: BudgetReservation,
    permit: ZkWatchPermit,
}

/// The handle of one request's pending watch.
#[must_use]
pub(crate) struct PendingZkWatch {
    id: u64,
    path: String,
    kind: ZkWatchKind,
    permit: ZkWatchPermit,
}

/// A connection with its watches.
struct ConnectionWatches {
    reader: WatchSubscriber,
    watches: HashMap<Arc<str>, Vec<ZkWatch>>,
}

/// A change to a znode.
pub(super) struct ZnodeChange<'a> {
    pub(super) key: &'a [u8],
    /// The key whose read permission covers the znode's children, and thus every event of a child watch.
    pub(super) directory: &'a [u8],
    pub(super) path: Arc<str>,
    pub(super) what: EventType,
    pub(super) revision: u64,
    pub(super) acl: &'a [ZnodeAcl],
}

/// The watches of all clients of a node.
///
/// A znode may have many watchers and a connection many watches, so an operation on a single watch scans neither.
pub(crate) struct ZkWatchTable {
    known: HashMap<u64, ConnectionWatches>,
    /// The connections that watch each path.
    paths: HashMap<Arc<str>, HashSet<u64>>,
    count: usize,
    /// The number of recursive watches.
    recursive: usize,
    shown: Gauge,
    /// Whether the tree watch feeds the table.
    is_running: bool,
    /// The number of the last change.
    sequence: u64,
    last_pending_id: u64,
}

impl ZkWatchTable {
    pub(super) fn new() -> ZkWatchTable {
        ZkWatchTable {
            known: HashMap::new(),
            paths: HashMap::new(),
            count: 0,
            recursive: 0,
            shown: gauge!(WATCHES),
            is_running: false,
            sequence: 0,
            last_pending_id: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the numbers of watching connections, watched paths and watches.
    pub(crate) fn sizes(&self) -> (usize, usize, usize) {
        (self.known.len(), self.paths.len(), self.count)
    }

    /// Returns the connection and the path of at most `limit` watches.
    pub(crate) fn list(&self, limit: usize) -> Vec<(u64, Arc<str>)> {
        let all = self.known.iter().flat_map(|(number, known)| {
            let paths = known.watches.keys();
            paths.map(|path| (*number, path.clone()))
        });
        all.take(limit).collect()
    }

    fn connection(&mut self, reader: &WatchSubscriber) -> &mut ConnectionWatches {
        let entry = self.known.entry(reader.number);
        entry.or_insert_with(|| ConnectionWatches {
            reader: reader.clone(),
            watches: HashMap::new(),
        })
    }

    /// Prepares for the watches of a connection, which the end of the tree watch closes from now on.
    pub(super) fn reserve(&mut self, reader: &WatchSubscriber, watches: usize) {
        match self.is_running {
            true => self.connection(reader).watches.reserve(watches),
            false => reader.events.fail(ENDED),
        }
    }

    /// Adds an active watch for events above revision `seen`, and holds its events for the response.
    pub(crate) fn add(
        &mut self,
        reader: &WatchSubscriber,
        path: &str,
        kind: ZkWatchKind,
        seen: u64,
    ) -> Result<(), caucus_router::Error> {
        reader.events.hold();
        let permit = self.permit(reader, path, kind)?;
        self.insert(reader, path, kind, seen, None, permit)
    }

    /// Returns the permit of an equal watch, or a new one.
    fn permit(
        &self,
        reader: &WatchSubscriber,
        path: &str,
        kind: ZkWatchKind,
    ) -> Result<ZkWatchPermit, caucus_router::Error> {
        let known = self.known.get(&reader.number);
        let watches = known.and_then(|known| known.watches.get(path));
        match watches.and_then(|all| all.iter().find(|watch| watch.kind == kind)) {
            Some(equal) => Ok(equal.permit.clone()),
            None => reader.principal.permit(reader.is_restoring),
        }
    }

    /// Registers a pending watch before the read that sets it.
    pub(crate) fn add_pending(
        &mut self,
        reader: &WatchSubscriber,
        path: &str,
        kind: ZkWatchKind,
    ) -> Result<PendingZkWatch, caucus_router::Error> {
        self.last_pending_id += 1;
        let (id, path) = (self.last_pending_id, path.to_owned());
        let permit = self.permit(reader, &path, kind)?;
        self.insert(reader, &path, kind, 0, Some(id), permit.clone())?;
        Ok(PendingZkWatch {
            id,
            path,
            kind,
            permit,
        })
    }

    /// Removes a pending watch whose read did not set it.
    pub(crate) fn give_up(&mut self, reader: &WatchSubscriber, watch: PendingZkWatch) {
        self.take_buffered(reader, &watch);
    }

    /// Activates a pending watch whose read reflects revision `seen`. If a newer event is buffered, the watch fires.
    pub(crate) fn settle(&mut self, reader: &WatchSubscriber, watch: PendingZkWatch, seen: u64) {
        let mut buffered = self.take_buffered(reader, &watch).into_iter();
        if let Some((event, _)) = buffered.find(|(event, _)| event.revision > seen) {
            reader.events.push(event, true);
            return;
        }
        reader.events.hold();
        let added = self.insert(reader, &watch.path, watch.kind, seen, None, watch.permit);
        if added.is_err() {
            // The pending watch has just freed the same amount of the budget. Even so, no watch may be lost silently.
            let reason = "the watches exceed the memory limit of a connection";
            reader.events.fail(reason);
        }
    }

    /// Adds a watch, or closes the connection if the tree watch has ended. Fails at the limit of the connection.
    fn insert(
        &mut self,
        reader: &WatchSubscriber,
        path: &str,
        kind: ZkWatchKind,
        seen: u64,
        pending_id: Option<u64>,
        permit: ZkWatchPermit,
    ) -> Result<(), caucus_router::Error> {
        if !self.is_running {
            reader.events.fail(ENDED);
            return Ok(());
        }
        // No znode has such a path, so the watch could never fire.
        if path.len() > KEY_BYTES_MAX {
            return Ok(());
        }
        reader.principal.raise_limits(&reader.budget);
        let _reservation = reader.budget.watch(path.len())?;
        let path = match self.paths.get_key_value(path) {
            Some((path, _)) => path.clone(),
            None => Arc::from(path),
        };
        let known = self.connection(reader);
        let watches = known.watches.entry(path.clone()).or_default();
        let is_same = |watch: &ZkWatch| watch.kind == kind && watch.pending.is_none();
        if pending_id.is_none() && watches.iter().any(is_same) {
            return Ok(());
        }
        // Most paths have a single watch per connection, and there are many paths.
        watches.reserve_exact(1);
        watches.push(ZkWatch {
            kind,
            pending: pending_id.map(|id| Box::new((id, Vec::new()))),
            seen,
            _reservation,
            permit,
        });
        self.paths.entry(path).or_default().insert(reader.number);
        reader.watches.fetch_add(1, Ordering::Release);
        self.count += 1;
        self.recursive += usize::from(kind == ZkWatchKind::Recursive);
        self.shown.set(self.count as f64);
        Ok(())
    }

    /// Removes a pending watch and returns its buffered events.
    fn take_buffered(
        &mut self,
        reader: &WatchSubscriber,
        handle: &PendingZkWatch,
    ) -> BufferedZkEvents {
        let is_it = |watch: &ZkWatch| watch.pending.as_ref().is_some_and(|it| it.0 == handle.id);
        let watch = self.remove(reader, &handle.path, is_it);
        let pending = watch.and_then(|watch| watch.pending);
        pending.map(|it| it.1).unwrap_or_default()
    }

    /// Removes the oldest matching watch on a path.
    fn remove(
        &mut self,
        reader: &WatchSubscriber,
        path: &str,
        is_it: impl Fn(&ZkWatch) -> bool,
    ) -> Option<ZkWatch> {
        let known = self.known.get_mut(&reader.number)?;
        let watches = known.watches.get_mut(path)?;
        let watch = watches.remove(watches.iter().position(is_it)?);
        if watches.is_empty() {
            known.watches.remove(path);
            self.forget(reader.number, path);
        }
        reader.watches.fetch_sub(1, Ordering::Release);
        self.count_out(1, usize::from(watch.kind == ZkWatchKind::Recursive));
        Some(watch)
    }

    /// Removes a connection from a path's watchers.
    fn forget(&mut self, reader: u64, path: &str) {
        if let Some(readers) = self.paths.get_mut(path) {
            readers.remove(&reader);
            if readers.is_empty() {
                self.paths.remove(path);
            }
        }
    }

    fn count_out(&mut self, gone: usize, recursive: usize) {
        self.count -= gone;
        self.recursive -= recursive;
        self.shown.set(self.count as f64);
    }

    /// Whether a connection has a watch of one of the given kinds. With `removes`, all such watches are removed.
    pub(crate) fn has(
        &mut self,
        reader: &WatchSubscriber,
        path: &str,
        kinds: &[ZkWatchKind],
        removes: bool,
    ) -> bool {
        let is_one = |watch: &ZkWatch| watch.pending.is_none() && kinds.contains(&watch.kind);
        if !removes {
            let known = self.known.get(&reader.number);
            let watches = known.and_then(|known| known.watches.get(path));
            return watches.is_some_and(|watches| watches.iter().any(is_one));
        }
        let mut found = false;
        while self.remove(reader, path, is_one).is_some() {
            found = true;
        }
        found
    }

    /// Removes all watches of a connection.
    pub(crate) fn leave(&mut self, reader: u64) {
        let Some(known) = self.known.remove(&reader) else {
            return;
        };
        let (mut gone, mut recursive) = (0, 0);
        for (path, watches) in known.watches {
            let of_all = watches
                .iter()
                .filter(|watch| watch.kind == ZkWatchKind::Recursive);
            recursive += of_all.count();
            gone += watches.len();
            self.forget(reader, &path);
        }
        self.count_out(gone, recursive);
    }

    /// Updates a connection's identity after it has authenticated.
    pub(crate) fn identify(
        &mut self,
        reader: &mut WatchSubscriber,
        accessor: &Accessor,
        ids: &[ZnodeId],
    ) {
        reader.principal = Arc::new(accessor.clone());
        reader.ids = ids.into();
        if let Some(known) = self.known.get_mut(&reader.number) {
            known.reader = reader.clone();
            // Watches from before the authentication count from now on.
            let watches = known.watches.values_mut().flatten();
            for watch in watches.filter(|watch| watch.permit.is_none()) {
                let Ok(permit) = reader.principal.permit(true) else {
                    return reader
                        .events
                        .fail("the watches exceed the limit of the user");
                };
                watch.permit = permit;
            }
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Records the start of the tree watch.
    pub(super) fn start(&mut self) {
        self.is_running = true;
    }

    /// Records the end of the tree watch, and closes all connections that have set watches.
    pub(super) fn stop(&mut self) {
        self.is_running = false;
        for known in self.known.values() {
            known.reader.events.fail(ENDED);
        }
    }

    /// Delivers an event to all matching watches, once per connection.
    pub(super) fn deliver(&mut self, happened: &ZnodeChange<'_>) {
        self.sequence += 1;
        let mut notified = HashSet::new();
        self.deliver_at(&happened.path, happened, false, &mut notified);
        if self.recursive == 0 || happened.what == EventType::NodeChildrenChanged {
            return;
        }
        let mut above = &happened.path[..];
        while above.len() > 1 {
            above = match above.rfind('/') {
                None | Some(0) => "/",
                Some(slash) => &above[..slash],
            };
            self.deliver_at(above, happened, true, &mut notified);
        }
    }

    fn deliver_at(
        &mut self,
        path: &str,
        happened: &ZnodeChange<'_>,
        is_above: bool,
        notified: &mut HashSet<u64>,
    ) {
        let Some(readers) = self.paths.get_mut(path) else {
            return;
        };
        let (all, sequence, mut gone) = (&mut self.known, self.sequence, 0);
        readers.retain(|number| {
            let Some(known) = all.get_mut(number) else {
                return false;
            };
            let Some(watches) = known.watches.get_mut(path) else {
                return false;
            };
            let before = watches.len();
            let is_triggered = |watch: &ZkWatch| {
                watch.kind.is_triggered_by(happened.what)
                    && (!is_above || watch.kind == ZkWatchKind::Recursive)
                    && happened.revision > watch.seen
            };
            // The hold precedes the event of an active watch, which a pending watch would otherwise repeat.
            let buffers = |watch: &ZkWatch| watch.pending.is_some() && is_triggered(watch);
            if watches.iter().any(buffers) {
                known.reader.events.hold();
            }
            watches.retain_mut(|watch| {
                !is_triggered(watch) || known.reader.stays(watch, happened, sequence, notified)
            });
            let (stays, less) = (!watches.is_empty(), before - watches.len());
            if !stays {
                known.watches.remove(path);
            }
            // Decrement only after queuing the event, because a connection without watches does not wait for events.
            known.reader.watches.fetch_sub(less, Ordering::Release);
            gone += less;
            stays
        });
        if readers.is_empty() {
            self.paths.remove(path);
        }
        self.count_out(gone, 0);
    }
}
