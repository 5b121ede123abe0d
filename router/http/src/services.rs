//! The table of the modules that declare operations.
//!
//! An [`Operation`] is the only declaration of a route: the routing table, the metric labels and the OpenAPI document derive
//! from it. This table needs a row only for a new module.

use caucus_http_admin::{
    accounts, activity, backup, compact, follow, holds, operator, quotas, standby, times, undo,
};

use crate::openapi::Operation;
use crate::recipes::{
    barriers, config, counters, elections, leases, locks, members, services, topics,
};
use crate::{batch, change, discovery, kv, listing, openapi, probes, txn, watch};

/// How the requests of a route count in `GET /v1/traffic`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// Application requests, with their latency.
    Timed,
    /// Application requests that may wait by design.
    Blocking,
    /// Probes, scrapes, backups and administration.
    Uncounted,
}

/// How a route is served. The last four are not part of the native API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    // The dispatcher calls these directly, so that their futures are not boxed.
    Key,
    Listing,
    Batch,
    Txn,
    /// The query and the form of the path select the handler, so the module does its own routing.
    Config,
    /// Each operation names its handler.
    Plain,
    /// Like `Plain`, but a trailing `/` is ignored.
    Recipe,
    /// Like `Plain`, but all requests except views require the `rebalance` privilege.
    Operator,
    Grpc,
    Gateway,
    Console,
    Unknown,
}

/// The service, the OpenAPI tag and the traffic class of a module's operations.
pub(crate) type ServiceEntry = (Service, &'static str, TrafficClass);

/// Returns all operations.
pub(crate) fn operations() -> Vec<(ServiceEntry, Operation)> {
    use Service::{Batch, Config, Key, Listing, Operator, Plain, Recipe, Txn};
    use TrafficClass::{Blocking, Timed, Uncounted};
    let modules = [
        (Key, "keys", Timed, kv::operations()),
        (Key, "keys", Timed, change::operations()),
        (Listing, "keys", Timed, listing::operations()),
        (Plain, "keys", Uncounted, times::operations()),
        (Plain, "keys", Uncounted, undo::operations()),
        (Batch, "transactions", Timed, batch::operations()),
        (Txn, "transactions", Timed, txn::operations()),
        (Plain, "watches", Blocking, watch::operations()),
        (Plain, "compaction", Uncounted, compact::operations()),
        (Plain, "compaction", Uncounted, holds::operations()),
        (Recipe, "barriers", Blocking, barriers::operations()),
        (Config, "config", Blocking, config::operations()),
        (Recipe, "counters", Timed, counters::operations()),
        (Recipe, "elections", Blocking, elections::operations()),
        (Recipe, "leases", Timed, leases::operations()),
        (Recipe, "locks", Blocking, locks::operations()),
        (Recipe, "members", Blocking, members::operations()),
        (Recipe, "services", Blocking, services::operations()),
        (Recipe, "topics", Blocking, topics::operations()),
        (Plain, "discovery", Uncounted, discovery::operations()),
        (Plain, "access", Uncounted, accounts::operations()),
        (Plain, "access", Uncounted, quotas::operations()),
        (Plain, "backup", Uncounted, backup::operations()),
        (Plain, "backup", Uncounted, backup::restore_operations()),
        (Plain, "follow", Uncounted, follow::operations()),
        (Plain, "standby", Uncounted, standby::operations()),
        (Operator, "cluster", Uncounted, operator::operations()),
        (Plain, "activity", Uncounted, activity::operations()),
        (Plain, "probes", Uncounted, probes::operations()),
        (Plain, "description", Uncounted, openapi::own_operations()),
    ];
    let mut all = Vec::new();
    for (service, tag, traffic, operations) in modules {
        let entry = (service, tag, traffic);
        all.extend(operations.into_iter().map(|it| (entry, it)));
    }
    all
}
