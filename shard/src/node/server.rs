//! Requests that arrive on links: taken frame by frame, answered as the groups answer, gathered again
//! into frames.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use caucus_api::shard::{Replies, Reply, Request, Requests, TxnDone};
use caucus_api::{Failure, Groups, ReplyBody, ScanGuard};
use caucus_peer::{FRAME_BYTES_MAX, Frame, Handler, Link, Service};
use prost::Message;
use tokio::sync::mpsc;

/// Answers that may wait for the writer of one link.
const QUEUE_REPLIES_MAX: usize = 65_536;
/// Answers of one frame.
const FRAME_REPLIES_MAX: usize = 512;
/// Bytes of answers of one frame; the first goes in any case...
const FRAME_ANSWERS_BYTES_MAX: usize = 4 << 20;
/// ... but for one that no frame can carry.
const ANSWER_BYTES_MAX: usize = FRAME_BYTES_MAX - 64;

/// Takes the frames of [`Service::Shard`].
pub struct Server {
    groups: Arc<dyn Groups>,
    sessions: Mutex<HashMap<u64, Arc<Session>>>,
}

/// The state of one link.
struct Session {
    link: Arc<Link>,
    answers: mpsc::Sender<Reply>,
    /// The open scans by call. Removing one cancels it. `None`: it is being submitted.
    scans: Mutex<HashMap<u64, Option<ScanGuard>>>,
}

impl Session {
    fn submit(self: Arc<Self>, groups: &dyn Groups, request: Request) {
        if !request.is_cancellable() {
            return groups.submit(request, Box::new(move |reply| self.answer(reply)));
        }
        let (call, this) = (request.call, self.clone());
        // The reply can come before the guard does.
        self.scans().insert(call, None);
        let reply_to = Box::new(move |reply| {
            this.scans().remove(&call);
            this.answer(reply);
        });
        let guard = groups.submit_scan(request, reply_to);
        if let Some(open) = self.scans().get_mut(&call) {
            *open = Some(guard);
        }
    }

    fn answer(&self, reply: Reply) {
        if self.answers.try_send(reply).is_err() {
            // The peer doesn't take its answers. It will ask again on another link.
            self.link.close();
        }
    }

    fn scans(&self) -> MutexGuard<'_, HashMap<u64, Option<ScanGuard>>> {
        self.scans.lock().expect("no panic under this lock")
    }
}

impl Server {
    /// Serves the groups of a node.
    pub fn new(groups: Arc<dyn Groups>) -> Arc<Server> {
        Arc::new(Server {
            groups,
            sessions: Mutex::default(),
        })
    }

    fn session_of(&self, link: &Arc<Link>) -> Arc<Session> {
        let mut all = self.sessions.lock().expect("no panic under this lock");
        if let Some(session) = all.get(&link.id()) {
            return session.clone();
        }
        all.retain(|_, session| !session.answers.is_closed());
        let (answers, queue) = mpsc::channel(QUEUE_REPLIES_MAX);
        let session = Arc::new(Session {
            link: link.clone(),
            answers,
            scans: Mutex::default(),
        });
        all.insert(link.id(), session.clone());
        let (link, ending) = (link.clone(), Arc::downgrade(&session));
        tokio::spawn(async move {
            send_answers(link, queue).await;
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
                tracing::warn!(%error, "a peer sent requests that cannot be read");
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

async fn send_answers(link: Arc<Link>, mut queue: mpsc::Receiver<Reply>) {
    let mut ready = Vec::with_capacity(FRAME_REPLIES_MAX);
    loop {
        tokio::select! {
            biased;
            () = link.gone() => return,
            count = queue.recv_many(&mut ready, FRAME_REPLIES_MAX) => if count == 0 { return },
        }
        while !ready.is_empty() {
            let replies = Replies {
                replies: take_frame(&mut ready),
            };
            let body = Bytes::from(replies.encode_to_vec());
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

/// As many as fit into one frame.
fn take_frame(ready: &mut Vec<Reply>) -> Vec<Reply> {
    let (mut bytes, mut count) = (0, 0);
    for reply in ready.iter_mut() {
        let mut own = reply.encoded_len();
        if own > ANSWER_BYTES_MAX {
            // The peer would close the link, ask again on another one, and be answered the same.
            *reply = without_answers(reply);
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

/// An answer in place of one that is too large.
fn without_answers(reply: &Reply) -> Reply {
    let body = match &reply.body {
        // It was executed.
        Some(ReplyBody::Txn(done)) if done.problem.is_none() => ReplyBody::Txn(TxnDone {
            revision: done.revision,
            path: done.path.clone(),
            forgotten: true,
            ..TxnDone::default()
        }),
        Some(_) | None => {
            let why = format!("its answer has more than {ANSWER_BYTES_MAX} bytes: ask for less");
            ReplyBody::Error(Failure::Invalid(why).into())
        }
    };
    Reply {
        body: Some(body),
        call: reply.call,
        revision: reply.revision,
        position: reply.position,
        timing: reply.timing,
    }
}
