//! The HTTP API of configuration, at `/v1/config/{path}`. Operations are selected by the method and by a query
//! parameter rather than a path suffix, so that no path is reserved.
//!
//! ```text
//!  GET    path                        the current value and version; ?version=N reads an older one; ?raw
//!  PUT    path                        publishes a new version (?author, ?comment, ?if_version; the version is the ETag)
//!  DELETE path                        publishes a deletion, with the same parameters
//!  GET    path?history                versions, newest first (?limit, ?before)
//!  GET    path?diff=2..5              the diff between two versions
//!  POST   path?rollback=2             republishes an old version as a new one
//!  GET    prefix/                     all values under the prefix (?limit, ?after, ?revision)
//!  GET    prefix/?search=text         the paths that contain a text, with the same parameters
//!  GET    prefix/?watch, path?watch   streams the current state, then each publication
//!  GET    namespace?policy, PUT       the retention policy
//!  GET    path?schema, PUT, DELETE    the JSON Schema (?force); prefix/?schema lists schemas
//!  PUT    path?validate               validates a value without publishing it
//!  POST   /v1/config                  {"author", "comment", "set": […], "delete": […]}: publishes atomically
//!  GET    /v1/config?effective=a,b,c  merges layers; later ones take precedence (?watch)
//!  GET    /v1/config                  the namespaces
//! ```
//!
//! Every read but those of schemas accepts `consistency=serializable`.

mod change;
mod described;
mod effective;
mod schema;
mod show;
mod values;
mod watch;

use caucus_http_types::names::ConfigNamespaces;
use caucus_recipes::config::Path;
use http::{Method, Response};

use crate::call::HttpCall;
use crate::key::percent_decode;
use crate::problem::{Problem, invalid};
use crate::recipes::listing;
use crate::reply;

pub(crate) use self::described::operations;

pub(crate) async fn handle(call: HttpCall<'_>) -> Result<Response<reply::Body>, Problem> {
    let rest = call.parts.uri.path().strip_prefix("/v1/config/");
    let decoded = percent_decode(rest.unwrap_or_default())?;
    let text = std::str::from_utf8(&decoded).map_err(|_| bad_path())?;
    if text.is_empty() {
        let response = match *call.method() {
            Method::POST => change::publish(call).await,
            Method::GET if call.query.selects("effective") && call.query.selects("watch") => {
                return effective::watch(call).await.map(reply::streamed);
            }
            Method::GET | Method::HEAD if call.query.selects("effective") => {
                effective::read(call).await
            }
            Method::GET | Method::HEAD => listing::page::<ConfigNamespaces>(call, "config")
                .await
                .map(Into::into),
            _ => Err(Problem::method_not_allowed("GET, HEAD, POST")),
        };
        return response.map(reply::whole);
    }
    let path = Path::parse(text).ok_or_else(bad_path)?;
    if call.query.selects("policy") {
        return show::policy(call, &path).await.map(reply::whole);
    }
    if call.query.selects("schema") {
        return schema::handle(call, &path).await.map(reply::whole);
    }
    let response = match (call.method().as_str(), path.is_value()) {
        ("GET", _) if call.query.selects("watch") => {
            return watch::begin(call, path).await.map(reply::streamed);
        }
        ("GET" | "HEAD", false) if call.query.selects("search") => show::search(call, &path).await,
        ("GET" | "HEAD", false) => show::list(call, &path).await,
        ("GET" | "HEAD", true) if call.query.selects("history") => show::history(call, &path).await,
        ("GET" | "HEAD", true) if call.query.selects("diff") => show::diff(call, &path).await,
        ("GET" | "HEAD", true) => show::one(call, &path).await,
        ("PUT", true) if call.query.selects("validate") => schema::validate(call, &path).await,
        ("PUT", true) => change::set(call, path).await,
        ("DELETE", true) => change::delete(call, path).await,
        ("POST", true) => change::rollback(call, path).await,
        (_, true) => Err(Problem::method_not_allowed("GET, HEAD, PUT, DELETE, POST")),
        (_, false) => Err(Problem::method_not_allowed("GET, HEAD").with_detail(
            "this path is a namespace or a prefix, which supports only GET and HEAD; the path of a value has the \
             form `namespace/name`",
        )),
    };
    response.map(reply::whole)
}

/// Parses the path of a value in a request body.
fn path(text: &str) -> Result<Path, Problem> {
    let path = Path::parse(text).filter(Path::is_value);
    path.ok_or_else(bad_path)
}

fn bad_path() -> Problem {
    invalid(
        "a path must have the form `namespace/segment/…`: up to 1024 bytes of UTF-8, without empty \
         segments or control characters",
    )
}
