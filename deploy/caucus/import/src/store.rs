//! A client for a store with etcd's API, in plaintext or over TLS, with failover between its addresses.

use std::error::Error as _;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::znode::COMPLETE_HEADER;
use caucus_cli::endpoints::{Cluster, listed};
use caucus_cli::fatal::Fatal;
use caucus_etcd_wire::etcdserverpb::auth_client::AuthClient;
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use caucus_etcd_wire::etcdserverpb::{
    AuthRoleListRequest, AuthUserListRequest, AuthenticateRequest, PutRequest, RangeRequest,
    RangeResponse, SnapshotRequest,
};
use caucus_etcd_wire::mvccpb::KeyValue;
use caucus_sync::Backoff;
use caucus_tls::{ClientFiles, Connector, Stream, root_cause};
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::time::Instant;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// The maximum response size, which matches that of etcd's own client.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// The maximum wait for the list of users, or for the next chunk of a snapshot.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The silence after which a connection with an open request is pinged. By default, etcd rejects pings within 5 s.
const PING_AFTER: Duration = Duration::from_secs(10);
/// The maximum wait for a new connection, or for the response to a ping.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A client of one store.
pub(super) struct EtcdStore {
    urls: Vec<String>,
    channels: Vec<Channel>,
    /// The `authorization` header: a password for Caucus, or a token.
    authorization: Mutex<Option<AsciiMetadataValue>>,
    /// The credentials that renew the token.
    credentials: Option<AuthenticateRequest>,
    /// The index of the channel in use.
    at: AtomicUsize,
}

impl EtcdStore {
    /// Creates a client that connects lazily. `files` require TLS.
    pub(super) fn new(urls: &[String], files: ClientFiles) -> Result<EtcdStore, Fatal> {
        let urls = listed(urls);
        if urls.is_empty() {
            return Err(Fatal::setup(
                "no address is specified; expected http://HOST:PORT",
            ));
        }
        if urls.iter().any(|url| url.contains('@')) {
            return Err(Fatal::setup(
                "--from: credentials in a URL are not supported; use --from-user, a client certificate or --snapshot",
            ));
        }
        let has_tls_options = files != ClientFiles::default();
        let urls = urls
            .iter()
            .map(|url| caucus_sdk::with_scheme(url, has_tls_options));
        let urls = urls.collect::<Result<Vec<_>, _>>();
        let urls = urls.map_err(|why| Fatal::setup(format!("--from: {why}")))?;
        // Load the TLS files only if needed, because the machine may have no trust store.
        let tls = match urls.iter().any(|url| url.starts_with("https://")) {
            true => {
                let opened = Connector::open(files, vec![b"h2".to_vec()]);
                Some(Arc::new(opened.map_err(Fatal::setup)?))
            }
            false => None,
        };
        let channel = |url: &String| {
            let endpoint = Endpoint::from_shared(url.clone());
            let endpoint = endpoint.map_err(|error| Fatal::setup(format!("{url}: {error}")))?;
            let tls = tls.clone().filter(|_| url.starts_with("https://"));
            let timer = DialTimer::default();
            let dialer =
                tower::service_fn(move |uri: Uri| timer.clone().run(dial(tls.clone(), uri)));
            Ok(endpoint
                .http2_keep_alive_interval(PING_AFTER)
                .keep_alive_timeout(CONNECTION_TIMEOUT)
                .connect_with_connector_lazy(dialer))
        };
        Ok(EtcdStore {
            channels: urls.iter().map(channel).collect::<Result<_, Fatal>>()?,
            urls,
            authorization: Mutex::default(),
            credentials: None,
            at: AtomicUsize::new(0),
        })
    }

    /// Creates a client for the target cluster, with the user's credentials.
    pub(super) fn target(cluster: &Cluster) -> Result<EtcdStore, Fatal> {
        let endpoints = cluster.connect()?;
        let urls = (0..endpoints.len()).map(|index| endpoints.base(index).to_owned());
        let urls = Vec::from_iter(urls);
        let header = cluster.credentials(&endpoints)?;
        let header = header.map(|(user, password)| caucus_sdk::authorization(&user, &password));
        Ok(EtcdStore {
            authorization: Mutex::new(header.and_then(|header| header.as_bytes().try_into().ok())),
            ..EtcdStore::new(&urls, cluster.tls.files())?
        })
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        // A Caucus cluster then refuses a range instead of omitting its protected znodes. etcd ignores the header.
        let complete = AsciiMetadataValue::from_static("true");
        request.metadata_mut().insert(COMPLETE_HEADER, complete);
        if let Some(header) = self.authorization().clone() {
            request.metadata_mut().insert("authorization", header);
        }
        request
    }

    fn channel(&self, at: usize) -> Channel {
        self.channels[at % self.channels.len()].clone()
    }

    fn authorization(&self) -> MutexGuard<'_, Option<AsciiMetadataValue>> {
        self.authorization
            .lock()
            .expect("the mutex is not poisoned")
    }

    /// Repeats a request after retryable errors, until it has tried each address and the retry period has ended.
    async fn with_failover<T>(
        &self,
        retry_period: Duration,
        send: &impl AsyncFn(Channel) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let (begun, mut attempts) = (Instant::now(), 0);
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let at = self.at.load(Ordering::Relaxed);
            let status = match Box::pin(send(self.channel(at))).await {
                Err(status) if is_retryable(&status) => status,
                done => return done,
            };
            self.leave(at);
            attempts += 1;
            if attempts >= self.channels.len() && begun.elapsed() >= retry_period {
                return Err(status);
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Sends a request with failover, and renews an outdated token once.
    async fn call<T>(
        &self,
        retry_period: Duration,
        send: impl AsyncFn(Channel) -> Result<T, Status>,
    ) -> Result<T, Status> {
        match (
            self.with_failover(retry_period, &send).await,
            &self.credentials,
        ) {
            (Err(status), Some(credentials)) if is_token_outdated(&status) => {
                self.authenticate(credentials).await?;
                self.with_failover(retry_period, &send).await
            }
            (done, _) => done,
        }
    }

    async fn authenticate(&self, credentials: &AuthenticateRequest) -> Result<(), Status> {
        let send = async |channel: Channel| {
            let mut client = AuthClient::new(channel);
            client.authenticate(credentials.clone()).await
        };
        let response = self.with_failover(Duration::ZERO, &send).await?;
        self.set_token(&response.into_inner().token)
            .map_err(|fatal| Status::internal(fatal.message))
    }

    /// Authenticates with etcd's `Authenticate` call, and uses the token for all further requests.
    pub(super) async fn sign_in(&mut self, name: &str, password: &str) -> Result<(), Fatal> {
        let credentials = AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let done = self.authenticate(&credentials).await;
        self.credentials = Some(credentials);
        done.map_err(|status| self.failure(&status))
    }

    /// Uses a token for all further requests.
    pub(super) fn set_token(&self, token: &str) -> Result<(), Fatal> {
        let token: AsciiMetadataValue = token.try_into().map_err(Fatal::failed)?;
        *self.authorization() = Some(token);
        Ok(())
    }

    /// The number of users and roles.
    pub(super) async fn count_accounts(&self) -> Result<usize, Status> {
        let count = self.call(Duration::ZERO, async |channel: Channel| {
            let mut client = AuthClient::new(channel);
            let users = client
                .user_list(self.request(AuthUserListRequest {}))
                .await?;
            let roles = client
                .role_list(self.request(AuthRoleListRequest {}))
                .await?;
            Ok::<_, Status>(users.into_inner().users.len() + roles.into_inner().roles.len())
        });
        let count = tokio::time::timeout(IDLE_TIMEOUT, count).await;
        count.unwrap_or_else(|_| Err(Status::deadline_exceeded("listing the users timed out")))
    }

    /// Downloads a snapshot into an empty file, and rewinds the file.
    pub(super) async fn save_snapshot(&self, file: &mut File) -> Result<(), String> {
        let failed = |status: Status| self.failure(&status).message;
        let mut client = MaintenanceClient::new(self.channel(self.at.load(Ordering::Relaxed)));
        let response = client.snapshot(self.request(SnapshotRequest {})).await;
        let mut chunks = response.map_err(failed)?.into_inner();
        loop {
            let next = tokio::time::timeout(IDLE_TIMEOUT, chunks.message()).await;
            let next = next.map_err(|_| "the download timed out".to_owned())?;
            match next.map_err(failed)? {
                Some(chunk) => file.write_all(&chunk.blob),
                None => return file.rewind().map_err(|error| error.to_string()),
            }
            .map_err(|error| format!("temporary file: {error}"))?;
        }
    }

    /// Sends a range request, and tries each address until one responds.
    pub(super) async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Status> {
        let send = async |channel: Channel| {
            let mut client = KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            client.range(self.request(request.clone())).await
        };
        Ok(self.call(Duration::ZERO, send).await?.into_inner())
    }

    /// Writes a key, and retries until the timeout. An error has the key and the last status.
    pub(super) async fn put(
        &self,
        pair: KeyValue,
        retry_timeout: Duration,
    ) -> Result<(), (Bytes, Status)> {
        let send = async |channel: Channel| {
            let mut client = KvClient::new(channel);
            client.put(self.request(put_request(&pair))).await
        };
        let done = self.call(retry_timeout, send).await;
        done.map(drop).map_err(|status| (pair.key.clone(), status))
    }

    /// Fails over to the next address, unless another request has already done so.
    fn leave(&self, at: usize) {
        let _ = self
            .at
            .compare_exchange(at, at + 1, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Converts a failed request's status into a fatal error.
    pub(super) fn failure(&self, status: &Status) -> Fatal {
        let urls = self.urls.join(", ");
        let why = match status.source() {
            Some(cause) => root_cause(cause),
            None => status.message().to_owned(),
        };
        let remedy = if status.code() == Code::PermissionDenied {
            "; use the credentials of `root`, which a Caucus cluster also requires for znodes with ACLs \
             (without authentication: a client certificate, or `caucus backup` instead)"
        } else {
            ""
        };
        Fatal::failed(format!("{urls}: {:?}: {why}{remedy}", status.code()))
    }
}

/// Builds the request that copies a key.
pub(super) fn put_request(pair: &KeyValue) -> PutRequest {
    PutRequest {
        key: pair.key.clone(),
        value: pair.value.clone(),
        ..PutRequest::default()
    }
}

/// Whether the error is retryable, later or at another address.
pub(super) fn is_retryable(status: &Status) -> bool {
    // Only a transport error has a source. tonic reports a closed connection as `Cancelled` or `Internal`.
    status.source().is_some()
        || matches!(
            status.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted | Code::Unknown
        )
}

/// etcd's tokens expire after five minutes by default. Any change of users or roles also invalidates a JWT.
fn is_token_outdated(status: &Status) -> bool {
    status.code() == Code::Unauthenticated
        || status.message().ends_with("revision of auth store is old")
}

/// Limits the connection attempts to one address, and has the time of their last timeout.
///
/// tonic fails only one queued request for each failed attempt, so the attempts just after a timeout must fail immediately.
#[derive(Clone, Default)]
struct DialTimer(Arc<Mutex<Option<Instant>>>);

impl DialTimer {
    async fn run<T>(self, attempt: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let last = *self.0.lock().expect("the mutex is not poisoned");
        if last.is_none_or(|last| last.elapsed() >= PAUSE_MAX) {
            if let Ok(done) = tokio::time::timeout(CONNECTION_TIMEOUT, attempt).await {
                return done;
            }
            *self.0.lock().expect("the mutex is not poisoned") = Some(Instant::now());
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Opens a connection, over TLS if a connector is given.
async fn dial(tls: Option<Arc<Connector>>, uri: Uri) -> io::Result<TokioIo<Stream>> {
    let host = uri.host().unwrap_or_default();
    let default_port = if tls.is_some() { 443 } else { 80 };
    let authority = format!("{host}:{}", uri.port_u16().unwrap_or(default_port));
    let stream = Connector::dial(tls.as_deref(), &authority).await?;
    Ok(TokioIo::new(stream))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_server_causes_a_retryable_error() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [listener.local_addr().unwrap().to_string()];
        let store = EtcdStore::new(&urls, ClientFiles::default()).unwrap();
        let request = RangeRequest::default();
        let read = tokio::time::timeout(10 * CONNECTION_TIMEOUT, store.range(&request));
        let accept = async {
            let (connection, _) = listener.accept().await.unwrap();
            connection.readable().await.unwrap();
            tokio::time::pause();
            connection
        };
        let (read, _connection) = tokio::join!(read, accept);
        let status = read.expect("the request ends").unwrap_err();
        assert!(is_retryable(&status), "{status}");
    }

    #[test]
    fn a_transport_error_is_retryable_with_any_code() {
        for mut status in [Status::cancelled(""), Status::internal("")] {
            assert!(!is_retryable(&status));
            status.set_source(Arc::new(io::Error::other("the connection is closed")));
            assert!(is_retryable(&status));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn queued_requests_share_one_connection_timeout() {
        let timer = DialTimer::default();
        let silent = std::future::pending::<io::Result<()>>();
        timer.clone().run(silent).await.unwrap_err();
        timer.clone().run(async { Ok(()) }).await.unwrap_err();
        tokio::time::sleep(PAUSE_MAX).await;
        timer.run(async { Ok(()) }).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_to_an_unreachable_server_fail_together() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1).unwrap();
        let address = listener.local_addr().unwrap();
        // A listener with a full backlog ignores further connection attempts.
        let connect = || std::net::TcpStream::connect_timeout(&address, PAUSE_MIN).ok();
        let _backlog: Vec<_> = std::iter::from_fn(connect).take(16).collect();
        let store = EtcdStore::new(&[address.to_string()], ClientFiles::default()).unwrap();
        let request = RangeRequest::default();
        let reads = futures::future::join_all((0..8).map(|_| store.range(&request)));
        let reads = tokio::time::timeout(4 * CONNECTION_TIMEOUT, reads).await;
        for read in reads.expect("all requests end") {
            assert!(is_retryable(&read.unwrap_err()));
        }
    }

    #[tokio::test]
    async fn the_count_of_accounts_fails_over_after_a_closed_connection() {
        let first = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let second = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [&first, &second].map(|it| it.local_addr().unwrap().to_string());
        let store = EtcdStore::new(&urls, ClientFiles::default()).unwrap();
        tokio::spawn(async move {
            while let Ok((connection, _)) = first.accept().await {
                connection.readable().await.unwrap();
            }
        });
        tokio::select! {
            done = store.count_accounts() => panic!("{done:?}"),
            accepted = second.accept() => assert!(accepted.is_ok()),
        }
    }

    #[tokio::test]
    async fn an_expired_token_causes_a_new_authentication() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [listener.local_addr().unwrap().to_string()];
        let mut store = EtcdStore::new(&urls, ClientFiles::default()).unwrap();
        store.credentials = Some(AuthenticateRequest::default());
        let expired =
            async |_: Channel| Err::<(), _>(Status::unauthenticated("invalid auth token"));
        // Only the authentication opens a connection.
        tokio::select! {
            done = store.call(Duration::ZERO, expired) => panic!("{done:?}"),
            accepted = listener.accept() => assert!(accepted.is_ok()),
        }
    }
}
