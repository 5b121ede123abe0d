//! The placement service of one replica: the node's handle to it, and the handler for peer links.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use caucus_api::placement::{Backing, Request, Response};
use caucus_peer::{Frame, Handler, Link, Service};
use caucus_raft::{Group, Leadership};
use prost::Message;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::controller::Controller;
use crate::operate::accounts::AckedAccountVersions;
use crate::oracle::Oracle;
use crate::parts::PlacementParts;
use crate::planner::PlannerLimits;
use crate::reports::Reports;
use crate::requests::{self, ClassifiedRequest};
use crate::times::{self, PendingMarks};
use crate::view::CatalogView;

/// The maximum number of in-flight requests from peer links, including those waiting for a map. Oracle requests have
/// their own queue.
const REQUESTS_MAX: usize = 8192;

/// A running placement service, on a leader or a follower.
pub struct Placement {
    /// A weak self-reference for spawned tasks.
    me: Weak<Placement>,
    pub(crate) group: Group,
    pub(crate) view: Arc<CatalogView>,
    pub(crate) oracle: Oracle,
    pub(crate) pending_marks: Arc<PendingMarks>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) limits: PlannerLimits,
    pub(crate) acked_versions: AckedAccountVersions,
    /// The peer addresses of the initial members, used until they register.
    pub(crate) seeds: BTreeMap<u32, String>,
    permits: Arc<Semaphore>,
    paused: watch::Sender<bool>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Placement {
    /// Starts the oracle and the controller. Both are idle until this replica becomes the leader.
    pub fn start(parts: PlacementParts) -> Arc<Placement> {
        let tasks = TaskTracker::new();
        let (paused, is_paused) = watch::channel(false);
        let reports = Arc::new(Reports::new(
            parts.view.clone(),
            caucus_ring::ReplicaId(parts.group.replica()),
            parts.clock.clone(),
            parts.liveness,
            parts.limits,
            parts.leader_zone.clone(),
        ));
        let pending_marks = Arc::new(PendingMarks::new(parts.unix_ms));
        let oracle = Oracle::start(&parts, pending_marks.clone(), &tasks);
        let recorder = times::record(
            pending_marks.clone(),
            parts.group.clone(),
            parts.view.clone(),
        );
        tasks.spawn(parts.shutdown.clone().run_until_cancelled_owned(recorder));
        let controller = Controller::new(&parts, reports.clone(), is_paused);
        tasks.spawn(controller.run(parts.shutdown.clone()));
        let seeds = parts.voters.into_iter();
        Arc::new_cyclic(|me| Placement {
            me: me.clone(),
            group: parts.group,
            view: parts.view,
            oracle,
            pending_marks,
            reports,
            limits: parts.limits,
            acked_versions: AckedAccountVersions::default(),
            seeds: seeds.map(|voter| (voter.node, voter.peer_addr)).collect(),
            permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
            paused,
            tasks,
            shutdown: parts.shutdown,
        })
    }

    /// Serves an in-process request, exactly as if it had arrived over a link.
    pub async fn handle(&self, request: Request) -> Response {
        match requests::sort(request) {
            Ok(ClassifiedRequest::Oracle(wanted, backing)) => {
                let (sender, answer) = oneshot::channel();
                self.call_oracle(wanted, backing, move |response| {
                    // The caller may have stopped waiting.
                    let _ = sender.send(response);
                });
                answer
                    .await
                    .unwrap_or_else(|_| requests::unavailable("the service has shut down"))
            }
            Ok(ClassifiedRequest::Other(task)) => self.answer(task).await,
            Err(invalid) => invalid,
        }
    }

    /// Subscribes to this replica's view of the group's leadership.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.group.watch_leadership()
    }

    /// Returns this replica's current vote for an oracle request; see [`Group::backing`].
    pub fn backing(&self) -> Option<Backing> {
        let caucus_raft::Backing { term, replica } = self.group.backing()?;
        Some(Backing { term, replica })
    }

    /// Returns the oracle's term and its last granted revision, if this replica believes that it leads. The revision was
    /// granted, but a newer leader may have granted higher ones.
    pub fn unconfirmed_last_granted(&self) -> Option<(u64, u64)> {
        let leads = self.group.leadership().here;
        leads.then(|| self.oracle.unconfirmed_last())?
    }

    /// Returns this replica's Raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Returns the locally applied catalog.
    pub fn view(&self) -> &Arc<CatalogView> {
        &self.view
    }

    /// Pauses the controller before its next step, or resumes it.
    pub fn pause(&self, paused: bool) {
        self.paused.send_replace(paused);
    }

    /// Stops this placement service while the node keeps running.
    pub async fn end(&self) {
        self.shutdown.cancel();
        self.stopped().await;
    }

    /// Completes after shutdown, once the last task has finished.
    pub async fn stopped(&self) {
        self.shutdown.cancelled().await;
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Returns a strong self-reference, or `None` while the last handle is being dropped.
    pub(crate) fn me(&self) -> Option<Arc<Placement>> {
        self.me.upgrade()
    }

    fn take(&self, link: &Arc<Link>, frame: Frame, request: Request) {
        let to = link.clone();
        let sorted = match requests::sort(request) {
            Ok(ClassifiedRequest::Oracle(wanted, backing)) => {
                return self.call_oracle(wanted, backing, move |response| {
                    reply(&to, &frame, &response)
                });
            }
            Ok(ClassifiedRequest::Other(sorted)) => sorted,
            Err(invalid) => return reply(link, &frame, &invalid),
        };
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            let busy = requests::unavailable("too many requests in flight");
            return reply(link, &frame, &busy);
        };
        let (Some(this), shutdown) = (self.me(), self.shutdown.clone()) else {
            return;
        };
        self.tasks.spawn(async move {
            tokio::select! {
                response = this.answer(sorted) => reply(&to, &frame, &response),
                () = to.gone() => {}
                () = shutdown.cancelled() => {}
            }
            drop(permit);
        });
    }
}

impl Handler for Placement {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        let ours = Service::from_number(frame.service) == Some(Service::Placement);
        if !ours || frame.is_reply() {
            return;
        }
        match Request::decode(frame.body.clone()) {
            Ok(request) => self.take(link, frame, request),
            Err(error) => {
                let invalid = requests::invalid(format!("failed to decode: {error}"));
                reply(link, &frame, &invalid);
            }
        }
    }
}

fn reply(link: &Link, frame: &Frame, response: &Response) {
    // `send_now` closes a link that cannot keep up, and the caller retries on a new one.
    let _ = link.send_now(frame.reply(Bytes::from(response.encode_to_vec())));
}
