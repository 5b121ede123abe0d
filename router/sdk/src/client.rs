//! The client: key operations, and the entry point to leases, locks, elections and watches.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caucus_http_types::kv::{Record, WasDeleted, WasPut};
use caucus_http_types::leases::LeaseGrant;
use caucus_sync::Backoff;
use caucus_tls::ClientFiles;
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderName};
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::endpoints::{ApiRequest, BadEndpoint, Endpoints, Error, Problem, none_if};
use crate::lease::requested_ttl;
use crate::{Campaign, Lease, LockRequest, SharedConsumer, Watch, clock, key_path};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The longest delay before re-entering a queue after losing the position in it.
const PLACE_PAUSE: Duration = Duration::from_millis(100);
/// The requests that may enter a queue without a wait. A refusal removes its entry, so the retry of a lost refusal gets
/// `session_expired`, and only a new request learns the result.
const IMMEDIATE_REQUESTS_MAX: u32 = 5;
/// The longest wait that a node accepts in one request.
const WAIT_MAX: Duration = Duration::from_secs(3600);
/// The size limit of a request body. A node closes the connection during a much longer body, which loses its error.
/// The value repeats `caucus_api::limits::REQUEST_BYTES_MAX`, because the SDK depends on none of the server's messages.
const REQUEST_BYTES_MAX: usize = 3 << 19;
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// A client of a cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    endpoints: Arc<Endpoints>,
    names: Arc<IdempotencyKeyGenerator>,
}

/// Generates idempotency keys, so that one cluster executes a retried request only once.
#[derive(Debug)]
struct IdempotencyKeyGenerator {
    /// The random id of this client.
    client: u64,
    next: AtomicU64,
}

impl Client {
    /// Creates a client for the given endpoints, `http://HOST:PORT`. Any node of the cluster can serve any request.
    pub fn new(endpoints: &[String]) -> Result<Client, BadEndpoint> {
        Ok(Client::of(Endpoints::new(endpoints, TIMEOUT_DEFAULT)?))
    }

    /// Like `new`, with the CA and client certificate files for TLS, as in [`Endpoints::with_tls`].
    pub fn with_tls(endpoints: &[String], files: &ClientFiles) -> Result<Client, BadEndpoint> {
        let endpoints = Endpoints::with_tls(endpoints, TIMEOUT_DEFAULT, files)?;
        Ok(Client::of(endpoints))
    }

    /// Creates a client from preconfigured endpoints, for example with a custom timeout.
    pub fn of(endpoints: Endpoints) -> Client {
        // The standard library seeds its hashers randomly.
        let client = RandomState::new().build_hasher().finish();
        Client {
            endpoints: Arc::new(endpoints),
            names: Arc::new(IdempotencyKeyGenerator {
                client,
                next: AtomicU64::new(0),
            }),
        }
    }

    /// Returns the endpoints.
    pub fn endpoints(&self) -> &Arc<Endpoints> {
        &self.endpoints
    }

    /// Returns a key's record in the API's JSON form, or `None` if the key does not exist.
    pub async fn get(&self, key: &str) -> Result<Option<Value>, Error> {
        let request = ApiRequest::new(Method::GET, key_path(key)).for_key(key);
        let Some(body) = none_if("key_not_found", self.endpoints.send(&request).await)? else {
            return Ok(None);
        };
        self.endpoints.read::<Record>(&body)?;
        self.endpoints.read(&body).map(Some)
    }

    /// Returns a key's value as the exact bytes that were written, or `None` if the key does not exist.
    pub async fn get_bytes(&self, key: &str) -> Result<Option<Bytes>, Error> {
        let mut path = key_path(key);
        path += if path.contains('?') {
            "&raw=true"
        } else {
            "?raw=true"
        };
        let request = ApiRequest::new(Method::GET, path).for_key(key);
        none_if("key_not_found", self.endpoints.send(&request).await)
    }

    /// Writes a JSON value and returns the revision of the write.
    pub async fn put(&self, key: &str, value: &Value) -> Result<u64, Error> {
        self.put_bytes(key, "application/json", value.to_string())
            .await
    }

    /// Writes raw bytes with a media type and returns the revision of the write. JSON written this way keeps its exact
    /// numbers and key order.
    pub async fn put_bytes(
        &self,
        key: &str,
        content_type: &str,
        value: impl Into<Bytes>,
    ) -> Result<u64, Error> {
        let request = ApiRequest::new(Method::PUT, key_path(key)).for_key(key);
        let request = request.body(within_limit(value.into())?);
        let request = request.header(CONTENT_TYPE, content_type).map_err(|bad| {
            Error::Refused(Problem {
                code: "bad_content_type".to_owned(),
                detail: bad.to_string(),
                retryable: false,
            })
        });
        let done: WasPut = self
            .endpoints
            .send_for(&self.with_new_key(request?))
            .await?;
        Ok(done.revision)
    }

    /// Deletes a key and returns whether it existed.
    pub async fn delete(&self, key: &str) -> Result<bool, Error> {
        let request = ApiRequest::new(Method::DELETE, key_path(key)).for_key(key);
        let done: WasDeleted = self.endpoints.send_for(&self.with_new_key(request)).await?;
        Ok(done.deleted > 0)
    }

    /// Executes a transaction in the format of `/v1/txn`. If the response has `results_forgotten`, the transaction
    /// committed and `succeeded` is valid, but its results are empty objects.
    pub async fn txn(&self, txn: &Value) -> Result<Value, Error> {
        let request = ApiRequest::new(Method::POST, "/v1/txn".to_owned());
        let body = within_limit(txn.to_string().into())?;
        self.once(request.body(body)).await
    }

    /// Grants a lease and keeps it alive. `ttl` is truncated to whole seconds, with a minimum of one.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let sent = clock::now();
        let body = LeaseGrant {
            ttl: requested_ttl(ttl.as_secs().max(1)),
            lease: None,
        };
        let request = ApiRequest::post("/v1/leases".to_owned(), &body);
        let request = self.with_new_key(request.with_replaceable_key());
        let granted = self.endpoints.send_for(&request).await?;
        Lease::begin(self.clone(), &granted, sent).await
    }

    /// Starts a request for the named lock.
    pub fn lock(&self, name: &str) -> LockRequest {
        LockRequest::new(self.clone(), name)
    }

    /// Starts a campaign in the named election.
    pub fn election(&self, name: &str) -> Campaign {
        Campaign::new(self.clone(), name)
    }

    /// Returns a member of a topic's shared consumer.
    pub fn shared_consumer(&self, topic: &str, consumer: &str, member: &str) -> SharedConsumer {
        SharedConsumer::new(self.clone(), topic, consumer, member)
    }

    /// Watches all keys with `prefix`, starting at revision `from` or else at the present.
    ///
    /// The present revision is read in the background, and this client's later writes wait for it up to the timeout.
    /// [`Watch::started`] orders the start before the writes of other clients. Outside a Tokio runtime, the watch starts
    /// at its first use.
    pub fn watch(&self, prefix: &str, from: Option<u64>) -> Watch {
        Watch::new(self.clone(), prefix, from)
    }

    /// Sends a request with a new idempotency key, so that one cluster executes it once even if it is retried.
    pub async fn once(&self, request: ApiRequest) -> Result<Value, Error> {
        self.endpoints
            .send_for_json(&self.with_new_key(request))
            .await
    }

    /// Like `once`, but returns the response as raw JSON text.
    pub async fn once_for_text(&self, request: ApiRequest) -> Result<Box<RawValue>, Error> {
        self.endpoints
            .send_for_text(&self.with_new_key(request))
            .await
    }

    /// Adds a new idempotency key if the cluster fully supports such keys. Otherwise, the request is sent only once.
    pub async fn with_key_if_supported(&self, request: ApiRequest) -> ApiRequest {
        let probe = ApiRequest::new(Method::GET, "/healthz".to_owned()).fail_fast();
        let is_supported = self.endpoints.download(&probe).await.is_ok_and(|health| {
            let support = health.headers().get("caucus-idempotency");
            support.is_some_and(|it| it == "full")
        });
        match is_supported {
            true => self.with_new_key(request),
            false => request,
        }
    }

    fn with_new_key(&self, request: ApiRequest) -> ApiRequest {
        let number = self.names.next.fetch_add(1, Ordering::Relaxed);
        let prefix = match request.has_key_fallback {
            true => "caucus-optional-",
            false => "",
        };
        let name = format!("{prefix}{:016x}-{number}", self.names.client);
        request.repeatable().own_header(IDEMPOTENCY_KEY, &name)
    }

    /// Waits up to `wait` for a lock or a leadership. A client whose connection breaks loses its position, so it
    /// re-enters at the end of the queue and keeps waiting. The same happens after each [`WAIT_MAX`].
    pub(crate) async fn turn<T: DeserializeOwned>(
        &self,
        wait: Duration,
        make_request: impl Fn(Duration) -> ApiRequest,
    ) -> Result<T, Error> {
        let started = tokio::time::Instant::now();
        let mut immediate_requests = 0;
        loop {
            let left = || wait.saturating_sub(started.elapsed());
            let may_wait = !left().is_zero();
            immediate_requests += u32::from(!may_wait);
            // A request that replaces an abandoned one gets a new idempotency key, so it shares no queue entry with an
            // attempt that a frozen node may still execute.
            let limit = left().saturating_add(self.endpoints.timeout());
            let request = || {
                let part = left().min(WAIT_MAX);
                self.with_new_key(make_request(part).wait(part).retry_for(limit))
            };
            // A request that is sent again after a broken connection still names its original wait.
            let overdue = match may_wait {
                true => limit.saturating_add(self.endpoints.timeout()),
                false => Duration::MAX,
            };
            let sent = tokio::time::timeout(overdue, self.endpoints.send_each(request));
            let outcome = sent.await.map_err(|_| Error::wait_ended(wait))?;
            let reenters = |error: &Error| match error.code() {
                Some("session_expired") => immediate_requests < IMMEDIATE_REQUESTS_MAX,
                Some("not_acquired") => wait > WAIT_MAX && !left().is_zero(),
                _ => false,
            };
            match outcome {
                Err(error) if reenters(&error) => {
                    tokio::time::sleep(Backoff::jitter(PLACE_PAUSE)).await
                }
                response => return self.endpoints.read(&response?),
            }
        }
    }
}

fn within_limit(body: Bytes) -> Result<Bytes, Error> {
    if body.len() <= REQUEST_BYTES_MAX {
        return Ok(body);
    }
    Err(Error::Refused(Problem {
        code: "body_too_large".to_owned(),
        detail: format!("a request body may have at most {REQUEST_BYTES_MAX} bytes"),
        retryable: false,
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Returns a client of a server that responds to every request with status 200 and this body.
    async fn client_of(body: &'static str) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let mut request = [0; 4096];
                assert!(socket.read(&mut request).await.unwrap() > 0);
                let head = format!(
                    "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
                    body.len()
                );
                socket.write_all((head + body).as_bytes()).await.unwrap();
                _ = socket.read_to_end(&mut Vec::new()).await;
            }
        });
        Client::new(&[endpoint]).unwrap()
    }

    #[tokio::test]
    async fn delete_reports_an_absent_key() {
        let client = client_of(r#"{"deleted": 0, "revision": 7}"#).await;
        assert!(!client.delete("a").await.unwrap());
    }

    #[tokio::test]
    async fn an_oversized_body_names_the_limit() {
        let (client, value) = (client_of("{}").await, json!("x".repeat(20 << 20)));
        for error in [
            client.put("a", &value).await.err(),
            client.txn(&value).await.err(),
        ] {
            let expected = "body_too_large: a request body may have at most 1572864 bytes";
            assert_eq!(error.unwrap().to_string(), expected);
        }
    }

    #[tokio::test]
    async fn a_suspend_longer_than_the_ttl_ends_a_lock() {
        let client = client_of(r#"{"lease": "1", "ttl": 3600, "key": "a", "token": 7}"#).await;
        let request = client.lock("a").wait(Duration::MAX);
        let lock = request.acquire().await.unwrap();
        let mut lost = std::pin::pin!(lock.lost());
        assert!(futures::poll!(&mut lost).is_pending());
        assert!(lock.lease().is_alive());
        clock::SUSPENDED.set(Duration::from_secs(3600));
        assert!(!lock.lease().is_alive());
        let limit = Duration::from_secs(60);
        tokio::time::timeout(limit, lost).await.unwrap();
        assert!(!lock.lease().is_alive());
    }

    #[tokio::test]
    async fn a_response_without_its_fields_is_an_error() {
        let (client, ttl) = (client_of("{}").await, Duration::from_secs(60));
        let errors = [
            client.get("a").await.err(),
            client.put("a", &json!(1)).await.err(),
            client.delete("a").await.err(),
            client.lease(ttl).await.err(),
            client.endpoints().keep_alive("1", ttl).await.err(),
            client.lock("a").acquire().await.err(),
            client.election("a").lead().await.err(),
        ];
        for (call, error) in errors.into_iter().enumerate() {
            let text = error.map(|error| error.to_string());
            assert!(
                text.is_some_and(|text| text.contains(" field `")),
                "call {call}"
            );
        }
    }
}
