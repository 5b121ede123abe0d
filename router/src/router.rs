//! The router handle, which all protocols call.

use std::sync::{Arc, Weak};
use std::time::Duration;

use caucus_api::latches::LatchTable;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{Load, Operate, OperationResult, Report, Reported};
use caucus_api::shard::{self, RequestId};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_node_client::{Maps, NodeLinks, PlacementClient, PlacementError};
use caucus_planted as planted;
use caucus_ring::{ClusterMap, Epoch, GroupId, NodeId, Revision};
use caucus_sync::atomic::{AtomicBool, AtomicU64};
use caucus_sync::{ArcSwapOption, Mutex, PublishedU64};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::fan_out::GroupFollowers;
use crate::fan_out::lag::WatchLag;
use crate::metrics::RouterMetrics;
use crate::retention::AutoCompaction;
use crate::route::RoutingTable;
use crate::session::SequenceAllocator;
use crate::state::{KnownDepartures, Opened, OracleBatcher, ReaderPins, SerializableReads};
use crate::{Error, Outcome};

/// The maximum number of request ids tried for a write whose stamp is rejected as too old.
pub(crate) const IDS_MAX: u32 = 4;
/// The maximum number of large deletions that a router runs at a time. Further ones wait in order.
pub(crate) const LARGE_DELETIONS_MAX: usize = 64;

/// The router's configuration.
#[derive(Debug, Clone)]
pub struct RouterOptions {
    /// The default request timeout.
    pub timeout: Duration,
    /// The maximum timeout that a request may specify.
    pub timeout_max: Duration,
    /// Returns the wall clock time in Unix milliseconds, for informational timestamps.
    pub unix_ms: fn() -> u64,
    /// The timeout of one attempt, after which the router tries another replica. It is longer than an election, so that
    /// a busy group does not receive duplicate requests. A scan, or a retry after a timeout, may take longer while its
    /// node passes probes.
    pub attempt_timeout: Duration,
}

impl Default for RouterOptions {
    fn default() -> Self {
        RouterOptions {
            timeout: Duration::from_secs(5),
            timeout_max: Duration::from_secs(60),
            unix_ms: || 0,
            attempt_timeout: Duration::from_millis(1500),
        }
    }
}

/// Routes requests to group leaders and retries them. Cloning is cheap.
#[derive(Clone)]
pub struct Router {
    pub(crate) shared: Arc<RouterShared>,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").finish_non_exhaustive()
    }
}

pub(crate) struct RouterShared {
    pub(crate) options: RouterOptions,
    pub(crate) links: NodeLinks,
    pub(crate) placement: PlacementClient,
    pub(crate) granted: OracleBatcher,
    pub(crate) serializable: SerializableReads,
    pub(crate) listings: crate::state::SharedListings,
    pub(crate) pins: Arc<ReaderPins>,
    pub(crate) maps: Maps,
    pub(crate) followers: GroupFollowers,
    pub(crate) opened: Opened,
    pub(crate) departures: KnownDepartures,
    /// Orders this router's updates until it has a map with data groups.
    pub(crate) latches: LatchTable,
    pub(crate) latch_sequence: AtomicU64,
    pub(crate) large_deletions: Arc<Semaphore>,
    pub(crate) auto_compaction: Mutex<AutoCompaction>,
    table: ArcSwapOption<RoutingTable>,
    /// Held while a table is built, so that each map's table is built once.
    making: Mutex<()>,
    session: Mutex<SequenceAllocator>,
    /// The highest revision seen in any reply, which is the minimum for all later reads.
    highest: PublishedU64,
    pub(crate) metrics: RouterMetrics,
    /// Set once, when the node begins to shut down.
    pub(crate) is_leaving: AtomicBool,
    /// Set from the start of the node until its replicas have caught up.
    pub(crate) is_catching_up: AtomicBool,
    /// Set while the node reaches no placement leader with a quorum.
    pub(crate) is_placement_lost: AtomicBool,
    /// The groups that the placement leader has last reported as unavailable, each with the time of its first report.
    pub(crate) unavailable_groups: ArcSwapOption<Vec<(u32, Instant)>>,
    /// The reason why the node cannot write its audit log.
    pub(crate) audit_failure: ArcSwapOption<String>,
    /// The message for rejected writes, while the cluster follows another store.
    pub(crate) following: ArcSwapOption<String>,
    /// Whether a standby has replaced this cluster by force.
    pub(crate) is_deposed: AtomicBool,
    created_at: Instant,
}

/// A weak handle to the router.
#[derive(Clone)]
pub(crate) struct WeakRouter(Weak<RouterShared>);

impl WeakRouter {
    pub(crate) fn upgrade(&self) -> Option<Router> {
        let shared = self.0.upgrade()?;
        Some(Router { shared })
    }
}

/// The result of reading a key.
#[derive(Debug, Clone, PartialEq)]
pub struct Read {
    /// The record, or `None` if the key does not exist.
    pub record: Option<shard::Record>,
    /// The store's revision at the time of the read.
    pub revision: Revision,
    /// The position of the group's log, or `None` for a historical read.
    pub position: Option<shard::Position>,
}

impl Router {
    /// Creates a router whose writes use the session of `links`. No map is needed yet; requests wait for one.
    pub fn new(
        options: RouterOptions,
        links: NodeLinks,
        placement: PlacementClient,
        maps: Maps,
    ) -> Router {
        Router {
            shared: Arc::new(RouterShared {
                options,
                links,
                placement,
                granted: OracleBatcher::default(),
                serializable: SerializableReads::default(),
                listings: Default::default(),
                pins: Arc::default(),
                maps,
                followers: GroupFollowers::default(),
                opened: Opened::default(),
                departures: KnownDepartures::default(),
                latches: LatchTable::default(),
                latch_sequence: AtomicU64::new(0),
                large_deletions: Arc::new(Semaphore::new(LARGE_DELETIONS_MAX)),
                table: ArcSwapOption::empty(),
                making: Mutex::new(()),
                session: Mutex::new(SequenceAllocator::new()),
                highest: PublishedU64::default(),
                metrics: RouterMetrics::new(),
                is_leaving: AtomicBool::new(false),
                is_catching_up: AtomicBool::new(false),
                is_placement_lost: AtomicBool::new(false),
                unavailable_groups: ArcSwapOption::empty(),
                audit_failure: ArcSwapOption::empty(),
                following: ArcSwapOption::empty(),
                is_deposed: AtomicBool::new(false),
                auto_compaction: Mutex::default(),
                created_at: Instant::now(),
            }),
        }
    }

    /// Returns the latest routing table, waiting for one if necessary.
    pub(crate) async fn serving_table(
        &self,
        deadline: Instant,
    ) -> Result<Arc<RoutingTable>, Error> {
        loop {
            if let Some(table) = self.table().filter(|table| table.map().has_owners()) {
                return Ok(table);
            }
            let next = Epoch(self.shared.maps.epoch().0 + 1);
            let reached = self.shared.maps.reach(next);
            if timeout_at(deadline, reached).await.is_err() {
                return Err(Error::no_map(Outcome::NotApplied));
            }
        }
    }

    /// Returns whether a new ticket would have a higher stamp.
    pub(crate) fn newer(&self, ticket: &SequenceTicket<'_>) -> bool {
        self.highest().0 > ticket.stamp
    }

    pub(crate) fn downgrade(&self) -> WeakRouter {
        WeakRouter(Arc::downgrade(&self.shared))
    }

    /// Returns the session number, which is unique to this router.
    pub(crate) fn session_number(&self) -> u64 {
        self.shared.links.progress().session()
    }

    /// Returns the highest revision seen in any reply.
    pub fn highest(&self) -> Revision {
        Revision(self.shared.highest.get())
    }

    /// Returns the latest cluster map, if any.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.shared.maps.current()
    }

    /// Waits for a cluster map newer than `epoch` and returns the latest one, or `None` at the deadline.
    pub async fn map_after(&self, epoch: Epoch, deadline: Instant) -> Option<Arc<ClusterMap>> {
        let next = self.shared.maps.reach(Epoch(epoch.0 + 1));
        timeout_at(deadline, next).await.ok()?;
        self.map()
    }

    /// Returns the last known leader of a group.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.table()?.group(group)?.leader()
    }

    /// Sets or clears the message for writes that are in flight when the cluster starts to follow another store. They
    /// would otherwise be retried until their deadline.
    pub fn set_following(&self, refusal: Option<String>) {
        self.shared.following.store(refusal.map(Arc::new));
    }

    /// Returns the router's configuration.
    pub fn options(&self) -> &RouterOptions {
        &self.shared.options
    }

    /// Returns the placement leader's view of nodes and leaders, or `None` on timeout.
    pub async fn placement_report(&self, deadline: Instant) -> Option<Reported> {
        let request = Report {
            asks_all: true,
            ..Report::default()
        };
        self.reported(request, deadline).await
    }

    /// Returns the load of all groups as reported to the placement leader, or `None` on timeout.
    pub async fn load(&self, deadline: Instant) -> Option<Load> {
        let request = Report {
            asks_load: true,
            ..Report::default()
        };
        self.reported(request, deadline).await?.load
    }

    /// Sends a report under the reserved node id 0, which reports nothing and only fetches the response.
    pub(crate) async fn reported(&self, request: Report, deadline: Instant) -> Option<Reported> {
        let request = PlacementRequestBody::Report(request);
        match self.call_placement(request, deadline).await {
            Ok(PlacementResponseBody::Reported(reported)) => Some(*reported),
            Ok(_) | Err(_) => None,
        }
    }

    /// Sends a request to the placement leader on behalf of a read.
    pub(crate) async fn call_placement(
        &self,
        request: PlacementRequestBody,
        deadline: Instant,
    ) -> Result<PlacementResponseBody, Error> {
        let response = self.shared.placement.call(request, deadline).await;
        response.map_err(|error| Error::unavailable(error, Outcome::Read))
    }

    /// Submits an administrative operation to the placement group. A rejection is returned as `Ok`.
    ///
    /// # Errors
    ///
    /// Fails if the request times out or is invalid. The operation may still take effect, and is safe to retry.
    pub async fn operate(
        &self,
        operation: Operation,
        deadline: Instant,
    ) -> Result<OperationResult, PlacementError> {
        let confirmed = crate::authorization::confirm(&self.shared.placement, deadline);
        Box::pin(confirmed).await?;
        let question = PlacementRequestBody::Operate(Operate {
            operation: Some(operation),
        });
        match self.shared.placement.call(question, deadline).await? {
            PlacementResponseBody::OperationResult(operated) => Ok(*operated),
            _ => Err(PlacementError::Invalid(
                "unexpected response type".to_owned(),
            )),
        }
    }

    /// Returns how many watches are behind, and for how long.
    pub fn watch_lag(&self) -> WatchLag {
        self.shared.followers.lag.summary()
    }

    /// Sets the gauges of the map's epoch and of the watch lag.
    pub fn record_gauges(&self) {
        let epoch = self.map().map_or(0, |map| map.epoch().0);
        let (metrics, lag) = (&self.shared.metrics, self.watch_lag());
        metrics.epoch.set(epoch as f64);
        metrics.lagging_watches.set(lag.behind as f64);
        metrics.watch_lag.set(lag.oldest.as_secs_f64());
    }

    /// Returns the routing table of the latest map.
    pub(crate) fn table(&self) -> Option<Arc<RoutingTable>> {
        let shared = &*self.shared;
        let table = shared.table.load_full();
        let newest = shared.maps.epoch();
        if table.as_ref().map(|table| table.epoch()) == Some(newest) {
            return table;
        }
        self.make_table()
    }

    #[cold]
    fn make_table(&self) -> Option<Arc<RoutingTable>> {
        let shared = &*self.shared;
        let _making = shared.making.lock().expect("the mutex is not poisoned");
        let before = shared.table.load_full();
        let map = shared.maps.current()?;
        if before.as_ref().map(|before| before.epoch()) == Some(map.epoch()) {
            return before;
        }
        planted::at(planted::ROUTER_MAP);
        shared.followers.retain_groups_of(&map);
        let table = Arc::new(RoutingTable::new(map, &shared.links, before.as_deref()));
        shared.table.store(Some(table.clone()));
        Some(table)
    }

    /// Returns the milliseconds since the router was created, which is never 0.
    pub(crate) fn age_ms(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.shared.created_at)
            .as_millis() as u64
            + 1
    }

    pub(crate) fn observe_revision(&self, revision: u64) {
        self.shared.highest.raise(revision);
    }

    /// Allocates `count` sequence numbers, which are marked finished when the ticket is dropped.
    pub(crate) fn begin(&self, count: u64) -> SequenceTicket<'_> {
        let first = self.session().begin(count);
        SequenceTicket {
            router: self,
            first,
            count,
            stamp: self.highest().0,
        }
    }

    fn session(&self) -> std::sync::MutexGuard<'_, SequenceAllocator> {
        self.shared
            .session
            .lock()
            .expect("the mutex is not poisoned")
    }
}

/// A range of sequence numbers in use. Groups keep their deduplication records while the ticket exists.
pub(crate) struct SequenceTicket<'a> {
    router: &'a Router,
    pub(crate) first: u64,
    count: u64,
    stamp: u64,
}

impl SequenceTicket<'_> {
    pub(crate) fn id(&self, offset: u64) -> RequestId {
        RequestId {
            session: self.router.session_number(),
            sequence: self.first + offset,
            stamp: self.stamp,
        }
    }
}

impl Drop for SequenceTicket<'_> {
    fn drop(&mut self) {
        let finished_below = {
            let mut session = self.router.session();
            session.finish(self.first, self.count);
            session.finished_below()
        };
        let progress = self.router.shared.links.progress();
        progress.raise(finished_below, self.router.highest().0);
    }
}

pub(crate) fn unexpected_reply(outcome: Outcome) -> Error {
    Error::unavailable("unexpected response from a node", outcome)
}
