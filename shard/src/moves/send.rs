//! The source side of a vnode move.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::CopyReport;
use caucus_api::placement::move_report::Step;
use caucus_api::placement::move_status::State;
use caucus_api::shard::move_call::Call;
use caucus_api::shard::move_stepped::Result as Stepped;
use caucus_api::shard::{Adopt, Content, Freeze, MoveCall, MoveStepped};
use caucus_api::{CommandBody, Failure, ReplyBody, RequestBody};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_ring::{ClusterMap, VnodeMove, VnodeRanges};
use caucus_state::MovingKeys;
use caucus_state::departure::{CopyCheckpoint, Departure, unpacked_bytes};
use caucus_sync::atomic::Ordering;
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::leases::LeaseRegistrations;
use super::pace::CopyPace;
use super::{Mover, REQUEST_TIMEOUT, RETRY_DELAY, no_placement};
use crate::failure::engine_failure;
use crate::throttle::Urgency;
use crate::txn::TxnCoordinator;

/// The vnodes are frozen once a pass has copied no more than this, and more than half as much as the pass before it.
const LAST_BYTES: usize = 256 << 10;
/// After a pass of at most this size, a further one would not shorten the freeze.
const SMALL_PASS_BYTES: usize = 16 << 10;
/// A group that serves writes freezes only after this many consecutive quick passes, with this interval between them.
const QUICK_PASSES: usize = 3;
const QUICK_PASS_INTERVAL: Duration = Duration::from_millis(20);
/// Once little remains to be copied, passes do not count toward [`PASSES_MAX`] for this long. A flush can take a second.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(2);
/// The time for which the requests that waited during the freeze have the nodes to themselves, before the source group
/// starts to delete the moved keys.
const DROP_DELAY: Duration = Duration::from_millis(100);
/// The vnodes are also frozen after this many passes, because they change as fast as they are copied.
const PASSES_MAX: usize = 20;
/// The number of passes that send small parts during writes. Later ones send full parts, so that the copy catches up.
const GENTLE_PASSES: usize = 4;
/// The maximum freeze time. A move that has not finished by then restarts.
const FREEZE_MAX: Duration = Duration::from_millis(1500);
/// The limit doubles this often if the groups themselves are too slow for it, because the move would otherwise restart forever.
const FREEZE_DOUBLINGS_MAX: u64 = 2;
/// The maximum wait for lock holders and ending leases behind the freeze gate. A rejected write also waits for the freeze,
/// and must then finish within the default request timeout of 5 s. Only a doubled freeze exceeds that timeout.
const GATE_WAIT_MAX: Duration = Duration::from_secs(2);
/// After this many failed registrations, the first freeze already closes the gate. Leases that end often cause such
/// failures, and so does an unavailable lease home.
const GATE_AFTER_FAILURES: usize = 5;
/// The gate stays open for this long after it has not helped, for example because a coordinator is unavailable.
const GATE_BACKOFF: Duration = Duration::from_secs(15);
/// The backoff after a move was aborted because the destination lacks disk space.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(10);
/// The maximum number of parts in flight while the vnodes are frozen, or while the copy is behind.
const PARTS_MAX: usize = 4;
/// After a copy has fallen behind, another part of the same vnodes is copied at full speed if it starts within this time.
const STAYS_BEHIND_FOR: Duration = Duration::from_secs(60);
/// The interval of progress messages in the log.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// One move, driven by the source group's leader.
pub(super) struct Sender<'a> {
    mover: &'a Mover,
    term: u64,
    number: u64,
    known: &'a VnodeMove,
    /// The sender id from [`Mover::next_sender`].
    name: u64,
    /// The number of the next part.
    part: u64,
    /// Set while the vnodes are served; the copy is not paced during the freeze.
    pace: Option<CopyPace>,
    /// Whether the source group served writes during the last pass before the freeze.
    is_busy: bool,
    /// The in-flight parts, which resolve to their result and latency.
    sent: JoinSet<(Result<MoveStepped, Failure>, Duration)>,
    leases: LeaseRegistrations<'a>,
    /// The group's voters when this sender began. Its checkpoints name them.
    voters: Vec<u64>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(
        mover: &'a Mover,
        map: &'a ClusterMap,
        term: u64,
        number: u64,
        known: &'a VnodeMove,
    ) -> Sender<'a> {
        Sender {
            mover,
            term,
            number,
            known,
            name: 0,
            part: 0,
            pace: None,
            is_busy: false,
            sent: JoinSet::new(),
            leases: LeaseRegistrations::new(&mover.txns, map, known),
            voters: Vec::new(),
        }
    }

    /// Resumes the move from its current state.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let here = self.mover.replica.published.view().moves.clone();
        let is_flipped = match here.frozen.contains_key(&self.number) {
            _ if self.known.is_flipped => true,
            // An earlier attempt froze the vnodes and may have requested the flip.
            true => self.roll_back(Step::Again).await?,
            false => self.copy_and_flip().await?,
        };
        match is_flipped {
            true => self.complete().await,
            // The move was cancelled, or restarted under a new number that the next map shows.
            false => Ok(()),
        }
    }

    /// Copies the vnodes, the last pass while they are frozen. Returns whether ownership flipped to the destination.
    async fn copy_and_flip(&mut self) -> Result<bool, Failure> {
        let (copy, gate) = match self.prepare_freeze().await {
            Err(Failure::NoSpace(_)) => return self.give_up().await,
            copy => copy?,
        };
        planted::at(planted::MOVE_COPIED);
        let begun = Instant::now();
        let doublings = self.mover.slow_freezes.swap(0, Ordering::Relaxed);
        let finished = timeout(FREEZE_MAX * (1 << doublings), self.finish(copy)).await;
        drop(gate);
        // A lock holder or a lease's home may be unavailable, and its outage must not prolong the freeze.
        if finished.is_err() && !self.has_lock_holder() && !self.leases.is_incomplete {
            let doublings = FREEZE_DOUBLINGS_MAX.min(doublings + 1);
            self.mover.slow_freezes.store(doublings, Ordering::Relaxed);
        }
        match finished {
            Ok(Ok(())) => *self.gates_from() = None,
            Ok(Err(_)) | Err(_) => _ = self.gates_from().get_or_insert(begun),
        }
        if let Ok(Err(Failure::NoSpace(_))) = finished {
            return self.give_up().await;
        }
        let flipped = match &finished {
            Ok(Ok(())) => {
                caucus_sync::invariant!(
                    self.part > 0 && self.sent.is_empty(),
                    "a Flip requires that the target group has acknowledged every part (shard/protocols/moves.md)"
                );
                planted::at(planted::MOVE_FLIPPING);
                let flip = self.mover.placement.step_move(self.number, Step::Flip);
                flip.await == Some(State::Flipped)
            }
            Ok(Err(_)) | Err(_) => false,
        };
        if !flipped && !self.roll_back(Step::Again).await? {
            tracing::info!(number = self.number, ?finished, "restarting a vnode move");
            BackgroundTask::VnodeMove.retries(format_args!("move {} restarts", self.number));
            return Ok(false);
        }
        let meters = &self.mover.replica.meters;
        meters.move_still.record(begun.elapsed().as_secs_f64());
        Ok(true)
    }

    fn gates_from(&self) -> MutexGuard<'_, Option<Instant>> {
        let from = &self.mover.gates_from;
        from.lock().expect("the mutex is not poisoned")
    }

    /// Copies most of the data. If a freeze has failed or is likely to fail, the copy continues behind the freeze gate until
    /// no lock holder and no unregistered lease remains. The result then includes the gate's guard.
    async fn prepare_freeze(&mut self) -> Result<(Departure, Option<Arc<VnodeRanges>>), Failure> {
        let mut copy = self.copy_while_serving().await?;
        if self.leases.failures >= GATE_AFTER_FAILURES {
            self.gates_from().get_or_insert_with(Instant::now);
        }
        if self.gates_from().is_none_or(|from| Instant::now() < from) {
            return Ok((copy, None));
        }
        let (replica, deadline) = (&self.mover.replica, Instant::now() + GATE_WAIT_MAX);
        *self.gates_from() = Some(deadline + GATE_BACKOFF);
        let vnodes = self.known.vnodes.clone();
        let gate = replica.freeze_gate.close(vnodes, deadline + FREEZE_MAX);
        // A write that is still in flight afterwards can only fail the freeze.
        _ = timeout(GATE_WAIT_MAX, replica.inflight.on_everything().ended()).await;
        loop {
            let has_lock_holder = self.has_lock_holder();
            self.next_pass(&mut copy, false)?;
            if let Some(pace) = &mut self.pace {
                pace.begin_pass(false);
            }
            (copy, _) = self.pass(copy, false).await?;
            self.arrived(0).await?;
            let is_ready = self.leases.register(&copy).await && !has_lock_holder;
            if is_ready || Instant::now() >= deadline {
                return Ok((copy, Some(gate)));
            }
            sleep(QUICK_PASS_INTERVAL).await;
        }
    }

    /// Whether a freeze would have to wait for a prepared transaction.
    fn has_lock_holder(&self) -> bool {
        let (published, vnodes) = (&self.mover.replica.published, &self.known.vnodes);
        let (view, attempts) = (published.view(), published.prepared().all());
        view.scope.routing.as_ref().is_some_and(|routing| {
            let moving = MovingKeys { vnodes, routing };
            attempts.iter().any(|it| moving.are_held_by(it))
        })
    }

    /// Aborts a move whose destination lacks disk space. Backs off, because the same move may be planned again
    /// immediately.
    async fn give_up(&self) -> Result<bool, Failure> {
        let is_flipped = self.roll_back(Step::Abort).await?;
        if !is_flipped {
            sleep(NO_SPACE_PAUSE).await;
        }
        Ok(is_flipped)
    }

    /// Rolls the move back unless ownership has already flipped. Returns whether it has flipped.
    async fn roll_back(&self, step: Step) -> Result<bool, Failure> {
        loop {
            match self.mover.placement.step_move(self.number, step).await {
                Some(State::Flipped) => return Ok(true),
                Some(_) => {
                    let thaw = CommandBody::Thaw(self.number);
                    return self.mover.settle(self.term, thaw).await.map(|()| false);
                }
                None => {
                    let leadership = self.mover.replica.group.leadership();
                    if !leadership.here || leadership.term != self.term {
                        return Err(no_placement());
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Completes a flipped move: the destination starts serving the vnodes, and the source drops them.
    async fn complete(&mut self) -> Result<(), Failure> {
        planted::at(planted::MOVE_FLIPPED);
        // The destination has all data, unless another source leader has restarted the copy in the meantime.
        while self.call_leader(Call::Take(self.number)).await?.result() != Stepped::Done {
            let copy = self.copy_while_serving().await?;
            self.finish(copy).await?;
        }
        planted::at(planted::MOVE_TAKEN);
        if self.is_busy {
            sleep(DROP_DELAY).await;
        }
        // An outdated map repeats these steps for a move that has ended. Its vnodes must not count again.
        let here = self.mover.replica.published.view().moves.clone();
        let is_first = here.frozen.contains_key(&self.number);
        self.mover
            .purge(self.term, self.number, self.is_busy)
            .await?;
        planted::at(planted::MOVE_DROPPED);
        if is_first {
            let moved = self.known.vnodes.homes().len() as u64;
            self.mover.replica.meters.moved_vnodes.increment(moved);
        }
        match self.mover.placement.step_move(self.number, Step::End).await {
            Some(_) => Ok(()),
            None => Err(no_placement()),
        }
    }

    /// Becomes the destination's sender, and returns the checkpoint of the copy that it has kept.
    async fn adopt(&mut self, resumes: bool) -> Result<Bytes, Failure> {
        self.name = self.mover.next_sender(self.term);
        self.part = 0;
        // Parts that were sent under the previous sender id are obsolete.
        self.sent = JoinSet::new();
        let adopt = Adopt {
            r#move: self.number,
            vnodes: self.known.vnodes.to_packed().into(),
            sender: self.name,
            resumes,
        };
        loop {
            let response = self.call_leader(Call::Adopt(adopt.clone())).await?;
            if response.result() == Stepped::Done {
                planted::at(planted::MOVE_ADOPTED);
                return Ok(response.checkpoint);
            }
        }
    }

    /// Starts the first pass, and returns whether it resumes the copy of an earlier sender.
    async fn begin_copy(&mut self) -> Result<(Departure, bool), Failure> {
        let replica = &self.mover.replica;
        let members = replica.group.members();
        let members = members.ok_or(Failure::NotLeader { leader: None })?;
        self.voters = Vec::from_iter(members.voters);
        let (number, groups) = (self.number, (replica.group.id(), self.known.to.0));
        let mut may_resume = true;
        loop {
            let kept = self.adopt(std::mem::take(&mut may_resume)).await?;
            *replica.move_progress() = CopyReport {
                change: number,
                sender: self.name,
                bytes: 0,
                is_resumed: !kept.is_empty(),
            };
            let view = replica.published.view();
            let routing = view.scope.routing.clone();
            let routing = routing.ok_or(Failure::Moved { epoch: 0 })?;
            let mut copy = Departure::new(self.known.vnodes.clone(), routing, groups, &view);
            if kept.is_empty() {
                return Ok((copy, false));
            }
            if let Ok(checkpoint) = CopyCheckpoint::decode(kept)
                && checkpoint.voters == self.voters
                && copy.resume(checkpoint).map_err(engine_failure)?
            {
                tracing::info!(number, "resuming the copy of a vnode move");
                return Ok((copy, true));
            }
        }
    }

    /// Copies most of the data while the vnodes are served.
    async fn copy_while_serving(&mut self) -> Result<Departure, Failure> {
        let (mut copy, mut is_resumed) = self.begin_copy().await?;
        let published = &self.mover.replica.published;
        // If each new leader began gently, a copy that is catching up would lose what the previous one has gained.
        let is_behind = self.was_behind() || copy.is_catching_up();
        self.pace = Some(CopyPace::new(published.view().highest, is_behind));
        // A gentle copy may have failed because its history filled the disk, so a repeated one yields less.
        let is_repeated =
            self.mover.last_copied.swap(self.number, Ordering::Relaxed) == self.number;
        let (mut before, mut quick, mut number, mut short_since) = (usize::MAX, 0, 0, None);
        loop {
            if let Some(pace) = &mut self.pace {
                pace.begin_pass(number == 0 && !is_repeated);
                pace.unqueued_bytes = if before <= LAST_BYTES { LAST_BYTES } else { 0 };
            }
            let bytes;
            (copy, bytes) = self
                .pass(copy, number < GENTLE_PASSES && !is_repeated)
                .await?;
            self.arrived(0).await?;
            let is_quick = self.end_pass();
            let is_registered = self.leases.register(&copy).await;
            // The frozen pass copies what changes during the last served one, so passes continue while they shrink.
            let is_short = bytes <= SMALL_PASS_BYTES || bytes <= LAST_BYTES && bytes > before / 2;
            // A resumed pass says nothing about the changes since its checkpoint.
            let is_short = !std::mem::take(&mut is_resumed) && is_short;
            before = bytes;
            let highest = published.view().highest;
            self.is_busy = (self.pace.as_mut()).is_some_and(|it| it.is_serving_writes(highest));
            let is_quiet = is_short && is_quick && !self.is_flushing_under_load().await;
            quick = if is_quiet { quick + 1 } else { 0 };
            let short_for =
                is_short.then(|| short_since.get_or_insert_with(Instant::now).elapsed());
            number += usize::from(short_for.is_none_or(|time| time >= QUIET_WAIT_MAX));
            let quick_min = if self.is_busy { QUICK_PASSES } else { 1 };
            if is_registered && quick >= quick_min || number == PASSES_MAX {
                return Ok(copy);
            } else if !is_registered {
                // The keys of leases that are ending will be deleted soon.
                sleep(RETRY_DELAY).await;
            } else if bytes <= SMALL_PASS_BYTES {
                sleep(QUICK_PASS_INTERVAL).await;
            }
            self.next_pass(&mut copy, false)?;
        }
    }

    /// Whether the group serves writes while its node flushes or compacts, which would prolong a freeze.
    async fn is_flushing_under_load(&self) -> bool {
        if !self.is_busy {
            return false;
        }
        let replica = &self.mover.replica;
        let jobs = replica.blocking(|engine| engine.stats().background_jobs);
        jobs.await.is_ok_and(|jobs| jobs > 0)
    }

    /// Whether a recent copy of the same vnodes has fallen behind. The ranges of a split move one after another.
    fn was_behind(&self) -> bool {
        let behind = self.mover.behind.lock().expect("the mutex is not poisoned");
        behind.as_ref().is_some_and(|(vnodes, at)| {
            vnodes == self.known.vnodes.vnodes() && at.elapsed() < STAYS_BEHIND_FOR
        })
    }

    /// Ends a pass before the freeze, and returns whether it was quick.
    fn end_pass(&mut self) -> bool {
        let Some(pace) = &mut self.pace else {
            return true;
        };
        let took = pace.end_pass();
        if pace.is_behind() {
            let behind = (self.known.vnodes.vnodes().clone(), Instant::now());
            *self.mover.behind.lock().expect("the mutex is not poisoned") = Some(behind);
        }
        pace.is_quick(took)
    }

    /// Freezes the vnodes and copies the remaining data.
    async fn finish(&mut self, mut copy: Departure) -> Result<(), Failure> {
        self.pace = None;
        let freeze = Freeze {
            r#move: self.number,
            vnodes: self.known.vnodes.to_packed().into(),
        };
        let freeze = CommandBody::Freeze(freeze);
        self.mover.settle(self.term, freeze).await?;
        planted::at(planted::MOVE_FROZEN);
        self.next_pass(&mut copy, true)?;
        // The last part also marks the copy as complete, which saves a log entry.
        let mut last = None;
        loop {
            let part;
            (copy, part) = self.read_part(copy, false).await?;
            let Some(part) = part else { break };
            if let Some(earlier) = last.replace(part) {
                self.send(earlier).await?;
            }
        }
        if !self.leases.register(&copy).await {
            return Err(Failure::Conflict);
        }
        let end = copy.end().map_err(engine_failure)?;
        self.send(Content {
            compacted: end.compacted,
            omitted_through: end.omitted_through,
            history_floor: end.history_floor,
            request_floor: end.request_floor,
            complete: end.complete,
            ..last.unwrap_or_default()
        })
        .await?;
        self.arrived(0).await
    }

    fn next_pass(&self, copy: &mut Departure, is_last: bool) -> Result<(), Failure> {
        let more = copy.start_next_pass(is_last, &self.mover.replica.published.view());
        match more.map_err(engine_failure)? {
            true => Ok(()),
            false => Err(Failure::Unavailable {
                reason: "the copy restarts, because low disk space or a physical compaction has removed its history"
                    .to_owned(),
                unknown: false,
            }),
        }
    }

    /// Runs one pass before the freeze, and returns the number of bytes sent.
    async fn pass(
        &mut self,
        mut copy: Departure,
        may_yield: bool,
    ) -> Result<(Departure, usize), Failure> {
        let (mut bytes, mut report_at) = (0, Instant::now() + REPORT_EVERY);
        loop {
            if Instant::now() >= report_at {
                let (number, to_group) = (self.number, self.known.to.0);
                tracing::info!(number, to_group, copied_bytes = bytes, "moving vnodes");
                report_at = Instant::now() + REPORT_EVERY;
            }
            let highest = self.mover.replica.published.view().highest;
            self.mover.replica.throttle.note_revision(highest);
            let yields = |pace: &mut CopyPace| pace.is_serving_writes(highest) && !pace.is_behind();
            let is_gentle = may_yield && self.pace.as_mut().is_some_and(yields);
            let part;
            (copy, part) = self.read_part(copy, is_gentle).await?;
            let Some(mut content) = part else {
                return Ok((copy, bytes));
            };
            bytes += unpacked_bytes(&content);
            content.checkpoint = copy.checkpoint(self.voters.clone()).encode_to_vec().into();
            self.send(content).await?;
        }
    }

    /// Reads the next part, or `None` at the end of the pass.
    async fn read_part(
        &self,
        mut copy: Departure,
        is_gentle: bool,
    ) -> Result<(Departure, Option<Content>), Failure> {
        copy.advance_time(&self.mover.replica.published.view());
        let read = self
            .mover
            .replica
            .blocking(move |_| (copy.read(is_gentle), copy));
        let (part, copy) = read.await?;
        Ok((copy, part.map_err(engine_failure)?))
    }

    /// Sends the next part as soon as the in-flight window allows.
    async fn send(&mut self, content: Content) -> Result<(), Failure> {
        let content = Content {
            r#move: self.number,
            sender: self.name,
            number: self.part,
            urgent: self.pace.is_none(),
            ..content
        };
        caucus_sync::invariant!(
            !content.complete || self.pace.is_none(),
            "only the frozen pass may complete a copy (shard/protocols/moves.md)"
        );
        self.part += 1;
        let bytes = unpacked_bytes(&content) as u64;
        // The next part is read while the destination is still writing the previous one.
        let ahead = match self.pace.as_ref().is_none_or(CopyPace::is_behind) {
            true => PARTS_MAX,
            false => 1,
        };
        self.arrived(ahead - 1).await?;
        if let Some(pace) = &mut self.pace {
            pace.wait(self.mover.rate.duration(bytes as usize)).await;
            match pace.unqueued_bytes.checked_sub(bytes as usize) {
                Some(rest) => pace.unqueued_bytes = rest,
                None => self.mover.rate.admit(bytes as usize).await,
            }
        }
        let (txns, to) = (self.mover.txns.clone(), self.known.to.0);
        let call = Call::Content(content);
        self.sent.spawn(async move {
            let begun = Instant::now();
            let response = call_leader(&txns, to, call).await;
            (response, begun.elapsed())
        });
        self.mover.replica.meters.moved_bytes.increment(bytes);
        self.mover.replica.move_progress().bytes += bytes;
        Ok(())
    }

    /// Waits until at most `left` parts are in flight. Fails with `Conflict` if another sender drives the move, or if
    /// the destination has a new leader that lacks a part.
    async fn arrived(&mut self, left: usize) -> Result<(), Failure> {
        while self.sent.len() > left
            && let Some(answered) = self.sent.join_next().await
        {
            let (response, took) =
                answered.map_err(|error| Failure::Internal(error.to_string()))?;
            let response = response?;
            let here = self.mover.replica.throttle.pause_after(took, Urgency::Low);
            if let Some(pace) = &mut self.pace {
                let there = Duration::from_millis(response.pause_ms.into());
                pace.note(took, here.max(there));
            }
            match response.result() {
                Stepped::Done => {}
                Stepped::More | Stepped::Refused => return Err(Failure::Conflict),
            }
        }
        Ok(())
    }

    /// Sends a step to the destination. For any step except Take, `Refused` means that another sender drives the move.
    async fn call_leader(&self, call: Call) -> Result<MoveStepped, Failure> {
        let is_take = matches!(call, Call::Take(_));
        let response = call_leader(&self.mover.txns, self.known.to.0, call).await?;
        match response.result() {
            Stepped::Refused if !is_take => Err(Failure::Conflict),
            Stepped::Refused | Stepped::Done | Stepped::More => Ok(response),
        }
    }
}

async fn call_leader(txns: &TxnCoordinator, to: u32, call: Call) -> Result<MoveStepped, Failure> {
    let body = RequestBody::Move(MoveCall { call: Some(call) });
    match txns
        .call_group(to, body, Instant::now() + REQUEST_TIMEOUT)
        .await?
    {
        ReplyBody::MoveStepped(stepped) => Ok(stepped),
        _ => Err(Failure::Internal(
            "unexpected response to a move step".to_owned(),
        )),
    }
}
