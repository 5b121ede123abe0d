//! The routes from which a standby reads.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use caucus_api::backup;
use caucus_api::standby::{MEDIA_TYPE, PrimaryHead};
use caucus_follow::{FollowState, Phase, SourceKind};
use caucus_ring::Revision;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};

use super::{admit, encoded, standby_id};
use crate::call::HttpCall;
use crate::key;
use crate::problem::{Code, Problem, invalid};
use crate::reply::{Answer, Streamed};

pub(super) async fn head(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let follower = admit(call.frontend, call.deadline).await?;
    let standby = standby_id(&call)?;
    let head = call.frontend.standby_head(call.deadline).await?;
    // The head has just refreshed the accounts, which contain the state.
    let state = follower.state();
    let mut head = with_state(head, &state, standby).map_err(invalid)?;
    head.standing = follower.encoded_standing(&state);
    Ok(encoded(&head))
}

/// Adds the state of follower mode to a head, or refuses a standby that would follow its own data.
fn with_state(
    mut head: PrimaryHead,
    state: &FollowState,
    standby: u64,
) -> Result<PrimaryHead, &'static str> {
    let (phase, digits) = (state.phase(), format!("{standby:016x}"));
    if head.id.starts_with(&digits) {
        return Err("a cluster cannot follow itself: give the addresses of the primary");
    }
    let follows = phase.replicates() && state.source_kind() == Some(SourceKind::Caucus);
    if follows && state.source_id.starts_with(&digits) {
        return Err("the source is a standby of this cluster: promote it to reverse the roles");
    }
    let is_handing_over = matches!(phase, Phase::Demoting | Phase::Demoted);
    let successor = state.successor.as_ref();
    match successor.filter(|ticket| is_handing_over && ticket.follower == standby) {
        Some(ticket) => head.fences.push(ticket.attempt),
        None if phase == Phase::Primary => {}
        None => head.blockers.push(format!(
            "the source is not a primary, but {}: see `caucus follow status` there",
            phase.name()
        )),
    }
    head.promotions = state.promotions;
    Ok(head)
}

/// Returns the ID of the history, and fails if the request names another one.
async fn history(call: &HttpCall<'_>) -> Result<String, Problem> {
    admit(call.frontend, call.deadline).await?;
    let id = call.frontend.standby_history(call.deadline).await?;
    match call.params.text("history_id")? {
        Some(expected) if !expected.is_empty() && expected != id => {
            let why =
                format!("the source is another cluster or has been restored: its ID is now {id}");
            Err(Problem::new(Code::StalePlan, why))
        }
        Some(_) | None => Ok(id),
    }
}

pub(super) async fn keys(call: HttpCall<'_>) -> Result<Streamed, Problem> {
    history(&call).await?;
    let revision = call.params.revision()?;
    let revision = revision.ok_or_else(|| invalid("`revision` is required"))?;
    let start = key::base64(call.params.get("from64").unwrap_or_default())?;
    let entries = call.frontend.standby_keys(revision, start, call.deadline);
    let entries = entries.await?;
    Ok(streamed(&call, backup::MEDIA_TYPE, entries))
}

pub(super) async fn changes(call: HttpCall<'_>) -> Result<Streamed, Problem> {
    let history = history(&call).await?;
    let after = call.params.number("after", 0..=usize::MAX >> 1)?;
    let after = Revision(after.ok_or_else(|| invalid("`after` is required"))? as u64);
    let frames = call.frontend.standby_changes(after, history, call.deadline);
    let frames = frames.await?;
    Ok(streamed(&call, MEDIA_TYPE, frames))
}

pub(super) async fn leases(call: HttpCall<'_>) -> Result<Answer, Problem> {
    history(&call).await?;
    Ok(encoded(&call.frontend.standby_leases(call.deadline).await?))
}

pub(super) async fn retries(call: HttpCall<'_>) -> Result<Answer, Problem> {
    history(&call).await?;
    let follower = admit(call.frontend, call.deadline).await?;
    let seal_key = call.frontend.allow_request_export(call.deadline).await?;
    let response = match call.params.get("from64").map(key::base64).transpose()? {
        Some(cursor) => follower.request_page(cursor).await.map(|it| encoded(&it)),
        None => follower.requests(seal_key).await.map(|it| encoded(&it)),
    };
    response.map_err(|error| match error {
        caucus_follow::FollowError::Refused(why) => invalid(why),
        error => Problem::new(Code::Unavailable, error.to_string()),
    })
}

pub(super) async fn accounts(call: HttpCall<'_>) -> Result<Answer, Problem> {
    history(&call).await?;
    let known = call.params.text("known")?.unwrap_or_default();
    let accounts = call.frontend.standby_accounts(known, call.deadline);
    Ok(encoded(&accounts.await?))
}

/// Returns a response that has no timeout, and ends when the node shuts down.
fn streamed(
    call: &HttpCall<'_>,
    media_type: &'static str,
    chunks: BoxStream<'static, Bytes>,
) -> Streamed {
    let chunks = chunks.take_until(call.shutdown.clone().cancelled_owned());
    let mut response = Response::new(Body::from_stream(chunks.map(Ok::<_, Infallible>)));
    let media_type = HeaderValue::from_static(media_type);
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

#[cfg(test)]
mod tests {
    use caucus_follow::{SourceOptions, Ticket};

    use super::*;

    /// Returns the fences and the number of blockers that cluster 1 reports in a phase. Its source and successor is cluster 2.
    fn reported(phase: Phase, standby: u64) -> Result<(Vec<u64>, usize), &'static str> {
        let head = PrimaryHead {
            id: "0000000000000001ff-0".to_owned(),
            ..PrimaryHead::default()
        };
        let state = FollowState {
            phase: phase.into(),
            source: Some(SourceOptions {
                kind: SourceKind::Caucus.into(),
                ..SourceOptions::default()
            }),
            source_id: "0000000000000002ff-0".to_owned(),
            successor: Some(Ticket {
                follower: 2,
                attempt: 7,
                ..Ticket::default()
            }),
            ..FollowState::default()
        };
        with_state(head, &state, standby).map(|head| (head.fences, head.blockers.len()))
    }

    #[test]
    fn cycles_are_refused_except_during_a_hand_over() {
        assert!(reported(Phase::Primary, 1).unwrap_err().contains("itself"));
        assert!(
            reported(Phase::Following, 2)
                .unwrap_err()
                .contains("promote")
        );
        assert_eq!(reported(Phase::Primary, 2), Ok((vec![], 0)));
        assert_eq!(reported(Phase::Following, 3), Ok((vec![], 1)));
    }

    #[test]
    fn a_demotion_fences_for_its_standby_and_blocks_the_others() {
        for phase in [Phase::Demoting, Phase::Demoted] {
            assert_eq!(reported(phase, 2), Ok((vec![7], 0)));
            assert_eq!(reported(phase, 3), Ok((vec![], 1)));
        }
        assert_eq!(reported(Phase::Deposed, 2), Ok((vec![], 1)));
    }
}
