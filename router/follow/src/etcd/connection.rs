//! The client of an etcd cluster: failover between its endpoints, authentication, and the rules for repeating a request.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_etcd_wire::Refusal;
use caucus_etcd_wire::codec::framed;
use caucus_etcd_wire::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use caucus_sync::watch;
use futures::future::BoxFuture;
use http::HeaderValue;
use prost::Message;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Status};

use super::endpoint::{EtcdEndpoint, RpcFailure};
use super::errors::needs_token;
use super::head::Barrier;
use super::messages::{MessageStream, decode};
use super::own_watches::OwnWatches;
use super::shared::run_shared;
use crate::{SourceError, SourceOptions};

pub(super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
/// The time that one endpoint has for a small request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that one endpoint has for a request with a large response.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before an endpoint gets the same request again.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The time for which a rejected password is not sent again, because its verification is expensive for etcd.
const REJECTED_FOR: Duration = Duration::from_secs(1);

/// A client of an etcd cluster. Clones share their connections and their token.
#[derive(Clone)]
pub struct EtcdConnection(Arc<ConnectionState>);

struct ConnectionState {
    endpoints: Vec<EtcdEndpoint>,
    /// The index of the endpoint in use.
    current: watch::Sender<usize>,
    credentials: Option<AuthenticateRequest>,
    login: Arc<Mutex<Option<EtcdLogin>>>,
    /// The last failure of the endpoint in use, which expires earlier tokens. A token can name a Raft index, and a
    /// restored etcd waits for that index instead of rejecting the token.
    failed_at: caucus_sync::Mutex<Option<Instant>>,
    /// The number of revision requests that have begun.
    revision_requests: caucus_sync::Mutex<u64>,
    last_revision: Arc<Mutex<Option<SharedRevision>>>,
    watches: OwnWatches,
}

/// The number of a revision request, and its result.
type SharedRevision = (u64, Result<(String, u64), Status>);

/// The result of an authentication. The token is `None` while etcd's authentication is disabled.
#[derive(Clone)]
struct EtcdLogin {
    token: Result<Option<HeaderValue>, Status>,
    at: Instant,
}

/// An encoded request.
struct EtcdRpc {
    path: &'static str,
    body: Bytes,
    /// Whether more than one response is expected.
    is_stream: bool,
}

impl EtcdRpc {
    fn new(path: &'static str, request: &impl Message, is_stream: bool) -> Result<EtcdRpc, Status> {
        let body = framed(request)?;
        Ok(EtcdRpc {
            path,
            body,
            is_stream,
        })
    }
}

/// A call whose first response has arrived.
pub(super) struct OpenCall {
    pub(super) first: Bytes,
    pub(super) rest: MessageStream,
    /// The index of its endpoint.
    pub(super) endpoint: usize,
}

impl EtcdConnection {
    pub(super) fn new(options: &SourceOptions) -> Result<EtcdConnection, SourceError> {
        if options.user.is_empty() && !options.password.is_empty() {
            let why = "a password for etcd is specified without a user";
            return Err(SourceError::Refused(why.to_owned()));
        }
        let credentials = (!options.user.is_empty()).then(|| AuthenticateRequest {
            name: options.user.clone(),
            password: options.password.clone(),
        });
        Ok(EtcdConnection(Arc::new(ConnectionState {
            endpoints: EtcdEndpoint::all(options)?,
            current: watch::Sender::new(0),
            credentials,
            login: Arc::default(),
            failed_at: caucus_sync::Mutex::default(),
            revision_requests: caucus_sync::Mutex::default(),
            last_revision: Arc::default(),
            watches: OwnWatches::new(),
        })))
    }

    pub(super) fn watches(&self) -> &OwnWatches {
        &self.0.watches
    }

    /// Forwards a request to a gRPC path such as `/etcdserverpb.KV/Txn`. The request is sent again only if etcd has
    /// certainly not executed it.
    pub async fn unary<Q: Message + Clone + 'static, R: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: Q,
        deadline: Instant,
    ) -> Result<R, Status> {
        let rpc = EtcdRpc::new(path, &request, false)?;
        let call = timeout_at(deadline, self.send(rpc, None)).await;
        decode(call.map_err(|_| Refusal::Timeout)??.first)
    }

    /// Returns the [`SourceHead::id`](crate::SourceHead::id) and the linearizable revision, from a request that is sent
    /// after this call has begun. Concurrent callers share one request.
    pub async fn revision(&self, deadline: Instant) -> Result<(String, u64), Status> {
        let requests = &self.0.revision_requests;
        let requests = || requests.lock().expect("the mutex is not poisoned");
        let earlier = *requests();
        let shared = async {
            let mut last = self.0.last_revision.clone().lock_owned().await;
            if let Some((_, result)) = last.as_ref().filter(|(number, _)| *number > earlier) {
                return result.clone();
            }
            let number = {
                let mut begun = requests();
                *begun += 1;
                *begun
            };
            let connection = self.clone();
            let request = async move {
                let barrier = Barrier::pass(&connection).await;
                let result = barrier.map(|it| (it.id, it.revision));
                *last = Some((number, result.clone()));
                result
            };
            run_shared(request).await?
        };
        timeout_at(deadline, shared)
            .await
            .map_err(|_| Refusal::Timeout)?
    }

    /// Sends an idempotent request with a small response.
    pub(super) async fn call<R: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<R, Status> {
        self.call_within(path, request, REQUEST_TIMEOUT).await
    }

    /// Sends an idempotent request, for which each endpoint has the given time.
    pub(super) async fn call_within<R: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
        limit: Duration,
    ) -> Result<R, Status> {
        let rpc = EtcdRpc::new(path, &request, false)?;
        decode(self.send(rpc, Some(limit)).await?.first)
    }

    /// Sends a request to one endpoint, without failover.
    pub(super) async fn call_endpoint<R: Message + Default>(
        &self,
        index: usize,
        path: &'static str,
        request: impl Message,
    ) -> Result<R, Status> {
        let rpc = EtcdRpc::new(path, &request, false)?;
        let call = self.attempt_within(index, &rpc, REQUEST_TIMEOUT).await;
        decode(call.map_err(|failure| failure.status)?.first)
    }

    /// Opens a stream of responses to one idempotent request.
    pub(super) async fn stream(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<OpenCall, Status> {
        let rpc = EtcdRpc::new(path, &request, true)?;
        self.send(rpc, Some(REQUEST_TIMEOUT)).await
    }

    pub(super) fn endpoints(&self) -> &[EtcdEndpoint] {
        &self.0.endpoints
    }

    /// Returns the index of the endpoint in use.
    pub(super) fn current(&self) -> usize {
        let index = *self.0.current.borrow();
        if self.0.endpoints[index].is_silent() {
            self.leave(index);
        }
        *self.0.current.borrow()
    }

    /// Waits until an endpoint is no longer in use.
    pub(super) async fn until_left(&self, index: usize) {
        let mut current = self.0.current.subscribe();
        _ = current.wait_for(|current| *current != index).await;
    }

    /// Whether etcd has issued a token to this client.
    pub(super) async fn has_token(&self) -> bool {
        let login = self.0.login.lock().await;
        login
            .as_ref()
            .is_some_and(|it| matches!(it.token, Ok(Some(_))))
    }

    fn failed_at(&self) -> std::sync::MutexGuard<'_, Option<Instant>> {
        self.0.failed_at.lock().expect("the mutex is not poisoned")
    }

    /// Expires the token and fails over to the next endpoint, unless another request has already done so.
    fn leave(&self, index: usize) {
        if *self.0.current.borrow() == index {
            *self.failed_at() = Some(Instant::now());
        }
        let next = (index + 1) % self.0.endpoints.len();
        self.0.current.send_if_modified(|current| {
            let is_changed = *current == index && next != index;
            if is_changed {
                self.0.endpoints[next].reset();
                *current = next;
            }
            is_changed
        });
    }

    /// Tries each endpoint, and the first one again. Only an idempotent request has a `limit` for each attempt, and is
    /// repeated after an unknown outcome.
    fn send(
        &self,
        rpc: EtcdRpc,
        limit: Option<Duration>,
    ) -> BoxFuture<'_, Result<OpenCall, Status>> {
        Box::pin(async move {
            let mut retries = self.0.endpoints.len();
            loop {
                let index = self.current();
                let outcome = match limit {
                    Some(limit) => self.attempt_within(index, &rpc, limit).await,
                    None => self.attempt(index, &rpc).await,
                };
                let RpcFailure { status, is_unsent } = match outcome {
                    Ok(call) => return Ok(call),
                    Err(failure) => failure,
                };
                let is_unavailable = status.code() == Code::Unavailable;
                if is_unsent || is_unavailable && !Refusal::LeaderChanged.matches(&status) {
                    self.leave(index);
                }
                let may_repeat = is_unsent || is_unavailable && limit.is_some();
                if !may_repeat || retries == 0 {
                    return Err(status);
                }
                retries -= 1;
                if retries == 0 {
                    sleep(RETRY_AFTER).await;
                }
            }
        })
    }

    async fn attempt_within(
        &self,
        index: usize,
        rpc: &EtcdRpc,
        limit: Duration,
    ) -> Result<OpenCall, RpcFailure> {
        let outcome = timeout(limit, self.attempt(index, rpc)).await;
        outcome.unwrap_or_else(|_| {
            let url = &self.0.endpoints[index].url;
            Err(Status::unavailable(format!("a request to {url} timed out")).into())
        })
    }

    /// Sends a request to one endpoint, and again with a new token if etcd rejects the old one.
    fn attempt<'a>(
        &'a self,
        index: usize,
        rpc: &'a EtcdRpc,
    ) -> BoxFuture<'a, Result<OpenCall, RpcFailure>> {
        Box::pin(async move {
            let Some(credentials) = &self.0.credentials else {
                return self.exchange(index, rpc, None).await;
            };
            let login = self.login(index, credentials, None).await?;
            // If etcd has enabled authentication since the login, it takes the client certificate's name for the user.
            let lacks_token = matches!(login.token, Ok(None));
            match self.exchange(index, rpc, login.token?).await {
                Err(RpcFailure { status, .. })
                    if needs_token(&status)
                        || lacks_token && Refusal::PermissionDenied.matches(&status) =>
                {
                    let login = self.login(index, credentials, Some(login.at)).await?;
                    self.exchange(index, rpc, login.token?).await
                }
                outcome => outcome,
            }
        })
    }

    async fn exchange(
        &self,
        index: usize,
        rpc: &EtcdRpc,
        token: Option<HeaderValue>,
    ) -> Result<OpenCall, RpcFailure> {
        let endpoint = &self.0.endpoints[index];
        let mut rest = endpoint.open(rpc.path, rpc.body.clone(), token).await?;
        let first = rest.next().await?;
        let first =
            first.ok_or_else(|| Status::unavailable("etcd has ended a call without a response"))?;
        while !rpc.is_stream && rest.next().await?.is_some() {}
        Ok(OpenCall {
            first,
            rest,
            endpoint: index,
        })
    }

    /// Returns the current login, unless it dates from the time `expired` or precedes a failure. Concurrent callers
    /// authenticate once.
    async fn login(
        &self,
        index: usize,
        credentials: &AuthenticateRequest,
        expired: Option<Instant>,
    ) -> Result<EtcdLogin, RpcFailure> {
        let mut current = self.0.login.clone().lock_owned().await;
        let is_valid = |login: &&EtcdLogin| match login.token {
            _ if Some(login.at) == expired => false,
            Ok(_) => Some(login.at) > *self.failed_at(),
            Err(_) => login.at.elapsed() < REJECTED_FOR,
        };
        if let Some(login) = current.as_ref().filter(is_valid) {
            return Ok(login.clone());
        }
        let (connection, credentials) = (self.clone(), credentials.clone());
        let request = async move {
            let login = connection.authenticate(index, &credentials).await?;
            *current = Some(login.clone());
            Ok::<_, RpcFailure>(login)
        };
        run_shared(request).await?
    }

    async fn authenticate(
        &self,
        index: usize,
        credentials: &AuthenticateRequest,
    ) -> Result<EtcdLogin, RpcFailure> {
        let rpc = EtcdRpc::new(AUTHENTICATE, credentials, false)?;
        let token = match self.exchange(index, &rpc, None).await {
            Ok(call) => {
                let response: AuthenticateResponse = decode(call.first)?;
                let token = HeaderValue::try_from(response.token).map(Some);
                token.map_err(|_| Status::internal("etcd has issued an invalid token"))
            }
            Err(failure) if Refusal::AuthNotEnabled.matches(&failure.status) => Ok(None),
            Err(failure) if Refusal::AuthFailed.matches(&failure.status) => {
                Err(Status::failed_precondition(format!(
                    "etcd has rejected the follower's user {:?} or its password: correct --from-user",
                    credentials.name
                )))
            }
            Err(mut failure) => {
                failure.is_unsent |= failure.status.code() == Code::Unavailable;
                return Err(failure);
            }
        };
        let at = Instant::now();
        Ok(EtcdLogin { token, at })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_caller_leaves_its_shared_request_running() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = SourceOptions {
            endpoints: vec![format!("http://{}", silent.local_addr().unwrap())],
            ..SourceOptions::default()
        };
        let connection = EtcdConnection::new(&options).unwrap();
        let revision = connection.revision(Instant::now() + BULK_TIMEOUT);
        assert!(revision.now_or_never().is_none());
        assert!(connection.0.last_revision.try_lock().is_err());

        let credentials = AuthenticateRequest::default();
        let login = connection.login(0, &credentials, None);
        assert!(login.now_or_never().is_none());
        assert!(connection.0.login.try_lock().is_err());
    }
}
