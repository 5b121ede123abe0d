//! Leader elections, with a guard for the leadership.

use std::time::Duration;

use caucus_http_types::RESERVED_FIELD_FAULT;
use caucus_http_types::elections::{self, Candidacy, Elected};
use hyper::Method;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::endpoints::{ApiRequest, Error, Problem, none_if};
use crate::lease::requested_ttl;
use crate::ownership::{Acquisition, GuardOptions, OwnershipGuard};
use crate::{Client, Lease, encoded};

const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// A builder for a campaign in an election.
#[derive(Debug, Clone)]
#[must_use = "no request is sent until `lead` is called"]
pub struct Campaign {
    client: Client,
    path: String,
    guard: GuardOptions,
    wait: Duration,
    /// The proclaimed value, or the reason why it cannot be sent.
    value: Result<Box<RawValue>, Problem>,
}

impl Campaign {
    pub(crate) fn new(client: Client, name: &str) -> Campaign {
        Campaign {
            client,
            path: format!("/v1/elections/{}", encoded(name)),
            guard: GuardOptions::new(TTL_DEFAULT),
            wait: Duration::MAX,
            value: written(&Value::from("")),
        }
    }

    /// Sets the TTL of the leadership without keepalives, in whole seconds with a minimum of one.
    pub fn ttl(mut self, ttl: Duration) -> Campaign {
        self.guard.ttl = ttl;
        self
    }

    /// Keeps the leadership from other clients for `delay`, in whole seconds, after the TTL has passed and the guard has
    /// reported the loss. The holder can stop its work in that time.
    pub fn delay(mut self, delay: Duration) -> Campaign {
        self.guard.delay = delay;
        self
    }

    /// Detects a revocation or a forced release at once, instead of within a third of the TTL. The guard then uses a
    /// watch. If a role limits the user's watches, the guard reads its key every second instead.
    pub fn monitored(mut self) -> Campaign {
        self.guard.is_monitored = true;
        self
    }

    /// Sets the maximum time to wait for the leadership. By default, the wait has no limit.
    pub fn wait(mut self, wait: Duration) -> Campaign {
        self.wait = wait;
        self
    }

    /// Sets the value that the leader proclaims. The default is an empty string.
    pub fn value(mut self, value: Value) -> Campaign {
        self.value = written(&value);
        self
    }

    /// Sets the proclaimed value as raw JSON, preserving its exact numbers and key order.
    pub fn value_as_written(mut self, value: Box<RawValue>) -> Campaign {
        self.value = Ok(value);
        self
    }

    /// Waits until this candidate is the leader.
    pub async fn lead(self) -> Result<Leadership, Error> {
        let value = self.value.map_err(Error::Refused)?;
        let make_request = |left: Duration| {
            let body = elections::Campaign {
                ttl: Some(requested_ttl(self.guard.lease_ttl_s())),
                wait: Some(left.as_secs_f64()),
                value: Some(&value),
                lease: None,
            };
            ApiRequest::post(format!("{}/campaign", self.path), &body)
        };
        let accept = |Elected { holder, ttl }| {
            let body = Candidacy {
                key: holder.key.clone(),
                token: holder.token,
                value: None,
            };
            let release = ApiRequest::post(format!("{}/resign", self.path), &body);
            Acquisition {
                holder,
                ttl_s: ttl,
                release,
            }
        };
        let hold =
            OwnershipGuard::take(self.client, self.guard, self.wait, make_request, accept).await?;
        let path = self.path;
        Ok(Leadership { hold, path })
    }

    /// Returns the current leader in the API's JSON form, or `None` if there is none.
    pub async fn leader(&self) -> Result<Option<Value>, Error> {
        let request = ApiRequest::new(Method::GET, format!("{}/leader", self.path));
        let leader = self.client.endpoints().send_for_json(&request).await;
        none_if("no_leader", leader)
    }
}

/// A guard for a leadership, which lasts until the guard is dropped or the leadership is [lost](Self::lost). After a
/// drop, the leadership ends when its lease expires.
#[derive(Debug)]
pub struct Leadership {
    hold: OwnershipGuard,
    path: String,
}

impl Leadership {
    /// Returns the fencing token, which increases with each new leader.
    pub fn token(&self) -> u64 {
        self.hold.token
    }

    /// Returns the candidate's key.
    pub fn key(&self) -> &str {
        &self.hold.key
    }

    /// Returns the lease that backs the leadership. The lease counts as lost when the leadership is lost.
    pub fn lease(&self) -> &Lease {
        &self.hold.lease
    }

    /// Completes when the leadership may have been lost, and another candidate may be the leader.
    pub async fn lost(&self) {
        self.hold.lease.lost().await;
    }

    /// Updates the proclaimed value.
    pub async fn proclaim(&self, value: Value) -> Result<(), Error> {
        let value = written(&value).map_err(Error::Refused)?;
        self.proclaim_as_written(&value).await
    }

    /// Like `proclaim`, with raw JSON that keeps its exact numbers and key order.
    pub async fn proclaim_as_written(&self, value: &RawValue) -> Result<(), Error> {
        let body = Candidacy {
            key: self.key().to_owned(),
            token: self.token(),
            value: Some(value),
        };
        let request = ApiRequest::post(format!("{}/proclaim", self.path), &body);
        self.hold.client.once(request).await.map(drop)
    }

    /// Gives up the leadership.
    pub async fn resign(self) -> Result<(), Error> {
        self.hold.release().await
    }
}

fn written(value: &Value) -> Result<Box<RawValue>, Problem> {
    to_raw_value(value).map_err(|_| Problem {
        code: "malformed_json".to_owned(),
        detail: RESERVED_FIELD_FAULT.to_owned(),
        retryable: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_value_is_an_empty_string() {
        let client = Client::new(&["http://127.0.0.1:1".to_owned()]).unwrap();
        assert_eq!(client.election("a").value.unwrap().get(), "\"\"");
    }

    #[tokio::test]
    async fn a_value_with_the_reserved_field_is_refused() {
        let client = Client::new(&["http://127.0.0.1:1".to_owned()]).unwrap();
        let value = serde_json::json!({"$serde_json::private::RawValue": 1});
        let error = client.election("a").value(value).lead().await.unwrap_err();
        assert_eq!(error.code(), Some("malformed_json"));
    }
}
