//! Backup and restore through a cluster's HTTP API.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use caucus_backup::{BackupSource, Contents, RestoreTarget, SourceError, SourceRequest};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http_body_util::BodyDataStream;
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::endpoints::{Ask, Endpoints, Error};
use crate::kv::encoded;

/// The idle timeout of a backup stream, after which the node counts as failed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of leases in one keepalive request.
const LEASES: usize = 10_000;
/// The maximum number of attempts of a write. Retries cover the loss of a leader.
const ATTEMPTS: u32 = 30;

/// A remote cluster that acts as the source of a backup or the target of a restore.
pub struct Remote {
    endpoints: Endpoints,
    /// The prefix of the idempotency keys, which prevent duplicate lease grants.
    name: String,
}

impl Remote {
    /// Wraps the endpoints of a cluster.
    pub fn new(endpoints: Endpoints) -> Remote {
        let name = format!("restore-{:x}", fastrand::u64(..));
        Remote { endpoints, name }
    }

    pub(super) fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    async fn open(&self, wanted: SourceRequest) -> Result<Contents, Error> {
        let mut path = "/v1/backup?".to_owned();
        for (name, revision) in [("revision", wanted.revision), ("after", wanted.after)] {
            if let Some(revision) = revision {
                path += &format!("{name}={revision}&");
            }
        }
        if !wanted.from.is_empty() {
            path += &format!("from64={}", encoded(&BASE64_STANDARD.encode(&wanted.from)));
        }
        let request = Ask::new(Method::GET, path);
        let mut left = self.endpoints.len();
        let response = loop {
            left -= 1;
            let index = self.endpoints.in_use();
            match self.endpoints.open(&request).await {
                Err(Error::NoAnswer { .. }) if left > 0 => self.endpoints.leave(index),
                response => break response?,
            }
        };
        let (head, body) = response.into_parts();
        let text = |name| text(&head.headers, name).unwrap_or_default();
        let entries = futures::stream::unfold(BodyDataStream::new(body), |mut body| async {
            match timeout(IDLE_TIMEOUT, body.next()).await {
                Ok(None) => None,
                Ok(Some(Ok(some))) => Some((Ok(some), body)),
                Ok(Some(Err(error))) => Some((Err(error.to_string()), body)),
                Err(_) => Some((
                    Err("timed out waiting for data from the node".to_owned()),
                    body,
                )),
            }
        });
        Ok(Contents {
            cluster: text("caucus-cluster").to_owned(),
            revision: text("caucus-revision").parse().unwrap_or(0),
            entries: Box::pin(entries),
        })
    }

    /// Sends a request, and retries after retryable errors up to the attempt limit.
    async fn send_with_retry(&self, request: &Ask) -> Result<Value, Error> {
        let mut attempt = 1;
        loop {
            match self.endpoints.send_for_json(request).await {
                Err(error) if error.is_retryable() && attempt < ATTEMPTS => {
                    attempt += 1;
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
                response => return response,
            }
        }
    }

    async fn lease(&self, id: u64, ttl_s: u64) -> Result<u64, Error> {
        let request = Ask::new(Method::POST, "/v1/leases".to_owned());
        let name = format!("{}-{id:x}", self.name);
        let request = request.header(HeaderName::from_static("idempotency-key"), &name);
        let own = request.map_err(|error| Error::NoAnswer {
            endpoint: String::new(),
            reason: error.to_string(),
            unsent: true,
        })?;
        let own = own.body(json!({ "ttl": ttl_s, "lease": format!("{id:x}") }).to_string());
        let granted = match self.send_with_retry(&own.repeatable()).await {
            // The lease's client is still alive and uses it for other keys.
            Err(error) if error.code() == Some("lease_exists") => {
                let new = json!({ "ttl": ttl_s }).to_string();
                let new = Ask::new(Method::POST, "/v1/leases".to_owned()).body(new);
                self.endpoints.send_for_json(&new).await?
            }
            granted => granted?,
        };
        let got = granted["lease"].as_str();
        Ok(got
            .and_then(|got| u64::from_str_radix(got, 16).ok())
            .unwrap_or(id))
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

impl BackupSource for Remote {
    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
        let opened = self.open(request);
        let refused = |error: Error| match error.code() {
            Some("compacted") => SourceError::Compacted,
            _ => SourceError::Other(error.to_string()),
        };
        async move { opened.await.map_err(refused) }.boxed()
    }
}

impl RestoreTarget for Remote {
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let request = Ask::new(Method::POST, "/v1/restore".to_owned());
            let request = request.header(CONTENT_TYPE, caucus_api::backup::MEDIA_TYPE);
            let request = request.map_err(|error| error.to_string())?.body(entries);
            let done = self.send_with_retry(&request.repeatable()).await;
            done.map(drop).map_err(|error| error.to_string())
        }
        .boxed()
    }

    fn grant(&self, id: u64, ttl_s: u64) -> BoxFuture<'_, Result<u64, String>> {
        let granted = self.lease(id, ttl_s);
        async move { granted.await.map_err(|error| error.to_string()) }.boxed()
    }

    fn keep_alive(&self, leases: Vec<u64>) -> BoxFuture<'_, Result<(), String>> {
        async move {
            for some in leases.chunks(LEASES) {
                let some: Vec<String> = some.iter().map(|lease| format!("{lease:x}")).collect();
                let request = Ask::new(Method::POST, "/v1/leases/keepalive".to_owned());
                let request = request.body(json!({ "leases": some }).to_string());
                let done = self.send_with_retry(&request.repeatable()).await;
                done.map_err(|error| error.to_string())?;
            }
            Ok(())
        }
        .boxed()
    }
}
