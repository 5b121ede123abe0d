//! Links to the nodes that this process sends requests to, including the local node.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use caucus_api::shard::{Reply, Request};
use caucus_api::{Groups, ReplyTo, RequestBody, ScanGuard};
use caucus_peer::Peers;
use caucus_ring::NodeId;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::calls::CallResult;
use crate::node::{QueuedCall, RemoteNode};
use crate::{CallError, LinksOptions, SessionWatermark};

/// Session progress is reported to local groups each time it advances by this many sequence numbers.
const LOCAL_PROGRESS_STEP: u64 = 64;

/// The links to all nodes. Cheap to clone; the link tasks stop when the last clone is dropped.
#[derive(Clone)]
pub struct NodeLinks {
    shared: Arc<Inner>,
}

struct Inner {
    peers: Arc<Peers>,
    options: LinksOptions,
    progress: Arc<SessionWatermark>,
    local: Option<(NodeId, Arc<Local>)>,
    remote: Mutex<HashMap<String, (Arc<Remote>, DropGuard)>>,
}

/// The links to another node. Each connects on its first request.
struct Remote {
    main: Arc<RemoteNode>,
    /// Carries the pages of listings at a revision. Their megabytes would delay small replies on the main link.
    bulk: Arc<RemoteNode>,
    /// Carries liveness requests while the main link has a backlog. Their replies thus pass that backlog too.
    liveness: Arc<RemoteNode>,
}

impl Remote {
    fn submit(&self, request: Request) -> Result<Pending, CallError> {
        let node = match &request.body {
            Some(RequestBody::List(list)) if list.revision > 0 && !list.count_only => &self.bulk,
            // The backlog is tested first, because the classification decodes a write.
            Some(body)
                if self.main.has_backlog() && body.is_liveness() && self.liveness.is_up() =>
            {
                &self.liveness
            }
            _ => &self.main,
        };
        let is_cancellable = request.is_cancellable();
        let QueuedCall { call, response } = node.submit(request)?;
        let from = match is_cancellable {
            true => From::RemoteScan(node.clone(), call),
            false => From::Remote(node.clone(), call),
        };
        Ok(Pending { response, from })
    }
}

impl NodeLinks {
    /// Creates the links without connecting. `session` must be random and never reused. Requests to the `local` node go
    /// directly to its groups, without a socket or encoding.
    pub fn new(
        peers: Arc<Peers>,
        options: LinksOptions,
        session: u64,
        local: Option<(NodeId, Arc<dyn Groups>)>,
    ) -> NodeLinks {
        let progress = Arc::new(SessionWatermark::new(session));
        let local = local.map(|(node, groups)| {
            let local = Local {
                addr: format!("node {node} (this process)").into(),
                groups,
                progress: progress.clone(),
                reported: AtomicU64::new(0),
            };
            (node, Arc::new(local))
        });
        NodeLinks {
            shared: Arc::new(Inner {
                peers,
                options,
                progress,
                local,
                remote: Mutex::default(),
            }),
        }
    }

    /// Returns the session progress of this process, which is sent with every frame.
    pub fn progress(&self) -> &Arc<SessionWatermark> {
        &self.shared.progress
    }

    /// Returns the id of the local node.
    pub fn local(&self) -> Option<NodeId> {
        self.shared.local.as_ref().map(|(node, _)| *node)
    }

    /// Returns a handle for the node with this id and peer address. Connects on first use.
    pub fn node(&self, id: NodeId, addr: &str) -> NodeHandle {
        if let Some((node, local)) = &self.shared.local
            && *node == id
        {
            return NodeHandle(LinkTarget::Local(local.clone()));
        }
        let mut remote = self.remote();
        if let Some((node, _)) = remote.get(addr) {
            return NodeHandle(LinkTarget::Remote(node.clone()));
        }
        let stop = CancellationToken::new();
        let start = || {
            let shared = &self.shared;
            let peer = shared.peers.peer(addr);
            let node = RemoteNode::new(peer, shared.options.clone(), shared.progress.clone());
            tokio::spawn(node.clone().run(stop.clone()));
            node
        };
        let node = Arc::new(Remote {
            main: start(),
            bulk: start(),
            liveness: start(),
        });
        remote.insert(addr.to_owned(), (node.clone(), stop.drop_guard()));
        NodeHandle(LinkTarget::Remote(node))
    }

    /// Closes the links to addresses for which `keep` returns false. Their in-flight requests fail with
    /// [`CallError::Broken`].
    pub fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.remote().retain(|addr, _| keep(addr));
    }

    fn remote(&self) -> std::sync::MutexGuard<'_, HashMap<String, (Arc<Remote>, DropGuard)>> {
        self.shared
            .remote
            .lock()
            .expect("the mutex is not poisoned")
    }
}

/// A handle for sending requests to one node. Cheap to clone.
#[derive(Clone)]
pub struct NodeHandle(LinkTarget);

#[derive(Clone)]
enum LinkTarget {
    Local(Arc<Local>),
    Remote(Arc<Remote>),
}

impl NodeHandle {
    /// Assigns the request's [`Request::call`] and queues it without blocking. An error means that the request was not
    /// sent. The returned future resolves to the reply; dropping it abandons the request, and cancels the request if it
    /// is a scan. An abandoned request is not sent, unless it is a keepalive or a step of a latch or a watch session.
    pub fn submit(&self, request: Request) -> Result<Pending, CallError> {
        match &self.0 {
            LinkTarget::Local(local) => Ok(local.submit(request)),
            LinkTarget::Remote(remote) => remote.submit(request),
        }
    }

    /// Like [`submit`](Self::submit), but sends the requests as one batch.
    pub fn submit_many(
        &self,
        requests: impl Iterator<Item = Request>,
        mut submitted: impl FnMut(Result<Pending, CallError>),
    ) {
        match &self.0 {
            LinkTarget::Local(local) => {
                for request in requests {
                    submitted(Ok(local.submit(request)));
                }
            }
            LinkTarget::Remote(remote) => remote.main.submit_many(requests, |noted| {
                submitted(noted.map(|noted| Pending::remote(&remote.main, noted)));
            }),
        }
    }
}

/// The groups in this process.
struct Local {
    addr: Arc<str>,
    groups: Arc<dyn Groups>,
    progress: Arc<SessionWatermark>,
    reported: AtomicU64,
}

impl Local {
    fn submit(&self, request: Request) -> Pending {
        if let Some(RequestBody::Write(_)) = &request.body {
            let finished = self.progress.finished_below();
            if finished >= self.reported.load(Ordering::Relaxed) + LOCAL_PROGRESS_STEP {
                self.reported.store(finished, Ordering::Relaxed);
                self.groups.progress(self.progress.message());
            }
        }
        let (sender, response) = oneshot::channel();
        let reply_to: ReplyTo = Box::new(move |reply| {
            // The caller may have abandoned the request.
            let _ = sender.send(Ok(reply));
        });
        let mut scan = None;
        match request.is_cancellable() {
            true => scan = Some(self.groups.submit_scan(request, reply_to)),
            false => self.groups.submit(request, reply_to),
        }
        let addr = self.addr.clone();
        Pending {
            response,
            from: From::Local { addr, _scan: scan },
        }
    }
}

/// An in-flight request that resolves to its reply.
#[must_use = "dropping this future abandons the request"]
pub struct Pending {
    response: oneshot::Receiver<CallResult>,
    from: From,
}

enum From {
    Local {
        addr: Arc<str>,
        _scan: Option<ScanGuard>,
    },
    Remote(Arc<RemoteNode>, u64),
    RemoteScan(Arc<RemoteNode>, u64),
    Answered,
}

impl Pending {
    fn remote(node: &Arc<RemoteNode>, noted: QueuedCall) -> Pending {
        Pending {
            response: noted.response,
            from: From::Remote(node.clone(), noted.call),
        }
    }
}

impl Future for Pending {
    type Output = Result<Reply, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.response).poll(cx));
        let from = std::mem::replace(&mut self.from, From::Answered);
        Poll::Ready(response.unwrap_or_else(|_| {
            Err(match from {
                From::Remote(node, _) | From::RemoteScan(node, _) => node.broken(),
                From::Local { addr, .. } => CallError::Broken { addr },
                From::Answered => unreachable!("polled after completion"),
            })
        }))
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        match &self.from {
            From::Remote(node, call) => node.forget(*call),
            From::RemoteScan(node, call) => node.cancel(*call),
            From::Local { .. } | From::Answered => {}
        }
    }
}
