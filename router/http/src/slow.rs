//! Records slow requests of the native API.

use std::time::Duration;

use caucus_access::{Accessor, RequestTiming};
use caucus_activity::ClientProtocol;
use caucus_activity::slow::SlowRequest;
use caucus_router::Trace;
use http::request::Parts;
use http::{Method, StatusCode};
use tokio::time::Instant;

use crate::key;
use crate::query::Query;
use crate::route::{KEY_PREFIX, Route};
use crate::services::Service;

/// A request in flight. It is checked on drop, so a request that its client has abandoned is recorded too.
pub(crate) struct SlowRequestGuard<'a> {
    pub(crate) accessor: &'a Accessor,
    pub(crate) parts: &'a Parts,
    pub(crate) query: &'a Query,
    pub(crate) route: &'static Route,
    pub(crate) started: Instant,
    pub(crate) trace: Option<&'a Trace>,
    /// The status and the latency of the response.
    pub(crate) response: Option<(StatusCode, Duration)>,
}

impl Drop for SlowRequestGuard<'_> {
    fn drop(&mut self) {
        let (status, took) = self.response.unzip();
        let took = took.unwrap_or_else(|| self.started.elapsed());
        if self.accessor.is_slow(took) {
            self.record(status, took);
        }
    }
}

impl SlowRequestGuard<'_> {
    pub(crate) fn finish(mut self, status: StatusCode, took: Duration) {
        self.response = Some((status, took));
        drop(self);
    }

    #[cold]
    fn record(&self, status: Option<StatusCode>, took: Duration) {
        let may_block = !matches!(
            self.route.service,
            Service::Key | Service::Listing | Service::Batch | Service::Txn
        );
        let timing = RequestTiming {
            took,
            may_block,
            is_cancelled: status.is_none(),
            trace: self.trace,
        };
        self.accessor
            .record_slow(ClientProtocol::Http, timing, || SlowRequest {
                operation: format!("{:.16} {}", self.parts.method.as_str(), self.route.name),
                result: status
                    .as_ref()
                    .map_or("Cancelled", StatusCode::as_str)
                    .to_owned(),
                failed: status.is_none_or(|status| status.is_server_error()),
                key: self.key().unwrap_or_default(),
                ..SlowRequest::default()
            });
    }

    /// Returns the key or the prefix in the URL.
    fn key(&self) -> Option<Vec<u8>> {
        if !matches!(self.route.service, Service::Key | Service::Listing) {
            return None;
        }
        if let Some(key) = self.parts.uri.path().strip_prefix(KEY_PREFIX) {
            // The path of a POST ends with an operation, such as `increment`.
            let key = match self.parts.method {
                Method::POST => key.rsplit_once('/')?.0,
                _ => key,
            };
            return Some(key::percent_decode(key).ok()?.into_owned());
        }
        self.query.iter().find_map(|param| {
            let value = param.raw.and(param.value)?;
            match param.name {
                "prefix" | "start" => Some(value.into()),
                "key64" => Some(key::base64(value).ok()?.into()),
                _ => None,
            }
        })
    }
}
