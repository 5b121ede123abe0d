//! Leader elections, with a guard for the leadership.

use std::time::Duration;

use hyper::Method;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

use crate::endpoints::{Ask, Error};
use crate::{Client, Lease, encoded};

const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// The maximum wait of one call.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// A builder for a campaign in an election.
#[derive(Debug, Clone)]
#[must_use = "no request is sent until `lead` is called"]
pub struct Campaign {
    client: Client,
    path: String,
    ttl: Duration,
    wait: Duration,
    value: Box<RawValue>,
}

#[derive(Serialize)]
struct CampaignBody<'a> {
    ttl: u64,
    wait: f64,
    value: &'a RawValue,
}

/// The body of a proclaim request: the leader's identity and its new value.
#[derive(Serialize)]
struct Proclamation<'a> {
    key: &'a str,
    token: u64,
    value: &'a RawValue,
}

impl Campaign {
    pub(crate) fn new(client: Client, name: &str) -> Campaign {
        Campaign {
            client,
            path: format!("/v1/elections/{}", encoded(name)),
            ttl: TTL_DEFAULT,
            wait: WAIT_MAX,
            value: RawValue::NULL.to_owned(),
        }
    }

    /// Sets the TTL of the leadership without keepalives, in whole seconds with a minimum of one.
    pub fn ttl(mut self, ttl: Duration) -> Campaign {
        self.ttl = ttl;
        self
    }

    /// Sets the maximum time to wait for the leadership, up to one hour.
    pub fn wait(mut self, wait: Duration) -> Campaign {
        self.wait = wait.min(WAIT_MAX);
        self
    }

    /// Sets the value that the leader proclaims.
    pub fn value(self, value: Value) -> Campaign {
        self.value_as_written(written(&value))
    }

    /// Sets the proclaimed value as raw JSON, preserving its exact numbers and key order.
    pub fn value_as_written(mut self, value: Box<RawValue>) -> Campaign {
        self.value = value;
        self
    }

    /// Waits until this candidate is the leader.
    pub async fn lead(self) -> Result<Leadership, Error> {
        let make_request = |left: Duration| {
            let body = CampaignBody {
                ttl: self.ttl.as_secs().max(1),
                wait: left.as_secs_f64(),
                value: &self.value,
            };
            let request = Ask::new(Method::POST, format!("{}/campaign", self.path));
            request.body(written(&body).get().to_owned())
        };
        let sent = Instant::now();
        let elected = self.client.turn(self.wait, make_request).await?;
        let token = self.client.endpoints().field(&elected, "token")?;
        let key = self.client.endpoints().field(&elected, "key")?;
        match Lease::begin(self.client.clone(), &elected, sent).await {
            Ok(lease) => Ok(Leadership {
                lease,
                client: self.client,
                path: self.path,
                elected,
                token,
                key,
            }),
            // Resign, or the election would have no active leader until the lease expires.
            Err(error) => {
                _ = resign(&self.client, &self.path, &elected).await;
                Err(error)
            }
        }
    }

    /// Returns the current leader in the API's JSON form, or `None` if there is none.
    pub async fn leader(&self) -> Result<Option<Value>, Error> {
        let request = Ask::new(Method::GET, format!("{}/leader", self.path));
        match self.client.endpoints().send_for_json(&request).await {
            Ok(leader) => Ok(Some(leader)),
            Err(error) if error.code() == Some("no_leader") => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// A guard for a leadership, which lasts until the guard is dropped or the leadership is [lost](Self::lost). After a
/// drop, the leadership ends when its lease expires.
#[derive(Debug)]
pub struct Leadership {
    client: Client,
    path: String,
    elected: Value,
    token: u64,
    key: String,
    lease: Lease,
}

impl Leadership {
    /// Returns the fencing token, which increases with each new leader.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the candidate's key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the lease that backs the leadership.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Completes when the leadership may have been lost, and another candidate may be the leader.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Updates the proclaimed value.
    pub async fn proclaim(&self, value: Value) -> Result<(), Error> {
        self.proclaim_as_written(&written(&value)).await
    }

    /// Like `proclaim`, with raw JSON that keeps its exact numbers and key order.
    pub async fn proclaim_as_written(&self, value: &RawValue) -> Result<(), Error> {
        let body = Proclamation {
            key: self.key(),
            token: self.token(),
            value,
        };
        let request = Ask::new(Method::POST, format!("{}/proclaim", self.path));
        let request = request.body(written(&body).get().to_owned());
        self.client.once(request).await?;
        Ok(())
    }

    /// Gives up the leadership.
    pub async fn resign(self) -> Result<(), Error> {
        resign(&self.client, &self.path, &self.elected).await
    }
}

async fn resign(client: &Client, path: &str, elected: &Value) -> Result<(), Error> {
    let request = Ask::new(Method::POST, format!("{path}/resign"));
    client.once(request.body(elected.to_string())).await?;
    Ok(())
}

fn written(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("the value serializes to JSON")
}
