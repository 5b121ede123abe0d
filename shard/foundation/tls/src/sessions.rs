//! Ends the connections whose certificate is no longer trusted.

use std::io;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{TlsStream, client};

use crate::reload::Reloading;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The certificates that the other side of a connection has presented.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) leaf: CertificateDer<'static>,
    pub(crate) intermediates: Vec<CertificateDer<'static>>,
    /// The name that was verified, if the other side is the server.
    pub(crate) server_name: Option<ServerName<'static>>,
    /// The time of the handshake. Later verifications use it too, so an expiry ends no connection.
    pub(crate) started_at: UnixTime,
    /// The version of the files under which the chain was last verified.
    version: AtomicU64,
    is_revoked: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

/// The open connections of an acceptor or a connector.
#[derive(Debug, Default)]
pub(crate) struct OpenSessions(Mutex<Vec<Weak<Session>>>);

impl OpenSessions {
    /// Registers a connection whose handshake used this version of the files, or a later one.
    pub(crate) fn register<S>(
        &self,
        stream: TlsStream<S>,
        server_name: Option<ServerName<'static>>,
        version: u64,
    ) -> Revocable<TlsStream<S>> {
        let chain = stream.get_ref().1.peer_certificates();
        let session = chain.and_then(<[_]>::split_first).map(|(leaf, rest)| {
            Arc::new(Session {
                leaf: leaf.clone(),
                intermediates: rest.to_vec(),
                server_name,
                started_at: UnixTime::now(),
                version: version.into(),
                is_revoked: false.into(),
                reader: AtomicWaker::new(),
                writer: AtomicWaker::new(),
            })
        });
        if let Some(session) = &session {
            let mut open = self.0.lock().expect("the mutex is not poisoned");
            if open.len() == open.capacity() {
                open.retain(|session| session.strong_count() > 0);
                // Leave room, so that this scan takes constant time for each connection.
                let count = open.len();
                open.reserve(count);
            }
            open.push(Arc::downgrade(session));
        }
        Revocable { stream, session }
    }

    /// Verifies each connection again whenever the files have changed. Never completes.
    pub(crate) async fn enforce<T>(
        &self,
        trust: &Reloading<T>,
        verify: impl Fn(&T, &Session) -> Result<(), rustls::Error>,
    ) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let (current, version) = trust.versioned();
            for session in self.outdated(version) {
                if let Err(error) = verify(&current, &session) {
                    let name = crate::certificate::common_name(&session.leaf);
                    tracing::warn!(name, %error, "closing a connection whose certificate is no longer trusted");
                    session.is_revoked.store(true, Ordering::Release);
                    session.reader.wake();
                    session.writer.wake();
                }
                session.version.store(version, Ordering::Relaxed);
                tokio::task::yield_now().await;
            }
        }
    }

    fn outdated(&self, version: u64) -> Vec<Arc<Session>> {
        let open = self.0.lock().expect("the mutex is not poisoned");
        let open = open.iter().filter_map(Weak::upgrade);
        open.filter(|session| session.version.load(Ordering::Relaxed) < version)
            .collect()
    }
}

/// A stream that fails once the certificate of its other side is no longer trusted.
#[derive(Debug)]
pub struct Revocable<S> {
    stream: S,
    session: Option<Arc<Session>>,
}

impl<S> From<client::TlsStream<S>> for Revocable<TlsStream<S>> {
    /// Wraps a stream that is never revoked.
    fn from(stream: client::TlsStream<S>) -> Self {
        Revocable {
            stream: stream.into(),
            session: None,
        }
    }
}

impl<S> Deref for Revocable<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.stream
    }
}

impl<S: Unpin> Revocable<S> {
    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        waker: fn(&Session) -> &AtomicWaker,
        operation: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let polled = match &self.session {
            Some(session) if session.is_revoked.load(Ordering::Acquire) => Poll::Pending,
            Some(_) | None => operation(Pin::new(&mut self.stream), context),
        };
        let (Poll::Pending, Some(session)) = (&polled, &self.session) else {
            return polled;
        };
        waker(session).register(context.waker());
        if session.is_revoked.load(Ordering::Acquire) {
            let why = "the certificate of the other side is no longer trusted";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)));
        }
        Poll::Pending
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = |stream: Pin<&mut S>, context: &mut Context<'_>| stream.poll_read(context, into);
        self.get_mut()
            .poll(context, |session| &session.reader, read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write =
            |stream: Pin<&mut S>, context: &mut Context<'_>| stream.poll_write(context, bytes);
        self.get_mut()
            .poll(context, |session| &session.writer, write)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = |stream: Pin<&mut S>, context: &mut Context<'_>| {
            stream.poll_write_vectored(context, slices)
        };
        self.get_mut()
            .poll(context, |session| &session.writer, write)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut()
            .poll(context, |session| &session.writer, S::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut()
            .poll(context, |session| &session.writer, S::poll_shutdown)
    }
}
