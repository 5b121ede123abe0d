//! The routing table, which is derived from the operations. A route is the set of paths with one first segment after `/v1/`.
//! It selects a request's handler and the `route` label of its metrics.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::OnceLock;

use http::Method;
use http::request::Parts;

use crate::Mounted;
use crate::call::{self, HttpCall};
use crate::contract::WriteContract;
use crate::handler::Handled;
use crate::key::percent_decode;
use crate::openapi::{HandlerSpec, Operation, is_name};
use crate::problem::{Code, Problem, invalid};
use crate::query::Query;
use crate::services::{Service, ServiceEntry, TrafficClass, operations};
use crate::stream;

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

/// The flags that select another read, each with the parameters of that read.
type ReadFlags = &'static [(&'static str, &'static [&'static str])];
const KEY_READ_FLAGS: ReadFlags = &[("history", &["limit", "below"])];
const CONFIG_READ_FLAGS: ReadFlags = &[
    ("history", &["limit", "before"]),
    ("policy", &[]),
    ("schema", &["limit", "after"]),
    ("watch", &[]),
];

pub(crate) struct Route {
    /// The metric label.
    pub(crate) name: &'static str,
    /// The position in a table of [`RoutingTable::count`] routes.
    pub(crate) index: usize,
    pub(crate) service: Service,
    pub(crate) traffic: TrafficClass,
    pub(crate) is_public: bool,
    has_only_views: bool,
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

/// The other routes, by [`root`], and the operations of the routes for keys.
pub(crate) struct RoutingTable(BTreeMap<&'static str, Route>, Route);

impl RoutingTable {
    pub(crate) fn get() -> &'static RoutingTable {
        static TABLE: OnceLock<RoutingTable> = OnceLock::new();
        TABLE.get_or_init(|| RoutingTable::of(operations()))
    }

    fn of(operations: Vec<(ServiceEntry, Operation)>) -> RoutingTable {
        let mut roots = BTreeMap::<_, Vec<_>>::new();
        for (entry, operation) in operations {
            let same_root = roots.entry(root(operation.path)).or_default();
            same_root.push((entry, operation));
        }
        let keys = roots.remove(LISTING.name).unwrap_or_default();
        let keys = Route::of(KEY.index, LISTING.name, keys);
        let routes = roots.into_iter().zip(FIXED_ROUTES..);
        let routes = routes.map(|((root, all), index)| (root, Route::of(index, root, all)));
        RoutingTable(routes.collect(), keys)
    }

    /// Returns the contract of a request, or `None` if the request selects no write.
    pub(crate) fn contract(
        &'static self,
        route: &'static Route,
        parts: &Parts,
    ) -> Option<&'static WriteContract> {
        let (method, path) = (parts.method.as_str(), parts.uri.path());
        if !matches!(method, "PUT" | "POST" | "DELETE") {
            return None;
        }
        let serving = if route.service == Service::Key {
            // A key may contain slashes, so only the last segment of a `POST` selects the operation.
            let verb = path.rsplit('/').next();
            let endpoints = self.1.endpoints.iter();
            let mut endpoints =
                endpoints.filter(|it| method != "POST" || it.template.rsplit('/').next() == verb);
            endpoints.find_map(|it| it.serving(method))?
        } else if route.service == Service::Config {
            route
                .endpoint(without_slash(path), method)?
                .serving(method)?
        } else {
            route.select(parts).ok()?.0
        };
        Some(&serving.contract)
    }

    /// Returns the number of routes.
    pub(crate) fn count(&self) -> usize {
        FIXED_ROUTES + self.0.len()
    }

    /// The route of a request. `select` recognizes the services that share the port.
    pub(crate) fn route(
        &self,
        parts: &Parts,
        query: &Query,
        select: impl FnOnce(&Parts) -> Option<Mounted>,
    ) -> &Route {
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
            let names_key = query
                .iter()
                .any(|it| it.name == "key64" && it.raw.is_some())
                || [Method::PUT, Method::DELETE].contains(&parts.method);
            return if names_key { &KEY } else { &LISTING };
        }
        let matches = |route: &&Route| match route.is_exact {
            true => path == route.name,
            false => route.endpoint(without_slash(path), "GET").is_some(),
        };
        self.0.get(root(path)).filter(matches).unwrap_or(&OTHER)
    }
}

/// Returns a path up to the end of its first segment after `/v1/`.
fn root(path: &str) -> &str {
    let end = path.strip_prefix("/v1/").and_then(|rest| rest.find('/'));
    end.map_or(path, |end| &path[.."/v1/".len() + end])
}

fn without_slash(path: &str) -> &str {
    path.strip_suffix('/').unwrap_or(path)
}

impl Route {
    const fn fixed(index: usize, name: &'static str, service: Service) -> Route {
        Route {
            name,
            index,
            service,
            traffic: match service {
                Service::Key | Service::Listing => TrafficClass::Timed,
                _ => TrafficClass::Uncounted,
            },
            is_public: matches!(service, Service::Console | Service::Unknown),
            has_only_views: matches!(service, Service::Unknown),
            is_exact: false,
            endpoints: Vec::new(),
        }
    }

    /// Builds a route from its operations, which belong to one module.
    fn of(index: usize, root: &'static str, operations: Vec<(ServiceEntry, Operation)>) -> Route {
        let (service, _, traffic) = operations[0].0;
        let has_only_views = operations.iter().all(|(_, it)| it.serving.is_view);
        let mut paths = BTreeMap::<_, Vec<_>>::new();
        for (_, operation) in operations {
            let methods = paths.entry(operation.path).or_default();
            methods.push((operation.method.to_uppercase(), operation.serving));
        }
        let endpoints = paths.into_iter().map(|(template, methods)| DescribedPath {
            template,
            allow: match has_only_views {
                true => "GET, HEAD".to_owned(),
                false => Vec::from_iter(methods.iter().map(|(name, _)| &name[..])).join(", "),
            },
            methods,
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
            service,
            traffic,
            is_public: PUBLIC.contains(&name),
            has_only_views,
            is_exact: endpoints.len() == 1 && !WITH_TRAILING_SLASH.contains(&name),
            endpoints,
        }
    }

    /// Whether a request is treated as one for a view. Among the operator's routes, the reads are, except those of a path
    /// without a `GET` operation.
    pub(crate) fn is_view(&self, parts: &Parts) -> bool {
        self.has_only_views
            || self.service == Service::Operator
                && [Method::GET, Method::HEAD].contains(&parts.method)
                && self
                    .endpoint(parts.uri.path(), "GET")
                    .is_none_or(|it| it.serving("GET").is_some())
    }

    /// Disables the flags that are off among those that select another read. A write keeps its variant, because
    /// `DELETE …?schema=false` would otherwise delete the value.
    pub(crate) fn disable_flags(&self, method: &Method, query: &mut Query) {
        let flags = match self.service {
            Service::Key if method.is_safe() => KEY_READ_FLAGS,
            Service::Config if method.is_safe() => CONFIG_READ_FLAGS,
            _ => return,
        };
        for (flag, dependents) in flags {
            query.disable_if_off(flag, dependents);
        }
    }

    /// Whether a request selects a stream, a wait or bulk work.
    pub(crate) fn is_long(&self, parts: &Parts, query: &Query) -> bool {
        match self.service {
            Service::Key => false,
            Service::Listing => stream::is_requested(&parts.headers),
            Service::Config => query.selects("watch"),
            _ => {
                let method = parts.method.as_str();
                let endpoint = self.endpoint(without_slash(parts.uri.path()), method);
                endpoint.is_some_and(|it| it.serving(method).is_some_and(|it| it.is_long))
            }
        }
    }

    /// Returns the last segment of the template that a request matches. Unlike that of the path, it is never a name.
    pub(crate) fn verb(&self, parts: &Parts) -> Option<&'static str> {
        let endpoint = self.endpoint(without_slash(parts.uri.path()), parts.method.as_str())?;
        endpoint.template.rsplit('/').next()
    }

    /// Whether a request is a write of a recipe. Its handler validates the whole request before it writes, unlike a restore.
    pub(crate) fn is_recipe_write(&self, method: &Method) -> bool {
        matches!(self.service, Service::Recipe | Service::Config)
            && [Method::PUT, Method::POST, Method::DELETE].contains(method)
    }

    /// Returns the template that matches a path. A literal segment takes precedence over a parameter, but it hides a name
    /// only for its own methods: a member may be called `watch`.
    fn endpoint(&self, path: &str, method: &str) -> Option<&DescribedPath> {
        let mut matching = self.endpoints.iter().filter(|it| it.matches(path));
        let first = matching.next()?;
        if first.serving(method).is_some() {
            return Some(first);
        }
        let has_names = |it: &&DescribedPath| it.params(path).all(|(param, _)| is_name(param));
        matching.find(has_names).or(Some(first))
    }

    /// Returns the operation of a request and the parameters of its path.
    fn select<'a>(
        &'static self,
        parts: &'a Parts,
    ) -> Result<(&'static HandlerSpec, [Cow<'a, str>; 2]), Problem> {
        let (mut path, is_view) = (parts.uri.path(), self.is_view(parts));
        if self.service == Service::Recipe || self.name == "/v1/backup" {
            path = without_slash(path);
        }
        // `/v1/locks//` names the collection, not a lock with an empty name.
        if self.service == Service::Recipe && without_slash(path) == root(path) {
            path = root(path);
        }
        let method = match parts.method.as_str() {
            "HEAD" if is_view => "GET",
            method => method,
        };
        let endpoint = self.endpoint(path, method);
        let Some(endpoint) = endpoint.filter(|_| !(is_view && path.ends_with('/'))) else {
            let not_found = |detail| Problem::new(Code::NotFound, detail);
            return Err(match (self.service, self.name) {
                (Service::Operator, _) if !is_view => Problem::method_not_allowed("GET"),
                (_, "/v1/quotas") => not_found("there is no such route; use `/v1/quotas`"),
                (_, "/v1/restore") => not_found("there is no such route"),
                _ => Problem::no_route(path),
            });
        };
        let serving = endpoint.serving(method);
        let serving = serving.ok_or_else(|| Problem::method_not_allowed(&endpoint.allow))?;
        let mut values = [Cow::Borrowed(""), Cow::Borrowed("")];
        for (value, (param, segment)) in values.iter_mut().zip(endpoint.params(path)) {
            *value = if is_name(param) {
                call::name(segment)?.into()
            } else if is_view && let Ok(decoded) = percent_decode(segment) {
                let text = String::from_utf8(decoded.into_owned());
                text.map_err(|_| invalid("the path is not UTF-8"))?.into()
            } else {
                segment.into()
            };
        }
        Ok((serving, values))
    }

    /// Checks the path and the query of a request against its operation, and calls the operation's handler.
    pub(crate) async fn handle(&'static self, mut call: HttpCall<'_>) -> Handled {
        let (serving, [first, second]) = self.select(call.parts)?;
        let params = serving
            .query
            .as_ref()
            .map(|allowed| call.checked_query(allowed));
        let params = params.transpose()?.unwrap_or_default();
        if serving.query.iter().flatten().any(|it| *it == "timeout") {
            call.deadline = call.deadline_of(&params)?;
        }
        let params = &params;
        match &serving.handler {
            Some(handler) => handler(HttpCall { params, ..call }, [&first, &second]).await,
            None => Err(Problem::no_route(call.parts.uri.path())),
        }
    }
}

/// A path template and its operations.
struct DescribedPath {
    template: &'static str,
    /// The methods, as the value of an `Allow` header.
    allow: String,
    methods: Vec<(String, HandlerSpec)>,
}

impl DescribedPath {
    fn serving(&self, method: &str) -> Option<&HandlerSpec> {
        let found = self.methods.iter().find(|(name, _)| name == method);
        found.map(|(_, serving)| serving)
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

    /// Returns the name of each parameter with its segment of a matching path.
    fn params<'a>(&self, path: &'a str) -> impl Iterator<Item = (&'static str, &'a str)> {
        let pairs = self.template.split('/').zip(path.split('/'));
        pairs.filter_map(|(param, segment)| {
            Some((param.strip_prefix('{')?.strip_suffix('}')?, segment))
        })
    }
}

#[cfg(test)]
mod tests;
