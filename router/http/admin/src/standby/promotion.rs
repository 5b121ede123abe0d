//! The routes with which a standby changes its primary: its history hold, and the steps of a promotion.

use caucus_access::Accessor;
use caucus_api::standby::PrimaryDemoted;
use caucus_follow::standby::PromotionStep;
use caucus_follow::{FollowError, Ticket};
use caucus_router::Outcome;
use prost::Message as _;
use serde_json::json;
use tokio::time::Instant;

use super::{admit, encoded, problem, standby_id};
use crate::call::HttpCall;
use crate::payload::Payload;
use crate::problem::{Code, Problem, invalid};
use crate::reply::FullResponse;

/// The maximum size of a step, which every node receives as a part of the state.
const STEP_BYTES_MAX: usize = 512 << 10;

pub(super) async fn retain(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    admit(accessor, deadline).await?;
    let (standby, revision) = (standby_id(&call)?, call.params.revision()?);
    accessor
        .retain_for_standby(standby, revision, deadline)
        .await?;
    Ok(encoded(&()))
}

pub(super) async fn demote(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let follower = admit(accessor, deadline).await?;
    let PromotionStep { ticket, successor } = read_step(call.payload).await?;
    if accessor.standby_history(deadline).await? != ticket.source_id {
        return Err(invalid(
            "the source is another cluster or has been restored",
        ));
    }
    let successor = successor.unwrap_or_default();
    let demoted = follower.demote(&ticket, &successor);
    let revision = run(accessor, ("demote", &ticket), demoted, deadline).await?;
    Ok(encoded(&PrimaryDemoted { revision }))
}

pub(super) async fn reinstate(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let follower = admit(accessor, deadline).await?;
    let ticket = read_step(call.payload).await?.ticket;
    follower.check_reinstatement(&ticket).map_err(problem)?;
    let reinstated = follower.reinstate(&ticket);
    run(accessor, ("reinstate", &ticket), reinstated, deadline).await?;
    Ok(encoded(&()))
}

pub(super) async fn hand_over(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let follower = admit(accessor, deadline).await?;
    let PromotionStep { ticket, successor } = read_step(call.payload).await?;
    let successor = successor.unwrap_or_default();
    let is_affected = follower.check_hand_over(&ticket, &successor).await;
    if !is_affected.map_err(problem)? {
        return Ok(encoded(&()));
    }
    let handed_over = follower.hand_over(&ticket, successor);
    run(accessor, ("hand_over", &ticket), handed_over, deadline).await?;
    // After a forced promotion, the hold keeps the lost writes.
    if ticket.diverged_at == 0 {
        accessor
            .retain_for_standby(ticket.follower, None, deadline)
            .await?;
    }
    Ok(encoded(&()))
}

async fn read_step(payload: &mut Payload) -> Result<PromotionStep, Problem> {
    let step = PromotionStep::decode(payload.read_up_to(STEP_BYTES_MAX).await?);
    let step = step.ok().filter(|step| step.ticket.attempt > 0);
    step.ok_or_else(|| invalid("the body is not a step of a promotion"))
}

/// Runs a step with its audit line.
async fn run<T>(
    accessor: &Accessor,
    (did, ticket): (&str, &Ticket),
    step: impl Future<Output = Result<T, FollowError>>,
    deadline: Instant,
) -> Result<T, Problem> {
    let about = json!({
        "standby": format!("{:016x}", ticket.follower),
        "attempt": ticket.attempt,
        "forced": ticket.diverged_at > 0,
    });
    let done = accessor.run_promotion_step((did, about), step, outcome_of, deadline);
    done.await?.map_err(|error| {
        let outcome = outcome_of(&error);
        let code = match outcome {
            Outcome::Unknown => Code::Unavailable,
            Outcome::Read | Outcome::NotApplied => Code::InvalidRequest,
        };
        let mut problem = Problem::new(code, error.to_string());
        problem.outcome = Some(outcome);
        problem
    })
}

fn outcome_of(error: &FollowError) -> Outcome {
    match error {
        FollowError::Refused(_) | FollowError::Aborted(_) | FollowError::Diverged(_) => {
            Outcome::NotApplied
        }
        FollowError::Pending(_)
        | FollowError::Superseded
        | FollowError::Source(_)
        | FollowError::Unavailable(_) => Outcome::Unknown,
    }
}
