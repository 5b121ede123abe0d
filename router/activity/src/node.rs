//! The activity that one node records, and its responses to other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::{KeyLoad, NodeReport};
use caucus_ring::{ClusterMap, NodeId};
use caucus_sync::Mutex;
use futures::future::BoxFuture;
use prost::Message;
use tokio::time::Instant;

use crate::events::{ClusterEvent, EventLog};
use crate::slow::{SLOW_REQUESTS, SlowLog, SlowRequest};
use crate::traffic::{CounterSample, ProcessUsage, REQUEST_COUNTERS, TrafficHistory};
use crate::users::{NamedCounters, UserSampler};
use crate::wire::{ActivityRequest, ActivityResponse, EventCursor};
use crate::{ClientProtocol, lock};

/// The reason why a query lacks the data of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingReason {
    /// The connection failed, or another node runs at the address.
    Unreachable,
    /// The node did not respond in time.
    Timeout,
    /// The node's response cannot be decoded.
    Unsupported,
    /// The node is starting, stopping or overloaded.
    Busy,
}

impl MissingReason {
    /// The name in responses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Timeout => "timeout",
            Self::Unsupported => "unsupported",
            Self::Busy => "busy",
        }
    }
}

/// The parts of the process that [`Activity`] reads.
pub trait ActivitySources: Send + Sync {
    /// Returns the current cluster map.
    fn map(&self) -> Option<Arc<ClusterMap>>;
    /// Returns the placement leader's record of each node, or no records if no leader responds in time.
    fn node_reports(&self, timeout: Duration) -> BoxFuture<'_, Vec<NodeReport>>;
    /// Returns the hot keys of the groups that the node leads.
    fn hot_keys(&self) -> Vec<KeyLoad>;
    /// Returns the CPU time and the memory of the process.
    fn process_usage(&self) -> ProcessUsage;
    /// Passes a request to [`Activity::respond`] on another node.
    fn call(
        &self,
        node: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, MissingReason>>;
}

/// The identity and the settings of a node.
#[derive(Debug, Clone)]
pub struct ActivitySettings {
    /// The cluster ID.
    pub cluster: String,
    /// The node ID.
    pub node: NodeId,
    /// The display name; empty for none.
    pub name: String,
    /// The latency from which a request is slow. Zero disables the recording.
    pub slow_threshold: Duration,
    /// The maximum number of users that the metrics name.
    pub metrics_users_max: usize,
    /// The wall clock.
    pub unix_ms: fn() -> u64,
}

/// The recent activity of one node, and the queries for the whole cluster.
pub struct Activity {
    pub(crate) settings: ActivitySettings,
    pub(crate) sources: Box<dyn ActivitySources>,
    started: Instant,
    started_ms: u64,
    traffic: Mutex<TrafficHistory>,
    slow: Mutex<SlowLog>,
    users: Mutex<UserSampler>,
    user_source: OnceLock<Box<dyn Fn() -> NamedCounters + Send + Sync>>,
    pub(crate) events: Mutex<EventLog>,
    pub(crate) peers: Mutex<BTreeMap<NodeId, KnownPeer>>,
}

/// The state of a node that has responded to this process.
#[derive(Default)]
pub(crate) struct KnownPeer {
    pub(crate) name: String,
    pub(crate) cursor: EventCursor,
}

impl Activity {
    /// Starts with the events that an earlier process has stored.
    pub fn new(
        settings: ActivitySettings,
        sources: Box<dyn ActivitySources>,
        stored: Vec<ClusterEvent>,
    ) -> Activity {
        for protocol in ClientProtocol::ALL {
            metrics::counter!(SLOW_REQUESTS, "protocol" => protocol.name()).increment(0);
        }
        let mut events = EventLog::default();
        stored.into_iter().for_each(|event| events.insert(event));
        Activity {
            started: Instant::now(),
            started_ms: (settings.unix_ms)(),
            settings,
            traffic: Mutex::new(TrafficHistory::new(sources.process_usage())),
            sources,
            slow: Mutex::default(),
            users: Mutex::default(),
            user_source: OnceLock::new(),
            events: Mutex::new(events),
            peers: Mutex::default(),
        }
    }

    /// Returns the node's settings.
    pub fn settings(&self) -> &ActivitySettings {
        &self.settings
    }

    /// Returns the node's clock, in Unix milliseconds.
    pub fn now_ms(&self) -> u64 {
        (self.settings.unix_ms)()
    }

    fn sample(&self) -> CounterSample {
        CounterSample {
            uptime_ms: self.started.elapsed().as_millis() as u64,
            counters: REQUEST_COUNTERS.read(),
            usage: self.sources.process_usage(),
        }
    }

    /// Adds a sample to the traffic history and to the usage by user.
    pub fn sample_traffic(&self) {
        lock(&self.traffic).push(self.sample());
        if let Some(source) = self.user_source.get() {
            let (sample, named_max) = (source(), self.settings.metrics_users_max);
            lock(&self.users).push(self.started.elapsed(), sample, named_max);
        }
    }

    /// Sets the source of the users' counters, which only a router has. Only the first call has an effect.
    pub fn set_user_source(&self, source: impl Fn() -> NamedCounters + Send + Sync + 'static) {
        self.user_source.get_or_init(|| Box::new(source));
    }

    /// Returns the metric series of the named users, and the sum of all other users under an empty name.
    pub fn user_series(&self) -> NamedCounters {
        lock(&self.users).series()
    }

    /// Whether a request with this latency is slow.
    #[inline]
    pub fn is_slow(&self, took: Duration) -> bool {
        took >= self.settings.slow_threshold && !self.settings.slow_threshold.is_zero()
    }

    /// Counts a slow request, and records it within the rate limit.
    pub fn record_slow(&self, protocol: ClientProtocol, describe: impl FnOnce() -> SlowRequest) {
        metrics::counter!(SLOW_REQUESTS, "protocol" => protocol.name()).increment(1);
        lock(&self.slow).push(self.now_ms(), || SlowRequest {
            protocol: protocol.name().to_owned(),
            ..describe()
        });
    }

    /// Records an event that this node has just observed.
    pub fn record(&self, event: ClusterEvent) {
        lock(&self.events).insert(event.observed(self.settings.node, self.now_ms()));
    }

    /// Returns a number that increases whenever the known events change.
    pub fn events_version(&self) -> u64 {
        lock(&self.events).sequence()
    }

    /// Returns the newest known events that match a filter, newest first.
    pub fn events(
        &self,
        limit: usize,
        matches: impl Fn(&ClusterEvent) -> bool,
    ) -> Vec<ClusterEvent> {
        let log = lock(&self.events);
        let mut events: Vec<_> = log.after(0).filter(|event| matches(event)).collect();
        events.sort_by_key(|event| (event.time_ms, &event.id));
        events.into_iter().rev().take(limit).cloned().collect()
    }

    /// Whether this node collects the events of all nodes, as the members of the placement group do.
    pub fn is_collector(&self) -> bool {
        let map = self.sources.map();
        map.is_some_and(|map| map.placement().replica_on(self.settings.node).is_some())
    }

    /// Responds to the request of another node. A malformed request selects no data.
    pub fn respond(&self, request: Bytes) -> Bytes {
        let request = ActivityRequest::decode(request).unwrap_or_default();
        self.response(&request).encode_to_vec().into()
    }

    pub(crate) fn response(&self, request: &ActivityRequest) -> ActivityResponse {
        let traffic = |steps| lock(&self.traffic).query(&self.sample(), steps);
        let (events, cursor) = request
            .events_after
            .map(|cursor| self.events_after(cursor))
            .unzip();
        let mut hot_keys = Vec::new();
        if request.hot_keys > 0 {
            hot_keys = self.sources.hot_keys();
            hot_keys.sort_by(|one, other| other.requests.total_cmp(&one.requests));
            hot_keys.truncate(request.hot_keys as usize);
        }
        let users = request.users.as_ref().map(|it| lock(&self.users).loads(it));
        ActivityResponse {
            node: self.settings.node.0,
            cluster: self.settings.cluster.clone(),
            name: self.settings.name.clone(),
            traffic: request.traffic.map(traffic),
            hot_keys,
            slow_requests: lock(&self.slow).newest(request.slow_requests as usize),
            events: events.unwrap_or_default(),
            cursor,
            users: users.unwrap_or_default(),
        }
    }

    /// Only collectors forward the events of other nodes, so the copies that a node receives do not grow with the cluster.
    fn events_after(&self, cursor: EventCursor) -> (Vec<ClusterEvent>, EventCursor) {
        let (forwards, started_ms) = (self.is_collector(), self.started_ms);
        let log = lock(&self.events);
        let after = if cursor.started_ms == started_ms {
            cursor.sequence
        } else {
            0
        };
        let events = log
            .after(after)
            .filter(|event| forwards || event.observer == self.settings.node.0);
        let sequence = log.sequence();
        (
            events.cloned().collect(),
            EventCursor {
                started_ms,
                sequence,
            },
        )
    }
}
