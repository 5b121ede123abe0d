//! An operator's requests to a follower. Any node serves them, by changing the state for the driver.

use std::time::Duration;

use caucus_api::range::{RESPONSES, prefix_end};
use caucus_ring::Revision;
use caucus_router::Listing;

use crate::error::{FollowResult, refused};
use crate::follower::deadline;
use crate::state::OTHER_SOURCE;
use crate::{
    FollowError, FollowState, Follower, Phase, Source, SourceHead, SourceKind, SourceOptions,
    Ticket,
};

/// The time for which a request waits for the driver to confirm that the cluster is empty.
const START_WAIT: Duration = Duration::from_secs(15);
/// The time for which a request waits for the outcome of a promotion.
pub(crate) const PROMOTION_WAIT: Duration = Duration::from_secs(50);
/// The refusal to make a part of the source's keys a primary.
const INCOMPLETE: &str = "the copy of the source is incomplete: follow the source until the copy is complete, or create a new cluster";
/// The commands that resolve a divergence.
const RESOLUTION: &str = "add `--discard` to replace this cluster's copy, or keep it with `caucus follow detach`, or with \
     `caucus follow promote --force`, which fences the source";
/// The refusal of a promotion that a detach has overtaken.
const DETACHED: &str = "a detach makes this cluster a primary, and does not fence its source";
/// The remedies for outdated credentials of a hand-over. A request to follow a store is no consent to fencing it.
const HAND_OVER_REMEDY: &str = "a primary cannot change the URLs or credentials of its former source: make that store \
     accept them again, or shut it down and run `caucus follow stop`";

/// The options of a promotion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PromotionOptions {
    /// Takes over without the source, and loses the changes that this cluster lacks.
    pub is_forced: bool,
    /// Proceeds although clients are connected to the source.
    pub ignores_clients: bool,
}

impl Follower {
    /// Starts following a store, resumes that, or replaces its addresses and credentials. With `discards`, a cluster that
    /// has followed a store or was deposed replaces its data with a new copy.
    pub async fn start(&self, options: SourceOptions, discards: bool) -> Result<(), FollowError> {
        // The request for the head names this cluster, whose ID is in the map.
        self.current_map().await?;
        let frontier = self.frontier().await?;
        let (head, accounts) = self.inspect_source(&options).await?;
        if accounts.users_omitted {
            return refused("the source's users are not readable: follow it as an administrator");
        }
        self.sign_in.check_administrator(&accounts)?;
        let known = self.current_accounts().await?;
        let before = self.current_state().await?;
        let was_primary = before.phase().accepts_writes();
        if was_primary {
            match self.check_empty().await {
                Err(FollowError::Refused(why)) if before.has_hand_over() => {
                    return refused(format!("{why}; {HAND_OVER_REMEDY}"));
                }
                checked => checked?,
            }
            if known.accounts().is_on() && !accounts.auth_enabled && !self.requires_credentials {
                return refused(
                    "the source's accounts would disable this cluster's authentication: disable it first",
                );
            }
        }
        if head.revision < frontier {
            self.record_restored_source(&head, frontier).await?;
        }
        check_revisions(frontier, &head)?;
        let started = self.update(|state| {
            if state.phase().accepts_writes() != was_primary {
                let is_started = state.source.as_ref() == Some(&options) && was_primary;
                return is_started.then_some(()).ok_or(FollowError::Superseded);
            }
            state.accept_relative(&head, frontier);
            let phase = phase_for(state, &head, discards)?;
            state.enter(phase);
            if phase != Phase::Aborting {
                state.divergence_reason.clear();
            }
            state.may_have_keys |= was_primary;
            (state.source, state.source_id) = (Some(options.clone()), head.id.clone());
            if let Some(ticket) = state.successor.take() {
                state.replaced_by = ticket.follower;
            }
            Ok(())
        });
        started.await?;
        let state = self.wait_within(START_WAIT, |it| !it.may_have_keys).await?;
        match state.phase().accepts_writes() {
            true => refused(&state.abort_reason),
            false => Ok(()),
        }
    }

    /// Records that the source of a stopped follower is behind its frontier, which no driver would notice.
    async fn record_restored_source(&self, head: &SourceHead, frontier: u64) -> FollowResult {
        let now_ms = self.now_ms();
        let recorded = self.update(|state| {
            if state.phase() == Phase::Stopped
                && state.has_source_id(&head.id)
                && !state.awaits_source(head, frontier)
                && let Some(why) = state.find_divergence(head, frontier)
            {
                state.diverge(&why, now_ms);
            }
            Ok(())
        });
        recorded.await.map(drop)
    }

    /// Recorded responses do not count, and the copy removes them.
    pub(crate) async fn check_empty(&self) -> FollowResult {
        let mut listing = Listing {
            limit: 1,
            keys_only: true,
            ..Listing::default()
        };
        let mut page = self.router.list(&listing, Revision(0), deadline()).await?;
        if page.items.iter().any(|it| it.key.starts_with(RESPONSES)) {
            listing.start = prefix_end(RESPONSES).unwrap_or_default();
            page = self.router.list(&listing, Revision(0), deadline()).await?;
        }
        match page.items.first() {
            None => Ok(()),
            Some(item) => refused(format!(
                "only an empty cluster can follow a store, and this one has the key \"{}\"",
                item.key.escape_ascii()
            )),
        }
    }

    /// Stops following, and releases the history that the source keeps for this cluster. On a new primary, this ends the
    /// attempts to reach the former one or, after those, the adoption of its layout.
    pub async fn stop(&self) -> Result<(), FollowError> {
        let before = self.current_state().await?;
        let state = self.update(|state| request_stop(state, &before)).await?;
        self.leave(&state).await;
        Ok(())
    }

    /// Tries to remove this cluster's hold and old fences from the source of a state.
    pub(crate) async fn leave(&self, state: &FollowState) {
        let Some(options) = &state.source else {
            return;
        };
        let leaving = async {
            let source = self.connect(options)?;
            let head = source.head(self.id()).await?;
            self.lift_old_fences(&*source, state, &head).await?;
            source
                .retain(self.id(), None)
                .await
                .map_err(FollowError::from)
        };
        if let Err(error) = leaving.await {
            tracing::warn!(%error, "failed to remove this cluster's hold and fences from the source");
        }
    }

    /// Lifts the fences that delayed requests of aborted attempts have raised. `state` must not be in a promotion, and a
    /// later attempt may still succeed.
    pub(crate) async fn lift_old_fences(
        &self,
        source: &dyn Source,
        state: &FollowState,
        head: &SourceHead,
    ) -> FollowResult {
        for &attempt in head.fences.iter().filter(|it| **it <= state.attempt) {
            source
                .unfence(&Ticket {
                    attempt,
                    ..self.ticket(state)
                })
                .await?;
        }
        Ok(())
    }

    /// Makes this cluster the primary, and returns the resulting state. A repeated request joins the running promotion.
    pub async fn promote(&self, options: PromotionOptions) -> Result<FollowState, FollowError> {
        let before = self.current_state().await?.attempt;
        let requested = self.update(|state| start_or_join_promotion(state, before, options));
        let requested = requested.await?;
        let is_over = |state: &FollowState| {
            let is_running = matches!(
                state.phase(),
                Phase::Promoting | Phase::Aborting | Phase::Forcing | Phase::Opening
            );
            state.attempt >= requested.attempt && !is_running
        };
        let state = self.wait_within(PROMOTION_WAIT, is_over).await?;
        match state.phase() {
            Phase::Primary if state.is_detached => refused(DETACHED),
            Phase::Primary => Ok(FollowState::clone(&state)),
            _ => Err(FollowError::Aborted(state.abort_reason.clone())),
        }
    }
}

/// Fails if this cluster has used or reserved revisions that the source has yet to assign.
pub(crate) fn check_revisions(frontier: u64, head: &SourceHead) -> FollowResult {
    match frontier <= head.revision {
        true => Ok(()),
        false if head.standing.phase().replicates() => refused(format!(
            "this cluster is at revision {frontier}, and the source is a follower that is only at {}: revisions cannot \
             decrease, so repeat the command after the source has caught up, or follow it with a new cluster",
            head.revision
        )),
        false => refused(format!(
            "this cluster has reserved the revisions up to {frontier} for earlier writes or rebalancing, and the source \
             is only at {}: revisions cannot decrease, so follow the source with a new cluster, created at its final size",
            head.revision
        )),
    }
}

/// Returns the phase in which a cluster starts to follow a source.
pub(crate) fn phase_for(
    state: &FollowState,
    head: &SourceHead,
    discards: bool,
) -> FollowResult<Phase> {
    let is_same = state.has_source_id(&head.id);
    // A changed ID is evident at each contact, whereas a restored source soon passes the frontier again.
    let divergence = state.divergence();
    let divergence = divergence.filter(|why| is_same && !why.starts_with(OTHER_SOURCE));
    if let (Some(why), Phase::Stopped, false) = (divergence, state.phase(), discards) {
        return refused(match state.is_complete {
            true => format!("{why}: {RESOLUTION}"),
            false => format!("{why}: add `--discard` to replace this cluster's incomplete copy"),
        });
    }
    match state.phase() {
        Phase::Primary => Ok(Phase::Copying),
        Phase::Copying | Phase::Following | Phase::Stopped | Phase::Deposed if discards => {
            Ok(Phase::Copying)
        }
        Phase::Copying | Phase::Stopped if !state.is_complete => Ok(Phase::Copying),
        Phase::Following | Phase::Stopped if is_same => Ok(Phase::Following),
        // The new credentials may be needed to lift the fence.
        Phase::Aborting if is_same => Ok(Phase::Aborting),
        Phase::Demoted if has_taken_over(state, head) => match discards {
            true => Ok(Phase::Copying),
            false => refused(
                "the standby has taken over without reporting it, and may lack this cluster's last writes if it was forced \
                 or detached: save them with `caucus backup create`, and add `--discard`",
            ),
        },
        Phase::Deposed => refused(
            "this former primary may have writes that the new one lacks: save them with `caucus follow lost-writes`, and add `--discard`",
        ),
        Phase::Copying | Phase::Following | Phase::Stopped => refused(
            "this cluster holds a copy of another store or history: add `--discard` to replace it",
        ),
        phase @ (Phase::Promoting
        | Phase::Aborting
        | Phase::Forcing
        | Phase::Opening
        | Phase::Demoting
        | Phase::Demoted) => in_progress(phase),
    }
}

/// Whether `head` shows that the standby that has demoted this cluster is a primary, and can therefore no longer abort.
fn has_taken_over(state: &FollowState, head: &SourceHead) -> bool {
    let is_successor = |it: &Ticket| head.id.starts_with(&format!("{:016x}", it.follower));
    head.standing.phase().accepts_writes() && state.successor.as_ref().is_some_and(is_successor)
}

impl FollowState {
    /// Returns the risk of a stop in this state, which is a former source that never learns of the promotion.
    pub fn stop_warning(&self) -> Option<&'static str> {
        let kind = self
            .source_kind()
            .filter(|_| self.phase() == Phase::Primary);
        match (kind?, self.diverged_at > 0) {
            (_, true) => Some(
                "the former source has not learned of the promotion, and may accept writes: shut it down permanently",
            ),
            (SourceKind::Caucus, false) => Some(
                "the former primary may not have learned of the promotion: if it is still `demoted`, do not promote it, but \
                 run `caucus follow caucus --discard` there with this cluster's URLs",
            ),
            // A planned promotion has already fenced etcd.
            (SourceKind::Etcd, false) => None,
        }
    }
}

/// `before` is the state at the arrival of the request.
pub(crate) fn request_stop(state: &mut FollowState, before: &FollowState) -> FollowResult {
    match state.phase() {
        _ if before.source.is_some() && !state.has_hand_over() => {}
        Phase::Copying if state.may_have_keys => state.cancel_start("following was stopped"),
        Phase::Copying | Phase::Following => state.enter(Phase::Stopped),
        Phase::Stopped => {}
        Phase::Primary if state.source.is_some() => {
            state.enter(Phase::Primary);
            state.source = None;
            state.rivals.clear();
        }
        Phase::Primary if before.layout.is_some() => {
            state.enter(Phase::Primary);
            state.layout = None;
        }
        Phase::Primary | Phase::Deposed => return refused("this cluster follows no store"),
        phase @ (Phase::Promoting
        | Phase::Aborting
        | Phase::Forcing
        | Phase::Opening
        | Phase::Demoting
        | Phase::Demoted) => return in_progress(phase),
    }
    Ok(())
}

/// `before` is the last attempt at the arrival of the request.
pub(crate) fn start_or_join_promotion(
    state: &mut FollowState,
    before: u64,
    options: PromotionOptions,
) -> FollowResult {
    let is_overtaken = state.attempt > before;
    if state.results_from_detach() && (is_overtaken || state.phase() != Phase::Primary) {
        return refused(DETACHED);
    }
    // A repetition must not start a second attempt after the first has ended.
    match is_overtaken && !(options.is_forced && state.phase().replicates()) {
        true => Ok(()),
        false => request_promotion(state, options),
    }
}

pub(crate) fn request_promotion(
    state: &mut FollowState,
    options: PromotionOptions,
) -> FollowResult {
    let phase = match (state.phase(), options.is_forced) {
        (Phase::Forcing | Phase::Opening, _) | (Phase::Promoting, false) => return Ok(()),
        (Phase::Primary, _) => return refused("this cluster is already a primary"),
        _ if !state.is_complete => return refused(INCOMPLETE),
        (Phase::Following, false) => Phase::Promoting,
        (_, true) => Phase::Forcing,
        (Phase::Stopped, false) => {
            return refused(
                "this cluster does not follow its source, so a promotion needs `--force`, which fences the source \
                 against writes; `caucus follow detach` leaves the source unchanged",
            );
        }
        (Phase::Deposed, false) => {
            return refused(
                "this cluster is deposed, so a promotion needs `--force`, which deposes its successor",
            );
        }
        (phase, false) => return in_progress(phase),
    };
    state.enter(phase);
    state.attempt += 1;
    state.precedes_fence = phase == Phase::Promoting;
    (state.ignores_clients, state.abort_reason) = (options.ignores_clients, String::new());
    (state.diverged_at, state.skips_to) = (0, 0);
    Ok(())
}

pub(crate) fn in_progress<T>(phase: Phase) -> FollowResult<T> {
    refused(format!(
        "a promotion is in progress, and the cluster is {}: see `caucus follow status`",
        phase.name()
    ))
}
