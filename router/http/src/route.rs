//! The routing table, which is derived from the operations. A route is the set of paths with one first segment after `/v1/`.
//! It selects a request's service and the `route` label of its metrics.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use http::Method;
use http::request::Parts;

use crate::Mounted;
use crate::openapi::Operation;
use crate::services::{Service, operations};

pub(crate) const KEY_PREFIX: &str = "/v1/kv/";
pub(crate) const AUTH: &str = "/v1/auth";
const OPENAPI: &str = "/v1/openapi.json";

/// The routes that need no permission: they reveal nothing sensitive, or they are used to log in.
const PUBLIC: [&str; 5] = ["/healthz", "/readyz", "/metrics", OPENAPI, AUTH];
/// A route with a single path does not match a trailing `/`, except for these.
const WITH_TRAILING_SLASH: [&str; 6] = [
    "/v1/backup",
    "/v1/backups",
    "/v1/quotas",
    "/v1/routes",
    "/v1/splits",
    OPENAPI,
];

pub(crate) struct Route {
    /// The metric label.
    pub(crate) name: &'static str,
    /// The position in a table of [`count`] routes.
    pub(crate) index: usize,
    pub(crate) service: Service,
    pub(crate) is_public: bool,
    /// Whether an operation has an axum handler.
    has_views: bool,
    /// Whether an operation needs the handler of the service.
    has_handler: bool,
    is_exact: bool,
    /// Templates with fewer parameters come first.
    endpoints: Vec<DescribedPath>,
}

static KEY: Route = Route::fixed(0, "/v1/kv/{key}", Service::Key);
static LISTING: Route = Route::fixed(1, "/v1/kv", Service::Listing);
static GRPC: Route = Route::fixed(2, "grpc", Service::Grpc);
static GATEWAY: Route = Route::fixed(3, "/v3", Service::Gateway);
static CONSOLE: Route = Route::fixed(4, "/console", Service::Console);
static OTHER: Route = Route::fixed(5, "other", Service::Unknown);
const FIXED_ROUTES: usize = 6;

/// The other routes, by [`root`].
static ROUTES: LazyLock<BTreeMap<&str, Route>> = LazyLock::new(|| {
    let mut roots = BTreeMap::<_, Vec<_>>::new();
    for (service, _, operation) in operations() {
        roots
            .entry(root(operation.path))
            .or_default()
            .push((service, operation));
    }
    roots.remove(LISTING.name);
    let routes = roots.into_iter().zip(FIXED_ROUTES..);
    routes
        .map(|((root, all), index)| (root, Route::of(index, root, &all)))
        .collect()
});

/// Returns the number of routes.
pub(crate) fn count() -> usize {
    FIXED_ROUTES + ROUTES.len()
}

/// Returns a path up to the end of its first segment after `/v1/`.
fn root(path: &str) -> &str {
    let end = path.strip_prefix("/v1/").and_then(|rest| rest.find('/'));
    end.map_or(path, |end| &path[.."/v1/".len() + end])
}

impl Route {
    const fn fixed(index: usize, name: &'static str, service: Service) -> Route {
        Route {
            name,
            index,
            service,
            is_public: matches!(service, Service::Console | Service::Unknown),
            has_views: false,
            has_handler: !matches!(service, Service::Unknown),
            is_exact: false,
            endpoints: Vec::new(),
        }
    }

    /// Builds a route from its operations, which belong to one service.
    fn of(index: usize, root: &'static str, operations: &[(Service, Operation)]) -> Route {
        let mut methods = BTreeMap::<_, Vec<_>>::new();
        for (_, operation) in operations {
            methods
                .entry(operation.path)
                .or_default()
                .push(operation.method);
        }
        let endpoints = methods
            .into_iter()
            .map(|(template, methods)| DescribedPath {
                template,
                allow: methods.join(", ").to_uppercase(),
            });
        let mut endpoints = Vec::from_iter(endpoints);
        endpoints.sort_by_key(|endpoint| endpoint.template.matches('{').count());
        let name = match &endpoints[..] {
            [only] => only.template,
            _ if root == "/v1/docs" => OPENAPI,
            _ => root,
        };
        Route {
            name,
            index,
            service: operations[0].0,
            is_public: PUBLIC.contains(&name),
            has_views: operations.iter().any(|(_, it)| it.handler.is_some()),
            has_handler: operations.iter().any(|(_, it)| it.handler.is_none()),
            is_exact: endpoints.len() == 1 && !WITH_TRAILING_SLASH.contains(&name),
            endpoints,
        }
    }

    /// Whether axum serves a request. In a route with both kinds of handlers, axum serves the reads, except those of a path
    /// without a `GET` operation.
    pub(crate) fn is_view(&self, parts: &Parts) -> bool {
        !self.has_handler
            || self.has_views
                && [Method::GET, Method::HEAD].contains(&parts.method)
                && self
                    .endpoint(parts.uri.path())
                    .is_none_or(|it| it.accepts(&Method::GET))
    }

    /// Returns the rest of a path after the route's name and a `/`.
    pub(crate) fn rest<'a>(&self, path: &'a str) -> &'a str {
        let rest = path.strip_prefix(self.name).unwrap_or_default();
        rest.strip_prefix('/').unwrap_or(rest)
    }

    fn endpoint(&self, path: &str) -> Option<&DescribedPath> {
        self.endpoints
            .iter()
            .find(|endpoint| endpoint.matches(path))
    }
}

/// A path template and its methods.
pub(crate) struct DescribedPath {
    template: &'static str,
    /// The methods, as the value of an `Allow` header.
    pub(crate) allow: String,
}

impl DescribedPath {
    /// Whether an operation has this method.
    pub(crate) fn accepts(&self, method: &Method) -> bool {
        self.allow.split(", ").any(|name| name == method.as_str())
    }

    fn matches(&self, path: &str) -> bool {
        let mut given = path.split('/');
        for segment in self.template.split('/') {
            match given.next() {
                // `{path}` matches any number of segments, literal or percent-encoded.
                Some(_) if segment == "{path}" => return true,
                Some(found) if segment.starts_with('{') || found == segment => {}
                Some(_) | None => return false,
            }
        }
        given.next().is_none()
    }
}

/// Returns the template that matches a path. A literal segment takes precedence over a parameter.
pub(crate) fn endpoint(path: &str) -> Option<&'static DescribedPath> {
    ROUTES.get(root(path))?.endpoint(path)
}

/// The route of a request. `select` recognizes the services that share the port.
pub(crate) fn route(
    parts: &Parts,
    select: impl FnOnce(&Parts) -> Option<Mounted>,
) -> &'static Route {
    let path = parts.uri.path();
    if path.starts_with(KEY_PREFIX) {
        return &KEY;
    }
    match select(parts) {
        Some(Mounted::Grpc) => return &GRPC,
        Some(Mounted::Gateway) => return &GATEWAY,
        Some(Mounted::Console) => return &CONSOLE,
        None => {}
    }
    if path == LISTING.name {
        let mut pairs = parts.uri.query().unwrap_or_default().split('&');
        let names_key = pairs.any(|pair| pair.starts_with("key64="))
            || [Method::PUT, Method::DELETE].contains(&parts.method);
        return if names_key { &KEY } else { &LISTING };
    }
    let matches = |route: &&Route| match route.is_exact {
        true => path == route.name,
        false => route
            .endpoint(path.strip_suffix('/').unwrap_or(path))
            .is_some(),
    };
    ROUTES.get(root(path)).filter(matches).unwrap_or(&OTHER)
}

#[cfg(test)]
mod tests;
