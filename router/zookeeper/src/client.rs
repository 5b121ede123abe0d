//! Executes a session's requests, batch by batch.

use std::sync::Arc;

use caucus_access::{Accessor, AdmissionPermit, Peer};
use caucus_api::shard::ZnodeId;
use caucus_router::LeaseError;
use caucus_zookeeper_wire::{Code, Request, WatchOf, ZkResponse};
use futures::future::{BoxFuture, try_join_all};
use tokio::time::{Instant, timeout_at};

use super::acl;
use super::built_in;
use super::failure::ZkFailure;
use super::pipeline::{PipelinedRequest, ZkBatch};
use super::sasl::SaslState;
use super::session::ZkSession;
use super::tree::ZnodeTree;
use super::watches::{Notification, PendingZkWatch, WatchSubscriber, ZkWatchKind};

/// The context for executing a connection's requests.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) tree: Arc<ZnodeTree>,
    /// The frontend bound to the client's principal. It is prepaid: each request is charged before it executes.
    pub(super) accessor: Accessor,
    pub(super) peer: Arc<Peer>,
    pub(super) session: ZkSession,
    /// The client's authenticated identities.
    pub(super) ids: Vec<ZnodeId>,
    pub(super) sasl: SaslState,
    /// The connection's handle for its watches.
    pub(super) reader: WatchSubscriber,
}

/// A response that has yet to be written.
pub(super) struct PendingZkReply {
    pub(super) xid: i32,
    pub(super) kind: i32,
    /// The highest revision that the response reflects, or 0 for none.
    pub(super) shown: u64,
    pub(super) response: Result<ZkResponse, Code>,
    /// The watch that the response sets.
    pub(super) watch: Option<PendingZkWatch>,
}

impl PendingZkReply {
    /// Creates a response that reflects no revision and sets no watch.
    pub(super) fn new(request: &PipelinedRequest, response: Result<ZkResponse, Code>) -> Self {
        PendingZkReply {
            xid: request.xid,
            kind: request.request.kind(),
            shown: 0,
            response,
            watch: None,
        }
    }
}

/// An executed batch with its result.
pub(super) type FinishedZkBatch = (ZkBatch, Result<ZkBatchResult, ZkFailure>);

/// The result of a batch.
#[derive(Default)]
pub(super) struct ZkBatchResult {
    pub(super) replies: Vec<PendingZkReply>,
    /// The events that the client missed while it was disconnected.
    pub(super) notifications: Vec<Notification>,
    /// The client with its new identity, if the batch authenticated it.
    pub(super) client: Option<Box<Client>>,
    /// Whether to close the connection after writing the replies.
    pub(super) ends: bool,
}

impl FromIterator<PendingZkReply> for ZkBatchResult {
    fn from_iter<T: IntoIterator<Item = PendingZkReply>>(replies: T) -> ZkBatchResult {
        ZkBatchResult {
            replies: replies.into_iter().collect(),
            ..ZkBatchResult::default()
        }
    }
}

/// Converts a failure with an error code to the response to a single request.
pub(super) fn refused_on_error(
    request: &PipelinedRequest,
    ran: Result<ZkBatchResult, ZkFailure>,
) -> Result<ZkBatchResult, ZkFailure> {
    let Err(ZkFailure::Code(code)) = ran else {
        return ran;
    };
    let refusal = PendingZkReply::new(request, Err(code));
    Ok(ZkBatchResult::from_iter([refusal]))
}

/// The result of a read.
pub(super) struct ZkReadResult {
    pub(super) response: Result<ZkResponse, Code>,
    /// The revision at which the read was served.
    pub(super) at: u64,
    /// The newest revision that the result reflects.
    pub(super) shown: u64,
    pub(super) watch: Option<PendingZkWatch>,
}

impl ZkReadResult {
    /// Returns the final result, which is that of `repeat` if this one is older than revision `newest`. A pending watch
    /// that the final result does not set is returned separately.
    pub(super) async fn conclude(
        mut self,
        request: &Request,
        newest: u64,
        repeat: impl Future<Output = Result<ZkReadResult, ZkFailure>>,
    ) -> Result<(ZkReadResult, Option<PendingZkWatch>), ZkFailure> {
        if self.at < newest {
            let watch = self.watch.take();
            self = repeat.await?;
            self.watch = watch;
        }
        let is_set = match &self.response {
            Ok(_) => true,
            Err(code) => matches!(request, Request::Exists(_)) && *code == Code::NoNode,
        };
        let unset = self.watch.take_if(|_| !is_set);
        Ok((self, unset))
    }
}

impl Client {
    pub(super) fn is_super(&self) -> bool {
        acl::is_super(&self.ids)
    }

    pub(super) fn deadline(&self) -> Instant {
        self.tree.deadline(self.session.session_timeout)
    }

    /// Executes a batch. `seen` is the highest revision that the client has seen.
    ///
    /// Each kind of batch has a future of its own, so that a read does not allocate and copy the state of the largest.
    pub(super) fn run(
        self: Arc<Client>,
        run: ZkBatch,
        seen: u64,
    ) -> BoxFuture<'static, FinishedZkBatch> {
        if let Some(refused) = self.unauthenticated(&run) {
            return Box::pin(async move { (run, Ok(self.refuse_unauthenticated(refused).await)) });
        }
        match run {
            ZkBatch::Reads(_) => Box::pin(async move {
                let (permit, deadline) = self.admit(&run).await;
                let ran = self.read_all(run.requests(), seen, deadline).await;
                if let Some(permit) = permit {
                    permit.finish(ran.is_ok());
                }
                (run, self.after_events(ran, deadline).await)
            }),
            ZkBatch::Writes(_) => Box::pin(async move {
                let (permit, deadline) = self.admit(&run).await;
                let ran = self.write_all(run.requests(), deadline).await;
                if let Some(permit) = permit {
                    permit.finish(ran.is_ok());
                }
                (run, self.after_events(ran, deadline).await)
            }),
            // These requests maintain a session and its watches, and skip the gate. The expensive ones have their own queues.
            ZkBatch::Alone(_) => Box::pin(async move {
                let deadline = self.start_clock();
                let request = &run.requests()[0];
                let ran = refused_on_error(request, self.alone(request, seen, deadline).await);
                // A restoration of watches can outlast the first deadline.
                (run, self.after_events(ran, self.deadline()).await)
            }),
        }
    }

    /// Waits at the node's gate, and returns the batch's deadline. A connection runs one batch at a time, so priority
    /// cannot reorder its requests.
    async fn admit(&self, batch: &ZkBatch) -> (Option<AdmissionPermit<'_>>, Instant) {
        // A single deletion may release a lock.
        if matches!(batch.requests(), [only] if matches!(only.request, Request::Delete(_))) {
            self.tree.gate.wait_priority().await;
            return (None, self.start_clock());
        }
        let permit = self.tree.gate.wait().await;
        // A wait at a user's own limit is no load.
        let permit = (!self.accessor.has_cost_limit()).then_some(permit);
        (permit, self.start_clock())
    }

    /// Returns the deadline of a batch that starts now.
    fn start_clock(&self) -> Instant {
        // A full queue hides the client's pings, so only timely responses keep the connection open.
        self.accessor.bound_waits(self.session.session_timeout / 3);
        self.deadline()
    }

    /// Returns a result once all watch events up to the revisions in its responses and missed events have been queued,
    /// because those events must be sent first.
    async fn after_events(
        &self,
        ran: Result<ZkBatchResult, ZkFailure>,
        deadline: Instant,
    ) -> Result<ZkBatchResult, ZkFailure> {
        let ran = ran?;
        let shown = ran.replies.iter().map(|reply| reply.shown).max();
        let shown = shown.max(ran.notifications.iter().map(|it| it.revision).max());
        if let Some(shown) = shown.filter(|shown| *shown > 0 && self.reader.watches()) {
            let reached = timeout_at(deadline, self.tree.lane.reach(shown)).await;
            reached.map_err(|_| {
                ZkFailure::Disconnect("timed out waiting for watch events".to_owned())
            })?;
        }
        Ok(ran)
    }

    /// Executes reads concurrently. They may be served out of order, so a read that is older than an earlier response
    /// is repeated.
    async fn read_all(
        &self,
        requests: &[PipelinedRequest],
        seen: u64,
        deadline: Instant,
    ) -> Result<ZkBatchResult, ZkFailure> {
        let found = match requests {
            [requests] => vec![self.read(&requests.request, seen, deadline).await?],
            requests => {
                let reads = requests.iter();
                try_join_all(reads.map(|requests| self.read(&requests.request, seen, deadline)))
                    .await?
            }
        };
        let (mut newest, mut replies) = (seen, Vec::with_capacity(found.len()));
        for (requests, first) in requests.iter().zip(found) {
            let request = &requests.request;
            if built_in::is_missing(request, &first.response) {
                newest = newest.max(built_in::recreate(&self.tree, deadline).await?);
            }
            let repeat = async move { self.look(request, newest, deadline).await };
            let (found, unset) = first.conclude(request, newest, repeat).await?;
            if let Some(watch) = unset {
                self.tree.lane.table().give_up(&self.reader, watch);
            }
            newest = newest.max(found.shown);
            replies.push(PendingZkReply {
                shown: found.shown,
                watch: found.watch,
                ..PendingZkReply::new(requests, found.response)
            });
        }
        Ok(replies.into_iter().collect())
    }

    async fn alone(
        &self,
        pipelined: &PipelinedRequest,
        seen: u64,
        deadline: Instant,
    ) -> Result<ZkBatchResult, ZkFailure> {
        let mut ran = ZkBatchResult::default();
        let response = match &pipelined.request {
            Request::SetWatches(set) => {
                return self.set_watches(pipelined, set, None, deadline).await;
            }
            Request::SetWatches2(set) => {
                return self
                    .set_watches(pipelined, &set.once, Some(set), deadline)
                    .await;
            }
            Request::AddWatch(watch) => self.add_watch(watch, seen, deadline).await?,
            Request::CheckWatches(watch) => self.has_watch(watch, false),
            Request::RemoveWatches(watch) => self.has_watch(watch, true),
            Request::Auth(auth) => ran.authenticated(self.identify(auth).await),
            Request::Sasl(token) => ran.authenticated(self.sasl_step(token, deadline).await?),
            Request::Ping => Ok(ZkResponse::Empty),
            Request::Close => return self.close(pipelined, deadline).await,
            Request::WhoAmI => Ok(self.who_am_i()),
            Request::Reconfig(_) => Err(Code::ReconfigDisabled),
            _ => Err(Code::Unimplemented),
        };
        ran.replies.push(PendingZkReply::new(pipelined, response));
        Ok(ran)
    }

    /// Ends the session and the connection.
    async fn close(
        &self,
        request: &PipelinedRequest,
        deadline: Instant,
    ) -> Result<ZkBatchResult, ZkFailure> {
        // Revoke as the system, so that the ephemeral znodes are deleted regardless of the client's permissions.
        let accessor = self.tree.accessor.as_system();
        match accessor.revoke(self.session.id, deadline).await {
            Ok(_) => {
                self.accessor
                    .record_action("close_session", Some(self.session.id))
                    .await
            }
            Err(LeaseError::NotFound) => {}
            // The node has stopped renewing the session, so no error may leave the connection open.
            Err(error) => return Err(ZkFailure::Store(error.to_string())),
        }
        let reply = PendingZkReply {
            // The events of all deletions, which can take several revisions, precede the response.
            shown: accessor.highest().0,
            ..PendingZkReply::new(request, Ok(ZkResponse::Empty))
        };
        Ok(ZkBatchResult {
            ends: true,
            ..ZkBatchResult::from_iter([reply])
        })
    }

    /// Returns the client without the permissions and the limits of its Caucus user. ACLs still apply.
    pub(super) fn as_system(&self) -> Client {
        Client {
            accessor: self.accessor.as_system(),
            ..self.clone()
        }
    }

    async fn add_watch(
        &self,
        watch: &WatchOf,
        seen: u64,
        deadline: Instant,
    ) -> Result<Result<ZkResponse, Code>, ZkFailure> {
        let kind = match watch.kind {
            0 => ZkWatchKind::Persistent,
            1 => ZkWatchKind::Recursive,
            _ => return Ok(Err(Code::BadArguments)),
        };
        self.accessor.charge_request(None, false)?;
        self.tree.lane.ensure_started(deadline).await?;
        // Changes from before this request do not trigger the watch.
        let now = self.accessor.granted(deadline).await?;
        let lane = &self.tree.lane;
        lane.table()
            .add(&self.reader, &watch.path, kind, now.0.max(seen))?;
        Ok(Ok(ZkResponse::Number(0)))
    }

    fn has_watch(&self, watch: &WatchOf, removes: bool) -> Result<ZkResponse, Code> {
        let kinds: &[ZkWatchKind] = match watch.kind {
            1 => &[ZkWatchKind::Child],
            2 => &[ZkWatchKind::Data],
            3 => &[
                ZkWatchKind::Child,
                ZkWatchKind::Data,
                ZkWatchKind::Persistent,
                ZkWatchKind::Recursive,
            ],
            4 => &[ZkWatchKind::Persistent],
            5 => &[ZkWatchKind::Recursive],
            _ => return Err(Code::BadArguments),
        };
        let lane = &self.tree.lane;
        match lane.table().has(&self.reader, &watch.path, kinds, removes) {
            true => Ok(ZkResponse::Empty),
            false => Err(Code::NoWatcher),
        }
    }
}
