//! Requests and their responses on one link.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;

use crate::dialer::PeerDialer;
use crate::link::WrongPort;
use crate::{CallError, Frame, Link, Service};

/// The in-flight requests of one link, by id.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    next: AtomicU64,
    open: Mutex<HashMap<u64, oneshot::Sender<Bytes>>>,
}

impl Calls {
    /// Delivers a response to its caller, unless the caller has abandoned the request.
    pub(crate) fn respond(&self, frame: Frame) {
        let waiting = self.lock().remove(&frame.id);
        match waiting {
            Some(sender) => _ = sender.send(frame.body),
            None => tracing::trace!(
                service = frame.service,
                "dropping a response without a caller"
            ),
        }
    }

    /// Fails all in-flight requests because the link has closed.
    pub(crate) fn end(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<Bytes>>> {
        self.open.lock().expect("the mutex is not poisoned")
    }
}

/// A link to a peer with its in-flight requests.
#[derive(Clone)]
pub struct Lane {
    pub(crate) addr: Arc<str>,
    pub(crate) dialer: Arc<PeerDialer>,
    pub(crate) link: Arc<Link>,
    pub(crate) calls: Arc<Calls>,
}

impl Lane {
    /// Queues a request immediately and returns a future of its response. The requests of one lane arrive in call
    /// order. Dropping the future abandons the request.
    pub fn request(
        &self,
        service: Service,
        body: Bytes,
    ) -> Result<impl Future<Output = Result<Bytes, CallError>> + Send + use<>, CallError> {
        self.request_pieces(service, body, Vec::new())
    }

    /// Like [`request`](Self::request), for a message that continues in `tail`. Its large pieces are not copied.
    pub fn request_pieces(
        &self,
        service: Service,
        body: Bytes,
        tail: Vec<Bytes>,
    ) -> Result<impl Future<Output = Result<Bytes, CallError>> + Send + use<>, CallError> {
        let id = self.calls.next.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, response) = oneshot::channel();
        self.calls.lock().insert(id, sender);
        let call = OpenCall(self.clone(), id);
        let mut frame = Frame::new(service, id, body);
        frame.tail = tail;
        // `end` may have run concurrently with the insertion, in which case no response would ever arrive.
        if self.link.send_now(frame).is_err() || self.link.is_gone() {
            return Err(self.broken());
        }
        Ok(async move {
            let OpenCall(lane, _) = &call;
            response.await.map_err(|_| lane.broken())
        })
    }

    /// Returns the error for calls on a closed link.
    fn broken(&self) -> CallError {
        let addr = self.addr.to_string();
        // Of the signs of a wrong port, only an HTTP response proves that no node has received the request.
        let http = self.link.wrong_port().filter(|it| *it == WrongPort::Http);
        let rejection = self.refusal().or_else(|| self.link.unsent());
        match rejection.or(http.map(|sign| sign.to_string())) {
            Some(reason) => CallError::Unreachable { addr, reason },
            None => CallError::Broken { addr },
        }
    }

    /// Returns the reason why the peer rejected this node, if it did.
    pub(crate) fn refusal(&self) -> Option<String> {
        let theirs = self.link.hello()?;
        let reason = self.dialer.hello().refusal(theirs);
        Some(reason.unwrap_or_else(|| "the peer rejected the connection".to_owned()))
    }

    /// Returns the underlying link.
    pub fn link(&self) -> &Arc<Link> {
        &self.link
    }
}

/// Removes a request from its lane when the caller stops waiting.
struct OpenCall(Lane, u64);

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.calls.lock().remove(&self.1);
    }
}
