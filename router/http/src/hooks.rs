//! The parts of a node that the HTTP server calls but does not depend on.

use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use caucus_access::{Accessor, AdmissionClass, RequestCharge};
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use hyper::body::Incoming;

use super::reply::FullResponse;
use super::traces::Traces;
use super::{Backups, MetricsText, Problem};

/// The node's callbacks.
pub struct Hooks {
    /// The other services of the client port.
    pub mounts: Box<dyn Mounts>,
    /// Renders the node's metrics.
    pub metrics_text: MetricsText,
    /// Receives the traces of finished requests.
    pub traces: Traces,
    /// Lists the scheduled backups; `None` if the cluster makes none.
    pub backups: Option<Backups>,
}

/// A service that shares the client port with the native API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mounted {
    /// The gRPC services of the etcd API.
    Grpc,
    /// The JSON gateway and the probes of the etcd API.
    Gateway,
    /// The web console.
    Console,
}

/// The handlers of the [`Mounted`] services.
///
/// The server authenticates, traces and measures their requests. `client_frontend` is the handle of the request's principal, or `None`
/// if authentication and auditing are both disabled.
pub trait Mounts: Send + Sync {
    /// The service that a request is for; `None` selects the native API. Paths below `/v1/kv/` are never offered.
    fn select(&self, parts: &Parts) -> Option<Mounted>;

    /// Classifies a gRPC call or a gateway request for the admission gate.
    fn admission_class(&self, parts: &Parts) -> AdmissionClass;

    /// Shortens the timeout of such a request by its wait at the gate.
    fn deduct_wait(&self, parts: &mut Parts, waited: Duration);

    /// Returns the response to such a request if the gate refuses it.
    fn overloaded(&self, parts: &Parts) -> Response<Body>;

    /// Determines whether the message of a gRPC call gives it priority. `parts` keeps what is read of the body.
    fn poll_priority(
        &self,
        parts: &mut Parts,
        body: &mut Incoming,
        charge: Option<&RequestCharge>,
        context: &mut Context<'_>,
    ) -> Poll<bool>;

    /// Handles a gRPC call. Its `charge` is not among the request's extensions, which would cost three allocations.
    fn grpc(
        &self,
        request: Request<Incoming>,
        client_frontend: Option<&Accessor>,
        charge: Option<RequestCharge>,
    ) -> BoxFuture<'_, Response<Body>>;

    /// Handles a gateway request. `limit` is its timeout, unless the request waits for a lock or an election.
    fn json<'a>(
        &'a self,
        request: Request<Incoming>,
        client_frontend: Option<&'a Accessor>,
        limit: Duration,
    ) -> BoxFuture<'a, Response<Body>>;

    /// Returns etcd's form of an error, for a gRPC call or a gateway request that the server has not admitted.
    fn refusal(&self, parts: &Parts, error: caucus_router::Error) -> Response<Body>;

    /// Handles a request for a file of the console.
    fn console(&self, parts: &Parts) -> Result<FullResponse, Problem>;
}
