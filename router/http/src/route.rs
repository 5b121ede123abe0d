//! The table of routes, which maps a request to its handler and to the `route` label of its metrics.

use http::request::Parts;

use crate::recipes::Recipe;
use crate::{Mounted, openapi};

pub(crate) const KEY_PREFIX: &str = "/v1/kv/";

macro_rules! routes {
    (
        exact { $($exact:ident $path:literal,)* }
        below { $($below:ident $segment:literal $(| $alias:literal)*,)* }
        special { $($special:ident $label:literal,)* }
    ) => {
        routes! { $($exact $path,)* $($below concat!("/v1/", $segment),)* $($special $label,)* }

        impl Route {
            /// The route that has only this path.
            fn exact(path: &str) -> Option<Route> {
                match path {
                    $($path => Some(Route::$exact),)*
                    _ => None,
                }
            }

            /// The route that the first segment after `/v1/` selects.
            fn below(path: &str) -> Option<Route> {
                match path.strip_prefix("/v1/")?.split('/').next()? {
                    $($segment $(| $alias)* => Some(Route::$below),)*
                    _ => None,
                }
            }
        }
    };
    ($($route:ident $name:expr,)*) => {
        /// An HTTP API route, used as a metric label of bounded cardinality.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Route {
            $($route,)*
            Recipe(Recipe),
        }

        pub(crate) const ROUTES: usize = [$($name,)*].len() + Recipe::COUNT;

        /// All routes except those of recipes.
        #[cfg(test)]
        pub(crate) const OWN_ROUTES: &[Route] = &[$(Route::$route,)*];

        impl Route {
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Route::$route => $name,)*
                    Route::Recipe(recipe) => recipe.path(),
                }
            }

            /// Returns the route's index in the table of handles.
            pub(crate) fn index(self) -> usize {
                enum Place { $($route,)* Recipe }
                match self {
                    $(Route::$route => Place::$route as usize,)*
                    Route::Recipe(recipe) => Place::Recipe as usize + recipe as usize,
                }
            }
        }
    };
}

routes! {
    exact {
        Batch "/v1/batch",
        Compact "/v1/compact",
        Discovery "/v1/discovery/prometheus",
        Txn "/v1/txn",
        Undo "/v1/undo",
        Times "/v1/times",
        Watch "/v1/watch",
        Ring "/v1/ring",
        Top "/v1/top",
        Traffic "/v1/traffic",
        HotKeys "/v1/hot-keys",
        SlowRequests "/v1/slow-requests",
        Events "/v1/events",
        NodeNames "/v1/node-names",
        Healthz "/healthz",
        Readyz "/readyz",
        Metrics "/metrics",
    }
    below {
        Cluster "cluster",
        Rebalance "rebalance",
        Nodes "nodes",
        Groups "groups",
        Vnodes "vnodes",
        Routes "routes",
        Splits "splits",
        Auth "auth",
        Users "users",
        Roles "roles",
        Quotas "quotas",
        Backup "backup",
        Backups "backups",
        Restore "restore",
        Openapi "openapi.json" | "docs",
    }
    special {
        Key "/v1/kv/{key}",
        Listing "/v1/kv",
        Grpc "grpc",
        Gateway "/v3",
        Console "/console",
        Other "other",
    }
}

impl Route {
    /// Whether the route has operator endpoints that modify the cluster.
    pub(crate) fn is_operated(self) -> bool {
        matches!(
            self,
            Route::Cluster
                | Route::Groups
                | Route::Nodes
                | Route::Vnodes
                | Route::Routes
                | Route::Splits
                | Route::Rebalance
        )
    }
}

/// The route of a request. `select` recognizes the services that share the port.
pub(crate) fn route(parts: &Parts, select: impl FnOnce(&Parts) -> Option<Mounted>) -> Route {
    let path = parts.uri.path();
    if path.starts_with(KEY_PREFIX) {
        return Route::Key;
    }
    match select(parts) {
        Some(Mounted::Grpc) => return Route::Grpc,
        Some(Mounted::Gateway) => return Route::Gateway,
        Some(Mounted::Console) => return Route::Console,
        None => {}
    }
    match path {
        "/v1/kv" => {
            let names_key = parts
                .uri
                .query()
                .is_some_and(|query| query.split('&').any(|pair| pair.starts_with("key64=")));
            if names_key
                || parts.method == http::Method::PUT
                || parts.method == http::Method::DELETE
            {
                Route::Key
            } else {
                Route::Listing
            }
        }
        path => Route::exact(path)
            .or_else(|| described(path))
            .unwrap_or(Route::Other),
    }
}

/// The route of a path that the OpenAPI document lists below `/v1/`.
fn described(path: &str) -> Option<Route> {
    if !path.starts_with("/v1/") || !openapi::is_described(path) {
        return None;
    }
    Route::below(path).or_else(|| Recipe::of(path).map(Route::Recipe))
}
