//! The destination side of a vnode move.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::move_call::Call;
use caucus_api::shard::move_stepped::Result as Stepped;
use caucus_api::shard::{Adopt, Content, MoveCall, MoveStepped, RequestId, Take, Write};
use caucus_api::{CommandBody, Failure, ReplyBody, WriteAction};
use caucus_state::{MoveStep, copy_checkpoint};
use caucus_sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::failure::engine_failure;
use crate::replica::LocalReplica;
use crate::throttle::Urgency;
use crate::txn::TxnCoordinator;

/// The number of entries by which the slowest replica may lag before the sender is throttled. Without this backpressure
/// the replica would need one snapshot after another. Most of the entries are move parts of 256 KiB.
const BEHIND_MAX: u64 = 128;
/// The maximum throttling delay. The sender treats a leader that is silent for longer as lost.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// The interval between checks of the slowest replica.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Orders the parts of a sender. Several parts are in flight at a time and may arrive out of order.
struct PartOrder {
    /// The current sender, and the number of its next part that may enter the log.
    next: watch::Sender<(u64, u64)>,
}

impl PartOrder {
    /// Starts the part sequence of a new sender.
    fn begin(&self, sender: u64) {
        self.next.send_if_modified(|next| {
            let is_new = next.0 != sender;
            if is_new {
                *next = (sender, 0);
            }
            is_new
        });
    }

    /// Waits until all earlier parts have entered the log. A newly elected leader does not know the sender; the state
    /// machine then rejects parts that arrive early.
    async fn reach(&self, sender: u64, part: u64) {
        let is_next = |next: &(u64, u64)| next.0 != sender || next.1 >= part;
        // Cannot fail: `self` holds the channel's sender.
        _ = self.next.subscribe().wait_for(is_next).await;
    }

    fn pass(&self, sender: u64, part: u64) {
        self.next.send_if_modified(|next| {
            let is_new = next.0 != sender || next.1 <= part;
            if is_new {
                *next = (sender, part + 1);
            }
            is_new
        });
    }
}

/// Receives the vnodes that other groups send to one replica.
pub(crate) struct MoveReceiver {
    replica: Arc<LocalReplica>,
    txns: TxnCoordinator,
    parts: PartOrder,
}

impl MoveReceiver {
    pub(crate) fn new(replica: Arc<LocalReplica>, txns: TxnCoordinator) -> MoveReceiver {
        let next = watch::Sender::new((0, 0));
        MoveReceiver {
            replica,
            txns,
            parts: PartOrder { next },
        }
    }

    /// Handles a request from the source group's leader.
    pub(crate) async fn receive(
        self: Arc<Self>,
        request: MoveCall,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        let begun = Instant::now();
        let stepped = timeout_at(deadline, self.step(request, deadline)).await;
        let (stepped, checkpoint) = stepped.unwrap_or(Err(Failure::Deadline { unknown: true }))?;
        let throttle = &self.replica.throttle;
        let pause = throttle.pause_after(begun.elapsed(), Urgency::Low);
        Ok(ReplyBody::MoveStepped(MoveStepped {
            result: stepped.into(),
            pause_ms: u32::try_from(pause.as_millis()).unwrap_or(u32::MAX),
            checkpoint,
        }))
    }

    async fn step(
        &self,
        request: MoveCall,
        deadline: Instant,
    ) -> Result<(Stepped, Bytes), Failure> {
        let stepped = match request.call {
            Some(Call::Adopt(adopt)) => return self.adopt(adopt).await,
            Some(Call::Content(content)) => self.propose_content(content).await,
            Some(Call::Take(number)) => match self.txns.take_vnodes(number, deadline).await {
                Ok(()) => Ok(Stepped::Done),
                Err(Failure::Conflict) => Ok(Stepped::Refused),
                Err(failure) => Err(failure),
            },
            None => Err(Failure::Invalid("unknown move step".to_owned())),
        };
        Ok((stepped?, Bytes::new()))
    }

    /// Accepts a new sender, and returns the checkpoint at which it continues, if any.
    async fn adopt(&self, adopt: Adopt) -> Result<(Stepped, Bytes), Failure> {
        let term = self.replica.confirm().await?;
        let entry = CommandBody::Adopt(adopt.clone());
        let stepped = stepped(self.replica.propose(term, entry).await?.take());
        if stepped == Stepped::Done {
            self.parts.begin(adopt.sender);
        }
        if stepped != Stepped::Done || !adopt.resumes {
            return Ok((stepped, Bytes::new()));
        }
        let view = self.replica.published.view();
        let kept = copy_checkpoint(&*view.engine.snapshot(), view.storage, &adopt);
        Ok((
            stepped,
            kept.map_err(engine_failure)?.ok_or(Failure::Conflict)?,
        ))
    }

    /// Proposes a part. No leadership confirmation is needed, because only the leader can commit the entry.
    async fn propose_content(&self, mut content: Content) -> Result<Stepped, Failure> {
        self.replica.check_space()?;
        let (sender, part) = (content.sender, content.number);
        let is_urgent = std::mem::take(&mut content.urgent);
        self.parts.reach(sender, part).await;
        let leadership = self.replica.group.leadership();
        (content.time_ms, _) = self.replica.idempotency_time(leadership.term);
        let content = CommandBody::Content(content);
        let response = self.replica.begin(leadership.term, content).await?;
        self.parts.pass(sender, part);
        let taken_in = stepped(response.await?.take());
        let until = Instant::now() + WAIT_MAX;
        while !is_urgent && self.replica.group.behind() > BEHIND_MAX && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
        }
        Ok(taken_in)
    }
}

pub(crate) fn stepped(step: Option<MoveStep>) -> Stepped {
    match step {
        Some(MoveStep::Done) => Stepped::Done,
        Some(MoveStep::More) => Stepped::More,
        Some(MoveStep::Refused) | None => Stepped::Refused,
    }
}

impl TxnCoordinator {
    /// Takes ownership of fully copied vnodes at a new revision. Fails with `Conflict` if the copy is incomplete.
    pub(crate) async fn take_vnodes(&self, number: u64, deadline: Instant) -> Result<(), Failure> {
        let take = Write {
            id: Some(RequestId::default()),
            action: Some(WriteAction::Take(Take { r#move: number })),
            ..Write::default()
        };
        self.propose_step(take, deadline).await.map(drop)
    }
}
