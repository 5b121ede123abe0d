//! Serves requests from peer links: decodes frames, submits the requests to groups, and batches the replies into
//! frames.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_api::shard::{Replies, Reply, Request, Requests, TxnDone};
use caucus_api::{Failure, Groups, ReplyBody, ScanGuard};
use caucus_peer::{FRAME_BYTES_MAX, Frame, Handler, Link, Service};
use caucus_sync::Mutex;
use prost::Message;
use tokio::sync::mpsc;

/// The maximum number of replies queued for one link.
const QUEUE_REPLIES_MAX: usize = 65_536;
/// The maximum number of replies per frame.
const FRAME_REPLIES_MAX: usize = 512;
/// The maximum bytes of replies per frame. The first reply is always included.
const FRAME_ANSWERS_BYTES_MAX: usize = 4 << 20;
/// The largest reply that a frame can carry.
const ANSWER_BYTES_MAX: usize = FRAME_BYTES_MAX - 64;

/// Handles the frames of [`Service::Shard`].
pub struct Server {
    groups: Arc<dyn Groups>,
    sessions: Mutex<HashMap<u64, Arc<LinkSession>>>,
}

/// The state of one link.
struct LinkSession {
    link: Arc<Link>,
    responses: mpsc::Sender<Reply>,
    /// The in-flight scans by call id. Removing an entry cancels the scan. `None` marks a scan that is being submitted.
    scans: Mutex<HashMap<u64, Option<ScanGuard>>>,
}

impl LinkSession {
    fn submit(self: Arc<Self>, groups: &dyn Groups, request: Request) {
        if !request.is_cancellable() {
            return groups.submit(request, Box::new(move |reply| self.respond(reply)));
        }
        let (call, this) = (request.call, self.clone());
        // The reply can arrive before the guard is returned.
        self.scans().insert(call, None);
        let reply_to = Box::new(move |reply| {
            this.scans().remove(&call);
            this.respond(reply);
        });
        let guard = groups.submit_scan(request, reply_to);
        if let Some(open) = self.scans().get_mut(&call) {
            *open = Some(guard);
        }
    }

    fn respond(&self, reply: Reply) {
        if self.responses.try_send(reply).is_err() {
            // The peer is not reading its replies. It will retry on a new link.
            self.link.close();
        }
    }

    fn scans(&self) -> MutexGuard<'_, HashMap<u64, Option<ScanGuard>>> {
        self.scans.lock().expect("the mutex is not poisoned")
    }
}

impl Server {
    /// Creates a server for the groups of a node.
    pub fn new(groups: Arc<dyn Groups>) -> Arc<Server> {
        Arc::new(Server {
            groups,
            sessions: Mutex::default(),
        })
    }

    fn session_of(&self, link: &Arc<Link>) -> Arc<LinkSession> {
        let mut all = self.sessions.lock().expect("the mutex is not poisoned");
        if let Some(session) = all.get(&link.id()) {
            return session.clone();
        }
        all.retain(|_, session| !session.responses.is_closed());
        let (responses, queue) = mpsc::channel(QUEUE_REPLIES_MAX);
        let session = Arc::new(LinkSession {
            link: link.clone(),
            responses,
            scans: Mutex::default(),
        });
        all.insert(link.id(), session.clone());
        let (link, ending) = (link.clone(), Arc::downgrade(&session));
        tokio::spawn(async move {
            send_responses(link, queue).await;
            if let Some(session) = ending.upgrade() {
                session.scans().clear();
            }
        });
        session
    }
}

impl Handler for Server {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        let requests = match Requests::decode(frame.body) {
            Ok(requests) => requests,
            Err(error) => {
                tracing::warn!(%error, "failed to decode requests from a peer");
                link.close();
                return;
            }
        };
        if let Some(progress) = requests.progress {
            self.groups.progress(progress);
        }
        let session = self.session_of(link);
        for request in requests.requests {
            session.clone().submit(&*self.groups, request);
        }
        for call in requests.cancelled {
            session.scans().remove(&call);
        }
    }
}

async fn send_responses(link: Arc<Link>, mut queue: mpsc::Receiver<Reply>) {
    let mut ready = Vec::new();
    let mut gone = std::pin::pin!(link.gone());
    loop {
        tokio::select! {
            biased;
            () = &mut gone => return,
            count = queue.recv_many(&mut ready, FRAME_REPLIES_MAX) => if count == 0 { return },
        }
        while !ready.is_empty() {
            let replies = Replies {
                replies: take_frame(&mut ready),
            };
            let body = Bytes::from(replies.encode_to_vec());
            if ready.is_empty() {
                // The next frame reuses the allocation.
                ready = replies.replies;
                ready.clear();
            }
            if link
                .send(Frame::new(Service::Shard, 0, body))
                .await
                .is_err()
            {
                return;
            }
        }
    }
}

/// Takes as many replies as fit into one frame.
fn take_frame(ready: &mut Vec<Reply>) -> Vec<Reply> {
    let (mut bytes, mut count) = (0, 0);
    for reply in ready.iter_mut() {
        let mut own = reply.encoded_len();
        if own > ANSWER_BYTES_MAX {
            // Otherwise the peer would close the link, retry on a new one, and get the same reply.
            *reply = without_responses(reply);
            own = reply.encoded_len();
        }
        bytes += own;
        if bytes > FRAME_ANSWERS_BYTES_MAX && count > 0 {
            break;
        }
        count += 1;
    }
    let rest = ready.split_off(count);
    std::mem::replace(ready, rest)
}

/// Builds the substitute for an oversized reply.
fn without_responses(reply: &Reply) -> Reply {
    let body = match &reply.body {
        // The transaction was executed, so it must not be reported as failed.
        Some(ReplyBody::Txn(done)) if done.problem.is_none() => ReplyBody::Txn(TxnDone {
            revision: done.revision,
            path: done.path.clone(),
            forgotten: true,
            ..TxnDone::default()
        }),
        Some(_) | None => {
            let why = format!("the response exceeds {ANSWER_BYTES_MAX} bytes; request less data");
            ReplyBody::Error(Failure::Invalid(why).into())
        }
    };
    Reply {
        body: Some(body),
        call: reply.call,
        revision: reply.revision,
        position: reply.position,
        timing: reply.timing,
        scanned_bytes: reply.scanned_bytes,
        ..Reply::default()
    }
}
