//! Dispatch by protocol on the client port.

use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use caucus_access::{Accessor, AdmissionClass, RequestCharge};
use caucus_etcd_server::{Mount, admission_class, deduct_wait, is_gateway, is_grpc, poll_priority};
use caucus_http::reply::FullResponse;
use caucus_http::{Mounted, Mounts, Problem, RouterError};
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use hyper::body::Incoming;

/// Mounts the etcd API and the console on the HTTP server.
pub(crate) struct Dispatch {
    pub(crate) etcd: Mount,
}

impl Mounts for Dispatch {
    fn select(&self, parts: &Parts) -> Option<Mounted> {
        if is_grpc(parts) {
            Some(Mounted::Grpc)
        } else if is_gateway(&parts.uri) {
            Some(Mounted::Gateway)
        } else {
            caucus_console::is_requested(parts).then_some(Mounted::Console)
        }
    }

    fn admission_class(&self, parts: &Parts) -> AdmissionClass {
        admission_class(parts)
    }

    fn deduct_wait(&self, parts: &mut Parts, waited: Duration) {
        deduct_wait(parts, waited);
    }

    fn overloaded(&self, parts: &Parts) -> Response<Body> {
        self.etcd.overloaded(parts)
    }

    fn poll_priority(
        &self,
        parts: &mut Parts,
        body: &mut Incoming,
        charge: Option<&RequestCharge>,
        context: &mut Context<'_>,
    ) -> Poll<bool> {
        poll_priority(parts, body, charge, context)
    }

    fn grpc(
        &self,
        request: Request<Incoming>,
        client_frontend: Option<&Accessor>,
        charge: Option<RequestCharge>,
    ) -> BoxFuture<'_, Response<Body>> {
        self.etcd.grpc(request, client_frontend, charge)
    }

    fn json<'a>(
        &'a self,
        request: Request<Incoming>,
        client_frontend: Option<&'a Accessor>,
        limit: Duration,
    ) -> BoxFuture<'a, Response<Body>> {
        self.etcd.json(request, client_frontend, limit)
    }

    fn refusal(&self, parts: &Parts, error: RouterError) -> Response<Body> {
        Mount::refusal(parts, error)
    }

    fn console(&self, parts: &Parts) -> Result<FullResponse, Problem> {
        caucus_console::respond(parts)
    }
}
