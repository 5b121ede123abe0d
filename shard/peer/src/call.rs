//! In-flight requests on one link.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::{Frame, Gone, Link, Service};

type InFlightCalls = HashMap<u64, oneshot::Sender<Bytes>>;

/// The in-flight requests of one link, by id.
#[derive(Debug, Default)]
pub struct Calls {
    next: AtomicU64,
    open: Mutex<InFlightCalls>,
}

impl Calls {
    /// Queues a request immediately, so that requests are sent in call order. The future resolves to the response, or
    /// to [`Gone`] if the link closes first. Dropping the future abandons the request.
    pub fn request(
        self: &Arc<Calls>,
        link: &Link,
        service: Service,
        body: Bytes,
    ) -> Result<impl Future<Output = Result<Bytes, Gone>> + Send + use<>, Gone> {
        let id = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, answer) = oneshot::channel();
        self.lock().insert(id, sender);
        let forget = Forget {
            calls: self.clone(),
            id,
        };
        link.send_now(Frame::new(service, id, body))?;
        // `end` may have run concurrently with the insertion, in which case no response would ever arrive.
        if link.is_gone() {
            return Err(Gone);
        }
        Ok(async move {
            let _forget = forget;
            answer.await.map_err(|_| Gone)
        })
    }

    /// Delivers a response to its caller. Returns the frame if no caller is waiting.
    pub fn answer(&self, frame: Frame) -> Option<Frame> {
        let waiting = self.lock().remove(&frame.id);
        match waiting {
            Some(sender) => {
                // The caller may have just abandoned the request.
                let _ = sender.send(frame.body);
                None
            }
            None => Some(frame),
        }
    }

    /// Fails all in-flight requests because the link has closed.
    pub fn end(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, InFlightCalls> {
        self.open.lock().expect("the mutex is not poisoned")
    }
}

struct Forget {
    calls: Arc<Calls>,
    id: u64,
}

impl Drop for Forget {
    fn drop(&mut self) {
        self.calls.lock().remove(&self.id);
    }
}
