//! The JSON-over-HTTP gateway, compatible with etcd's.
//!
//! ```text
//!  POST /v3/kv/range ─▶ body, read up to a limit ─▶ message ─▶ the trait's method ─▶ message ─▶ JSON
//!  POST /v3/watch ─▶ body, as it arrives ─▶ messages ─▶ the trait's method ─▶ messages ─▶ lines of JSON
//! ```
//!
//! The gateway calls the service implementation directly, as tonic's server does, without a second hop through gRPC.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use bytes::Bytes;
use http::{Method, StatusCode};
use tonic::Status;

use crate::check::{MAX_REQUEST_BYTES, MESSAGE_OVERHEAD_BYTES};
use crate::etcdserverpb::auth_server::Auth;
use crate::etcdserverpb::cluster_server::Cluster;
use crate::etcdserverpb::kv_server::Kv;
use crate::etcdserverpb::lease_server::Lease;
use crate::etcdserverpb::maintenance_server::Maintenance;
use crate::etcdserverpb::watch_server::Watch;
use crate::v3electionpb::election_server::Election;
use crate::v3lockpb::lock_server::Lock;
use call::{bidirectional, streamed, unary};
pub use response::failure;
use response::line;

mod call;
mod messages;
mod response;

/// The maximum size of a protobuf-encoded message, whether it arrives as JSON or over gRPC.
pub const MAX_MESSAGE_BYTES: usize = MAX_REQUEST_BYTES + MESSAGE_OVERHEAD_BYTES;

/// The maximum body size. Base64 expands three bytes to four, and field names add overhead.
pub const MAX_BODY_BYTES: usize = MAX_MESSAGE_BYTES / 3 * 4 + MESSAGE_OVERHEAD_BYTES;

/// Returns the per-caller service implementation from the request's extensions, or else the shared one.
fn of<T: Send + Sync + 'static>(request: &Request, server: &Arc<T>) -> Arc<T> {
    let own = request.extensions().get::<Arc<T>>();
    Arc::clone(own.unwrap_or(server))
}

macro_rules! method {
    ($server:expr, $shape:ident, $service:ident :: $method:ident) => {{
        let server = Arc::clone(&$server);
        let method: MethodRouter = on(MethodFilter::POST, move |request: Request| {
            let server = of(&request, &server);
            $shape(request, move |message| async move {
                $service::$method(server.as_ref(), message).await
            })
        });
        method.fallback(wrong_method)
    }};
}

/// Adds routes for unary calls: `post!(router, implementation, path => Trait::method, …)`.
macro_rules! post {
    ($router:expr, $server:expr, $($path:literal => $service:ident :: $method:ident,)+) => {{
        let router = $router;
        $(let router = router.route($path, method!($server, unary, $service::$method));)+
        router
    }};
}

/// Returns the route of the Watch service, which streams JSON lines in both directions.
///
/// etcd's HTTP server responds only after the request body has ended; this gateway responds while the body is open. The
/// end of the body ends the request stream, like a gRPC half-close. The implementation must then keep the watches
/// running until the client disconnects. An oversized request reaches the implementation as an error, as over gRPC, and
/// the implementation must end the stream with that error.
pub fn watch<T: Watch>(server: Arc<T>) -> Router {
    let watch = method!(server, bidirectional, Watch::watch);
    Router::new().route("/v3/watch", watch)
}

/// Returns the routes of the Lease service, some of which have a legacy alias.
///
/// `keepalive` accepts a stream of requests, and ends once that stream has ended and every request has a response.
pub fn lease<T: Lease>(server: Arc<T>) -> Router {
    let router = post!(Router::new(), server,
        "/v3/lease/grant" => Lease::lease_grant,
        "/v3/lease/revoke" => Lease::lease_revoke,
        "/v3/kv/lease/revoke" => Lease::lease_revoke,
        "/v3/lease/timetolive" => Lease::lease_time_to_live,
        "/v3/kv/lease/timetolive" => Lease::lease_time_to_live,
        "/v3/lease/leases" => Lease::lease_leases,
        "/v3/kv/lease/leases" => Lease::lease_leases,
    );
    let keepalive = method!(server, bidirectional, Lease::lease_keep_alive);
    router.route("/v3/lease/keepalive", keepalive)
}

/// Returns the routes of the Election service.
pub fn election<T: Election>(server: Arc<T>) -> Router {
    let router = post!(Router::new(), server,
        "/v3/election/campaign" => Election::campaign,
        "/v3/election/proclaim" => Election::proclaim,
        "/v3/election/leader" => Election::leader,
        "/v3/election/resign" => Election::resign,
    );
    let observe = method!(server, streamed, Election::observe);
    router.route("/v3/election/observe", observe)
}

/// Returns all routes of the gateway. Any other path below `/v3/` returns 404. `hashkv` and `downgrade` were added in
/// etcd 3.5.
pub fn router<T>(server: Arc<T>) -> Router
where
    T: Kv + Watch + Lease + Cluster + Maintenance + Auth + Lock + Election,
{
    let router = post!(Router::new(), server,
        "/v3/kv/range" => Kv::range,
        "/v3/kv/put" => Kv::put,
        "/v3/kv/deleterange" => Kv::delete_range,
        "/v3/kv/txn" => Kv::txn,
        "/v3/kv/compaction" => Kv::compact,
        "/v3/cluster/member/add" => Cluster::member_add,
        "/v3/cluster/member/remove" => Cluster::member_remove,
        "/v3/cluster/member/update" => Cluster::member_update,
        "/v3/cluster/member/list" => Cluster::member_list,
        "/v3/cluster/member/promote" => Cluster::member_promote,
        "/v3/maintenance/alarm" => Maintenance::alarm,
        "/v3/maintenance/status" => Maintenance::status,
        "/v3/maintenance/defragment" => Maintenance::defragment,
        "/v3/maintenance/hash" => Maintenance::hash,
        "/v3/maintenance/hashkv" => Maintenance::hash_kv,
        "/v3/maintenance/transfer-leadership" => Maintenance::move_leader,
        "/v3/maintenance/downgrade" => Maintenance::downgrade,
        "/v3/lock/lock" => Lock::lock,
        "/v3/lock/unlock" => Lock::unlock,
        "/v3/auth/enable" => Auth::auth_enable,
        "/v3/auth/disable" => Auth::auth_disable,
        "/v3/auth/status" => Auth::auth_status,
        "/v3/auth/authenticate" => Auth::authenticate,
        "/v3/auth/user/add" => Auth::user_add,
        "/v3/auth/user/get" => Auth::user_get,
        "/v3/auth/user/list" => Auth::user_list,
        "/v3/auth/user/delete" => Auth::user_delete,
        "/v3/auth/user/changepw" => Auth::user_change_password,
        "/v3/auth/user/grant" => Auth::user_grant_role,
        "/v3/auth/user/revoke" => Auth::user_revoke_role,
        "/v3/auth/role/add" => Auth::role_add,
        "/v3/auth/role/get" => Auth::role_get,
        "/v3/auth/role/list" => Auth::role_list,
        "/v3/auth/role/delete" => Auth::role_delete,
        "/v3/auth/role/grant" => Auth::role_grant_permission,
        "/v3/auth/role/revoke" => Auth::role_revoke_permission,
    );
    let snapshot = method!(server, streamed, Maintenance::snapshot);
    router
        .route("/v3/maintenance/snapshot", snapshot)
        .merge(watch(Arc::clone(&server)))
        .merge(lease(Arc::clone(&server)))
        .merge(election(server))
        .fallback(not_found)
}

/// Returns the response of etcd's gateway to an unknown path.
async fn not_found() -> Response {
    failure(&Status::not_found("Not Found"))
}

/// Returns the error line that terminates a stream.
pub fn last_line(status: Status) -> Bytes {
    line::<()>(Err(status))
}

/// Since 3.5, etcd's gateway returns 501 for an unsupported method. `OPTIONS` never reaches etcd's gateway; here it is
/// 405, because a browser's preflight request from an origin that is not allowed is not a server error.
async fn wrong_method(method: Method) -> Response {
    let mut response = failure(&Status::unimplemented("Method Not Allowed"));
    if method == Method::OPTIONS {
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    }
    response
}
