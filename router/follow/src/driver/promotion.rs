//! The phases of a promotion. The change to Opening is its commit point, and the change to Aborting excludes it.
//!
//! ```text
//!  Promoting: catch up ─▶ check ─▶ fence ─▶ drain ─▶ leases, accounts ─▶ Opening: restart TTLs ─▶ Primary: notify the source, adopt its layout
//!                  ╰──────── any failure ───────▶ Aborting: lift the fence ─▶ Following
//! ```

use std::future::pending;
use std::time::Duration;

use caucus_accounts::{AccountChanges, Change, ChangeEnvelope, FollowCommand};
use caucus_api::forks::pause_before_fork;
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_ring::Revision;
use caucus_router::Error;
use futures::future::{join, join_all};
use tokio::time::{sleep, timeout};

use super::requests::RequestTransfer;
use super::{GroupSession, Work};
use crate::accounts::forced_offset;
use crate::error::{FollowResult, refused};
use crate::follower::deadline;
use crate::{FollowError, FollowState, Phase, RivalStore, SourceError, SourceLease};

/// The maximum time for catching up, during which the source still accepts writes.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);
/// The maximum time for copying the idempotency records, during which the source still accepts writes.
const REQUESTS_MAX: Duration = Duration::from_secs(3600);
/// The maximum time from the fence to the commit point.
const FENCED_MAX: Duration = Duration::from_secs(10);
/// The pauses in seconds before the checks of a stopped follower for late fences.
const FENCE_CHECK_PAUSES_S: [u64; 6] = [1, 2, 4, 8, 15, 30];

impl Work<'_> {
    pub(super) async fn promote(self) -> FollowResult {
        let switching = async {
            let ready = timeout(CATCH_UP_MAX, self.prepare()).await;
            ready.or_else(|_| refused("the follower did not catch up in time"))??;
            let mut requests = RequestTransfer::default();
            let copied = timeout(REQUESTS_MAX, self.copy_most_requests(&mut requests)).await;
            copied.or_else(|_| refused("the idempotency records did not arrive in time"))??;
            self.admit_fence().await?;
            let drained = timeout(FENCED_MAX, self.drain(requests)).await;
            drained.or_else(|_| refused("the source's last changes did not arrive in time"))?
        };
        tokio::select! {
            biased;
            Err(error) = self.replicate() => return Err(error),
            switched = switching => switched?,
        }
        self.commit_promotion().await
    }

    async fn commit_promotion(self) -> FollowResult {
        let frontier = self.frontier().await;
        self.update(|state| {
            state.record_promotion(self.follower.own_history(), frontier);
            take_over(state);
        })
        .await
    }

    /// Does as much as possible before the fence, to keep the pause short.
    async fn prepare(self) -> FollowResult {
        self.until_compared().await?;
        self.copy_metadata().await?;
        let (source, id) = (self.source()?, self.follower.id());
        // The change of phase has closed the stream. Until it reopens, one client's watch would pass for it.
        source.until_streaming().await;
        let mut blockers = source.blockers(id, self.task.ignores_clients).await?;
        self.reach(self.head().await?.revision).await?;
        blockers.extend(self.blockers().await?);
        check(&blockers)
    }

    /// Lets an attempt raise its fence only once. An operator who lifts it has put the source back in charge.
    async fn admit_fence(self) -> FollowResult {
        if self.follower.current_state().await?.fenced_attempt != self.task.attempt {
            return self
                .update(|state| {
                    (state.fenced_attempt, state.precedes_fence) = (state.attempt, false)
                })
                .await;
        }
        let (source, ticket) = (self.source()?, self.current_ticket()?);
        match source.has_fence(&ticket).await? {
            true => Ok(()),
            false => refused("the promotion was interrupted, and the source is no longer fenced"),
        }
    }

    async fn drain(self, requests: RequestTransfer) -> FollowResult {
        let (source, ticket) = (self.source()?, self.current_ticket()?);
        let fence = || async {
            match planted::is(planted::SOURCE_NOT_FENCED) {
                true => Ok(self.frontier().await),
                false => source.fence(&ticket).await.map_err(FollowError::from),
            }
        };
        let last = fence().await?;
        let (leases, (), ()) = tokio::try_join!(
            async { Ok(source.leases().await?) },
            self.copy_accounts(),
            self.reach(last),
        )?;
        self.finish_leases(Some(leases)).await?;
        self.finish_requests(requests).await?;
        // An operator of the source may have lifted the fence meanwhile.
        let (confirmed, _, blockers) = tokio::try_join!(fence(), self.head(), self.blockers())?;
        if confirmed != last && !planted::is(planted::SOURCE_NOT_FENCED) {
            return refused("the source has accepted writes despite the fence");
        }
        check(&blockers)
    }

    /// Returns the conditions of this cluster that prevent a planned promotion.
    async fn blockers(self) -> FollowResult<Vec<String>> {
        let state = self.follower.current_state().await?;
        Ok(self.follower.own_blockers(&state))
    }

    /// Commits the last batch, and prepares the leases.
    async fn finish_leases(self, listed: Option<Vec<SourceLease>>) -> FollowResult {
        let mut groups = self.driver.groups.lock().await;
        let GroupSession {
            ingester, leases, ..
        } = &mut *groups;
        leases.finish(self.follower, ingester, listed).await
    }

    pub(super) async fn abort(self) -> FollowResult {
        caucus_sync::invariant!(
            self.task.phase() == Phase::Aborting,
            "a fence must be lifted only after the abort is recorded (router/protocols/follower-mode.md)"
        );
        // A recovery may have lost the catalog's record of the fence.
        if !self.task.precedes_fence || self.has_recovered() {
            let ticket = self.follower.ticket(self.task);
            self.source()?.unfence(&ticket).await?;
        }
        let now_ms = self.follower.now_ms();
        self.update(|state| state.end_abort(now_ms)).await
    }

    /// Lifts the fences that delayed requests of aborted attempts raise in the first minute after a stop, and then idles.
    pub(super) async fn lift_late_fences(self) -> FollowResult {
        if self.task.attempt > 0 {
            for pause in FENCE_CHECK_PAUSES_S {
                sleep(Duration::from_secs(pause)).await;
                if let Err(error) = self.check_fences().await {
                    BackgroundTask::Follower
                        .retries(format_args!("cannot check for late fences: {error}"));
                }
            }
        }
        pending().await
    }

    async fn check_fences(self) -> FollowResult {
        let source = self.source()?;
        let head = source.head(self.follower.id()).await?;
        self.follower
            .lift_old_fences(&*source, self.task, &head)
            .await
    }

    /// Takes over at the frontier, above every revision and sequence number that the source may have issued.
    pub(super) async fn force(self) -> FollowResult {
        let frontier = self.frontier().await;
        let known = self.task.highest_revision(frontier);
        if let Some(pause) = pause_before_fork(known, self.follower.now_ms()) {
            sleep(pause).await;
        }
        let now_ms = self.follower.now_ms();
        let least = self.task.forced_revision(frontier, now_ms);
        self.update(|state| {
            if state.skips_to == 0 {
                state.diverged_at = frontier;
                let above = state.forced_revision(frontier, now_ms).max(least);
                state.skips_to =
                    planted::unless(planted::PROMOTION_REPEATS_REVISIONS, above, frontier);
            }
        })
        .await?;
        let skips_to = self.follower.current_state().await?.skips_to;
        let current = self.follower.current_accounts().await?;
        let offset = forced_offset(current.accounts().sequence_offset(), skips_to);
        let change = Some(Change::RaiseSequenceOffset(offset));
        let changes = AccountChanges {
            changes: vec![ChangeEnvelope { change }],
        };
        self.follower
            .propose(self.driver.number, FollowCommand::CopyAccounts(changes))
            .await?;
        self.finish_leases(None).await?;
        self.driver
            .groups
            .lock()
            .await
            .ingester
            .advance(skips_to)
            .await?;
        // A client that has seen later revisions of the source must reload its cache.
        let compacted = self.follower.router.compact(Revision(skips_to), deadline());
        compacted.await.or_else(Error::unless_compacted)?;
        self.commit_promotion().await
    }

    pub(super) async fn open(self) -> FollowResult {
        let mut groups = self.driver.groups.lock().await;
        groups.has_begun = false;
        groups.ingester.end().await?;
        drop(groups);
        self.update(|state| {
            state.enter(Phase::Primary);
            state.resume_hand_over();
        })
        .await
    }

    /// Does the work that remains for a new primary. An unreachable source must not delay the layout.
    pub(super) async fn finish_promotion(self) -> FollowResult {
        let (handed_over, adopted) = join(self.hand_over(), self.adopt_layout()).await;
        handed_over.and(adopted)
    }

    async fn adopt_layout(self) -> FollowResult {
        let state = self.follower.current_state().await?;
        let Some(layout) = &state.layout else {
            return Ok(());
        };
        layout.adopt(self.follower).await?;
        self.update(|state| {
            state.layout = None;
            if state.source.is_none() {
                state.set_problem(String::new(), 0);
            }
        })
        .await
    }

    /// Reports the promotion to the source, for as long as that takes, and then discards its credentials.
    async fn hand_over(self) -> FollowResult {
        caucus_sync::invariant!(
            self.task.phase() == Phase::Primary,
            "a promotion must be reported to the source only after its commit point (router/protocols/follower-mode.md)"
        );
        if self.task.source.is_none() {
            return Ok(());
        }
        let mut ticket = self.follower.ticket(self.task);
        ticket.accounts = self.follower.account_digests(self.task);
        let reported = self.source()?.hand_over(&ticket).await;
        if matches!(reported, Err(SourceError::Refused(_))) && self.yield_to_source().await? {
            return Ok(());
        }
        if reported.is_err() {
            Box::pin(self.hand_over_to_rivals()).await;
        }
        reported?;
        self.update(|state| {
            state.source = None;
            state.resume_hand_over();
            state.set_problem(String::new(), 0);
        })
        .await
    }

    /// A lost source must not keep the stores that wait behind it from being deposed.
    async fn hand_over_to_rivals(self) {
        let mut reports = Vec::new();
        for rival in &self.task.rivals {
            reports.push(self.hand_over_to(rival));
        }
        let results = join_all(reports).await;
        for error in results.into_iter().filter_map(Result::err) {
            BackgroundTask::Follower.retries(error);
        }
    }

    async fn hand_over_to(self, rival: &RivalStore) -> FollowResult {
        let turn = self.task.at_turn_of(rival);
        let mut ticket = self.follower.ticket(&turn);
        ticket.accounts = self.follower.account_digests(&turn);
        let store = self.follower.connect(&rival.options)?;
        store.hand_over(&ticket).await?;
        self.update(|state| state.rivals.retain(|it| it != rival))
            .await
    }
}

fn take_over(state: &mut FollowState) {
    caucus_sync::invariant!(
        matches!(state.phase(), Phase::Promoting | Phase::Forcing),
        "an aborted promotion must not take over (router/protocols/follower-mode.md)"
    );
    state.enter(Phase::Opening);
    state.promotions = state.promotions.saturating_add(1);
    state.successor = None;
}

fn check(blockers: &[String]) -> FollowResult {
    match blockers.is_empty() {
        true => Ok(()),
        false => refused(blockers.join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extreme_numbers_of_a_source_do_not_wrap() {
        let mut state = FollowState {
            phase: Phase::Forcing as i32,
            promotions: u64::MAX,
            ..FollowState::default()
        };
        take_over(&mut state);
        assert_eq!(state.promotions, u64::MAX);
    }
}
