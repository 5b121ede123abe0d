//! Single requests about one instance.

use std::time::Duration;

use caucus_http_types::services::{
    Instance, InstanceMaintenance, ServiceHeartbeat, ServiceMaintenance, ServiceRegister,
    ServiceStatus,
};
use hyper::Method;
use hyper::header::IF_NONE_MATCH;
use serde::Serialize;

use super::refusal;
use crate::endpoints::none_if;
use crate::{ApiRequest, Client, Error};

/// The error code for an ID that no registration holds.
pub(super) const ABSENT: &str = "instance_not_found";
/// The error code for an ID that another registration holds.
pub(super) const TAKEN: &str = "condition_failed";

/// A client for single requests about one instance. It does nothing in the background.
#[derive(Debug, Clone)]
pub struct InstanceClient {
    client: Client,
    path: String,
    registered: Option<u64>,
    /// The TTL by which a heartbeat is hedged, if it is not retried.
    hedge_ttl: Option<Duration>,
}

impl InstanceClient {
    pub(super) fn new(client: Client, path: String) -> InstanceClient {
        InstanceClient {
            client,
            path,
            registered: None,
            hedge_ttl: None,
        }
    }

    /// Restricts heartbeats, maintenance and deregistration to the registration with this revision. They then fail with
    /// `condition_failed` if another registration holds the ID.
    #[must_use]
    pub fn registered(mut self, revision: Option<u64>) -> InstanceClient {
        self.registered = revision;
        self
    }

    /// Makes a heartbeat one hedged round over the endpoints, so that a frozen node cannot use up the TTL.
    pub(super) fn hedged(mut self, ttl: Option<Duration>) -> InstanceClient {
        self.hedge_ttl = ttl;
        self
    }

    /// Returns the instance, or `None` if its ID is absent. The read is linearizable.
    pub async fn get(&self) -> Result<Option<Instance>, Error> {
        let request = ApiRequest::new(Method::GET, self.path.clone());
        none_if(ABSENT, self.client.endpoints().send_for(&request).await)
    }

    /// Registers or replaces the instance, and returns the revision of the registration.
    pub async fn register(&self, instance: &ServiceRegister) -> Result<u64, Error> {
        self.record_registration(self.registration(instance)).await
    }

    /// Like [`register`](Self::register), but fails with `condition_failed` if the ID exists.
    pub async fn register_if_absent(&self, instance: &ServiceRegister) -> Result<u64, Error> {
        let request = self.registration(instance).own_header(IF_NONE_MATCH, "*");
        self.record_registration(request).await
    }

    /// Like `register_if_absent`, without an idempotency key, so a retry can fail because of its own first attempt. After
    /// an outage, all instances may register at once, and their recorded responses would only add load.
    pub(super) async fn register_again(&self, instance: &ServiceRegister) -> Result<u64, Error> {
        let request = self.registration(instance).own_header(IF_NONE_MATCH, "*");
        let endpoints = self.client.endpoints();
        endpoints.send_for(&request.repeatable()).await
    }

    fn registration(&self, instance: &ServiceRegister) -> ApiRequest {
        put(self.path.clone(), instance).for_revision()
    }

    async fn record_registration(&self, request: ApiRequest) -> Result<u64, Error> {
        let request = request.with_replaceable_key();
        let revision = self.client.once_for_text(request).await?;
        self.client.endpoints().read(revision.get().as_bytes())
    }

    /// Sends a heartbeat with a status, and a note that explains it.
    pub async fn heartbeat(&self, status: ServiceStatus, note: &str) -> Result<(), Error> {
        self.send_heartbeat(status, note).await.map(drop)
    }

    /// Sends a heartbeat, and returns the maintenance that the response reports. Only a request with `registered` has one.
    pub(super) async fn send_heartbeat(
        &self,
        status: ServiceStatus,
        note: &str,
    ) -> Result<Option<InstanceMaintenance>, Error> {
        let body = ServiceHeartbeat {
            status: Some(status),
            note: note.to_owned(),
        };
        let endpoints = self.client.endpoints();
        let request = ApiRequest::post(self.write_url("/heartbeat"), &body).repeatable();
        let response = match self.hedge_ttl {
            Some(ttl) => endpoints.hedge(&request, ttl, |_| Ok(())).await?,
            None => endpoints.send(&request).await?,
        };
        match response.is_empty() {
            true => Ok(None),
            false => endpoints.read(&response).map(Some),
        }
    }

    /// Starts maintenance with a reason, or ends it with `None`. The instance is critical during maintenance.
    pub async fn set_maintenance(&self, reason: Option<&str>) -> Result<(), Error> {
        let body = reason.map(|reason| ServiceMaintenance {
            reason: reason.to_owned(),
        });
        let url = self.write_url("/maintenance");
        let request = match body {
            Some(body) => put(url, &body),
            None => ApiRequest::new(Method::DELETE, url),
        };
        self.record(request).await
    }

    /// Deregisters the instance. An absent ID fails with `instance_not_found`.
    pub async fn deregister(&self) -> Result<(), Error> {
        let request = ApiRequest::new(Method::DELETE, self.write_url(""));
        match self.record(request).await {
            Err(error) if error.may_be_own_effect(ABSENT) => Ok(()),
            outcome => outcome,
        }
    }

    async fn record(&self, request: ApiRequest) -> Result<(), Error> {
        let request = request.with_replaceable_key();
        self.client.once_for_text(request).await.map(drop)
    }

    /// Returns the URL of a write, with the condition of `registered`.
    fn write_url(&self, suffix: &str) -> String {
        let path = &self.path;
        match self.registered {
            Some(revision) => format!("{path}{suffix}?registered={revision}"),
            None => format!("{path}{suffix}"),
        }
    }
}

pub(super) fn taken() -> Error {
    refusal(TAKEN, "another registration holds the instance ID")
}

fn put(path: String, json: &impl Serialize) -> ApiRequest {
    let body = serde_json::to_vec(json).expect("the body serializes to JSON");
    ApiRequest::new(Method::PUT, path).body(body)
}
