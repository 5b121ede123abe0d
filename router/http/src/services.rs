//! The table of services. A service is a module with its operations and their handler.
//!
//! An [`Operation`] is the only declaration of a route: the routing table, the metric labels and the OpenAPI document derive
//! from it. This table needs a row only for a new module.

use futures::future::BoxFuture;
use http::{Method, Response};

use crate::call::HttpCall;
use crate::openapi::Operation;
use crate::problem::Problem;
use crate::recipes::{
    barriers, config, counters, elections, leases, locks, members, services, topics,
};
use crate::reply::{Body, streamed, whole};
use crate::{
    accounts, activity, backup, batch, change, compact, discovery, history, kv, listing, openapi,
    operator, probes, quotas, stream, times, txn, undo, watch,
};

/// How the requests of a service count in `GET /v1/traffic`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// Application requests, with their latency.
    Timed,
    /// Application requests that may wait by design.
    Blocking,
    /// Probes, scrapes and backups.
    Uncounted,
    /// Rare requests, which are not counted either. [`administer`] handles them.
    Admin,
}

type Handled = Result<Response<Body>, Problem>;

/// The type of [`administer`]. A direct call would compile its handlers with the optimized dispatcher.
pub(crate) type Administer = for<'a> fn(Service, HttpCall<'a>) -> BoxFuture<'a, Handled>;

/// Selects the second expression for an administrative service, and the first one for all others.
macro_rules! by_traffic {
    (Admin, $application:expr, $administrative:expr) => {
        $administrative
    };
    ($traffic:ident, $application:expr, $administrative:expr) => {
        $application
    };
}

macro_rules! services {
    (|$call:ident| $($service:ident $tag:literal $traffic:ident [$($operations:path),*] => $handler:expr,)*) => {
        /// The code that serves a route. The last four are not part of the native API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Service { $($service,)* Grpc, Gateway, Console, Unknown }

        /// Returns all operations with their services and OpenAPI tags.
        pub(crate) fn operations() -> Vec<(Service, &'static str, Operation)> {
            let mut all = Vec::new();
            $($(all.extend($operations().into_iter().map(|it| (Service::$service, $tag, it)));)*)*
            all
        }

        impl Service {
            pub(crate) fn traffic(self) -> TrafficClass {
                match self {
                    $(Service::$service => TrafficClass::$traffic,)*
                    Service::Grpc | Service::Gateway | Service::Console | Service::Unknown => TrafficClass::Uncounted,
                }
            }

            /// Handles a request. Only administrative handlers are boxed.
            pub(crate) async fn handle(self, $call: HttpCall<'_>, administer: Administer) -> Handled {
                match self {
                    $(Service::$service => by_traffic!($traffic, $handler, administer(self, $call).await),)*
                    Service::Grpc | Service::Gateway | Service::Console | Service::Unknown => Err($call.no_route()),
                }
            }
        }

        #[inline]
        pub(crate) fn administer(service: Service, $call: HttpCall<'_>) -> BoxFuture<'_, Handled> {
            Box::pin(async move {
                match service {
                    $(Service::$service => by_traffic!($traffic, Err($call.no_route()), $handler),)*
                    Service::Grpc | Service::Gateway | Service::Console | Service::Unknown => Err($call.no_route()),
                }
            })
        }
    };
}

// The columns are the service, its OpenAPI tag, its traffic, its operations and its handler. An operation with `shows` or
// `served_by` has its own handler.
services! { |c|
    Key "keys" Timed [kv::operations, change::operations, history::operations] => kv::handle(c).await.map(whole),
    Listing "keys" Timed [listing::operations] =>
        match c.method() == Method::GET && stream::is_requested(&c.parts.headers) {
            true => stream::begin(c).await.map(streamed),
            false => listing::handle(c).await.map(whole),
        },
    Times "keys" Admin [times::operations] => Box::pin(times::handle(c)).await.map(whole),
    Undo "keys" Admin [undo::operations] => Box::pin(undo::handle(c)).await.map(whole),
    Batch "transactions" Timed [batch::operations] => batch::handle(c).await.map(whole),
    Txn "transactions" Timed [txn::operations] => txn::handle(c).await.map(whole),
    Watch "watches" Blocking [watch::operations] => watch::begin(c).await.map(streamed),
    Compact "compaction" Admin [compact::operations] => compact::handle(c).await.map(whole),
    Barriers "barriers" Blocking [barriers::operations] => barriers::handle(c).await.map(whole),
    Config "config" Blocking [config::operations] => config::handle(c).await,
    Counters "counters" Timed [counters::operations] => counters::handle(c).await.map(whole),
    Elections "elections" Blocking [elections::operations] => elections::handle(c).await,
    Leases "leases" Timed [leases::operations] => leases::handle(c).await.map(whole),
    Locks "locks" Blocking [locks::operations] => locks::handle(c).await.map(whole),
    Members "members" Blocking [members::operations] => members::handle(c).await,
    Registry "services" Blocking [services::operations] => services::handle(c).await,
    Topics "topics" Blocking [topics::operations] => topics::handle(c).await,
    Discovery "discovery" Uncounted [discovery::operations] => Box::pin(discovery::handle(c)).await.map(whole),
    Accounts "access" Admin [accounts::operations] => accounts::handle(c).await.map(whole),
    Quotas "access" Admin [quotas::operations] => quotas::handle(c).await.map(whole),
    Backup "backup" Uncounted [backup::operations] => backup::begin(c).await.map(streamed),
    Restore "backup" Admin [backup::restore_operations] => Box::pin(backup::restore(c)).await.map(whole),
    Operator "cluster" Admin [operator::operations] => operator::change::handle(c).await.map(whole),
    Activity "activity" Admin [activity::operations] => Box::pin(activity::handle(c)).await.map(whole),
    Probes "probes" Uncounted [probes::operations] => Err(c.no_route()),
    Description "description" Uncounted [openapi::own_operations] => Err(c.no_route()),
}
