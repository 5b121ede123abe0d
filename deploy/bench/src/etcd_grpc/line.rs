//! One HTTP/2 connection for tonic's clients.
//!
//! A `tonic` channel adds a queue, a task and several layers to each call, and reconnects without a failure. Servers on
//! the same machine would lack that CPU time, so the clients call hyper's connection directly.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use caucus_etcd::etcdserverpb::LeaseGrantRequest;
use caucus_etcd::etcdserverpb::kv_client::KvClient;
use caucus_etcd::etcdserverpb::lease_client::LeaseClient;
use caucus_etcd::etcdserverpb::watch_client::WatchClient;
use caucus_etcd::v3lockpb::lock_client::LockClient;
use caucus_tls::{Stream, root_cause};
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, HeaderValue};
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::body::Body;
use tonic::codegen::Service;

use crate::dial::Dial;
use crate::error::RequestFailure;

/// The flow-control window. It exceeds any response, so the server never waits for a window update.
const WINDOW_BYTES: u32 = 64 << 20;
const FRAME_BYTES_MAX: u32 = 256 << 10;

/// A cloneable handle to a connection.
#[derive(Clone)]
pub(crate) struct GrpcConnection {
    origin: Uri,
    authorization: Option<HeaderValue>,
    sender: SendRequest<Body>,
}

impl GrpcConnection {
    /// Opens a connection. Tasks on this thread drive it until the last handle and the last call are dropped.
    pub(crate) async fn open(dial: &Dial) -> Result<GrpcConnection, RequestFailure> {
        let stream = TokioIo::new(UnvectoredStream(dial.connect().await?));
        let handshake = Builder::new(TokioExecutor::new())
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX)
            .handshake(stream)
            .await;
        let (sender, connection) =
            handshake.map_err(|error| RequestFailure::Broken(root_cause(&error)))?;
        // Calls in flight receive the error of the connection.
        tokio::spawn(connection);
        let origin = format!("http://{}", dial.authority).parse::<Uri>();
        Ok(GrpcConnection {
            origin: origin.map_err(|error| RequestFailure::Broken(error.to_string()))?,
            authorization: dial.authorization.clone(),
            sender,
        })
    }

    /// Returns a client without a size limit, because a page of pods is 100 MB.
    pub(crate) fn kv(&self) -> KvClient<Self> {
        let client = KvClient::with_origin(self.clone(), self.origin.clone());
        client.max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn watches(&self) -> WatchClient<Self> {
        let client = WatchClient::with_origin(self.clone(), self.origin.clone());
        client.max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn locks(&self) -> LockClient<Self> {
        LockClient::with_origin(self.clone(), self.origin.clone())
    }

    /// Grants a lease, and returns its ID.
    pub(crate) async fn grant(&self, ttl: i64) -> Result<i64, RequestFailure> {
        let mut client = LeaseClient::with_origin(self.clone(), self.origin.clone());
        let granted = client.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
        Ok(granted.get_ref().id)
    }
}

impl Service<Request<Body>> for GrpcConnection {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Response<Incoming>>>;

    /// A closed connection fails the call instead, because tonic discards the cause of an error from here.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(authorization) = self.authorization.clone() {
            request.headers_mut().insert(AUTHORIZATION, authorization);
        }
        Box::pin(self.sender.send_request(request))
    }
}

/// A socket wrapper that reports no support for vectored writes. `h2` then copies small messages into its own buffer
/// and sends many calls in one system call.
struct UnvectoredStream(Stream);

impl AsyncRead for UnvectoredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl AsyncWrite for UnvectoredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
