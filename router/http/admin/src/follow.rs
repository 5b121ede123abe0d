//! Follower mode: `/v1/follow`. The steps of these requests have their own time limits, so the routes take no `timeout`.

mod source;
mod status;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use caucus_access::Accessor;
use caucus_accounts::ClusterPrivilege;
use caucus_follow::{
    FollowError, FollowStatus, Follower, FollowerSlot, KeyDifference, Phase, PromotionOptions,
    SourceError, SourceKind, SourceOptions,
};
use caucus_http_types::Key;
use caucus_http_types::follow::{
    self as shown, ComparedPart, FollowBody, FollowDifference, PromotionBody,
};
use caucus_router::Outcome;
use serde_json::{Value, json};
use tokio::time::Instant;

pub(crate) use self::status::summary;
use crate::call::{HttpCall, require};
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem, invalid};
use crate::reply::Reply;
use crate::{body, key, standby};

const FOLLOW: &str = "/v1/follow";

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    let operations = [
        openapi::get("get_follow", FOLLOW, "Returns the phase and the lag of follower mode")
            .handler(show),
        openapi::post("start_following", FOLLOW, "Starts or resumes following etcd or another cluster").repeated()
            .handler(start)
            .takes::<FollowBody>()
            .example(json!({ "kind": "etcd", "endpoints": ["http://etcd.invalid:2379"] })),
        openapi::post("promote", "/v1/follow/promote", "Makes this follower the primary").repeated()
            .handler(promote)
            .more(
                "The request waits up to 50 s for the outcome. A timeout or a closed connection does not cancel the \
                 promotion. Read the status before a retry, which starts a new attempt if the last one was aborted.",
            )
            .takes::<PromotionBody>()
            .example(json!({ "force": false })),
        openapi::post("stop_following", "/v1/follow/stop", "Stops following").repeated()
            .handler(stop),
        openapi::post("detach_follower", "/v1/follow/detach", "Makes this follower a primary without fencing its source").repeated()
            .handler(detach),
        openapi::get("verify_follower", "/v1/follow/verify", "Compares a part of the keys with the source's")
            .handler(verify)
            .more("Each further part needs the `revision` and the `cursor` of the previous response.")
            .query(&["revision", "cursor"]),
    ];
    let codes = &[
        Code::NotSignedIn,
        Code::PermissionDenied,
        Code::ConditionFailed,
        Code::Conflict,
        Code::Compacted,
        Code::Deadline,
    ];
    operations.map(|it| it.fails(codes)).into()
}

fn follower(accessor: &Accessor) -> Result<&Follower, Problem> {
    let follower = accessor.extension::<FollowerSlot>().0.get();
    follower.ok_or_else(|| Problem::new(Code::Unavailable, "the node is still starting"))
}

async fn show(call: HttpCall<'_>) -> Result<Reply<shown::FollowStatus>, Problem> {
    require(call.accessor, ClusterPrivilege::Status, call.deadline).await?;
    let status = follower(call.accessor)?.status().await.map_err(problem)?;
    Ok(Reply::ok(&status::shown(call.accessor, &status)))
}

async fn start(call: HttpCall<'_>) -> Result<Reply<shown::FollowStatus>, Problem> {
    require(call.accessor, ClusterPrivilege::Admin, call.deadline).await?;
    let (options, discards) = source::parse(&call.payload.read().await?)?;
    let start = FollowChange::Start(options, discards);
    Ok(Reply::ok(
        &change(call.accessor, start, call.deadline).await?,
    ))
}

async fn promote(call: HttpCall<'_>) -> Result<Reply<shown::FollowStatus>, Problem> {
    require(call.accessor, ClusterPrivilege::Admin, call.deadline).await?;
    let given: PromotionBody = body::parse_any(&call.payload.read().await?)?;
    let options = PromotionOptions {
        is_forced: given.force.unwrap_or(false),
        ignores_clients: given.ignore_clients.unwrap_or(false),
    };
    let status = change(call.accessor, FollowChange::Promote(options), call.deadline).await?;
    Ok(Reply::ok(&status))
}

async fn stop(call: HttpCall<'_>) -> Result<Reply<shown::FollowStatus>, Problem> {
    let before = follower(call.accessor).ok().map(Follower::state);
    let mut status = change(call.accessor, FollowChange::Stop, call.deadline).await?;
    let warning = before.and_then(|state| state.stop_warning());
    status.warnings = Vec::from_iter(warning.map(Into::into));
    Ok(Reply::ok(&status))
}

async fn detach(call: HttpCall<'_>) -> Result<Reply<shown::FollowStatus>, Problem> {
    let status = change(call.accessor, FollowChange::Detach, call.deadline).await?;
    Ok(Reply::ok(&status))
}

async fn verify(call: HttpCall<'_>) -> Result<Reply<ComparedPart>, Problem> {
    require(call.accessor, ClusterPrivilege::Admin, call.deadline).await?;
    call.accessor.allow(status::READ_ALL, call.deadline).await?;
    let revision = call.params.revision()?.map(|revision| revision.0);
    let start = call.params.get("cursor").map(key::base64).transpose()?;
    if start.is_some() && revision.is_none() {
        return Err(invalid(
            "`cursor` requires the `revision` of the first part",
        ));
    }
    let part = follower(call.accessor)?.verify(revision, start.unwrap_or_default());
    let part = part.await.map_err(problem)?;
    let shown = |difference: &KeyDifference| FollowDifference {
        key: Key::of(&difference.key),
        what: difference.what.into(),
    };
    Ok(Reply::ok(&ComparedPart {
        cursor: part.next.map(|next| BASE64_URL_SAFE_NO_PAD.encode(next)),
        differences: part.differences.iter().map(shown).collect(),
        different: part.different,
        keys: part.keys,
        revision: part.revision,
        warnings: part.warnings,
    }))
}

/// An operator's change of the state.
enum FollowChange {
    Start(SourceOptions, bool),
    Promote(PromotionOptions),
    Stop,
    Detach,
}

impl FollowChange {
    /// Returns the fields `did` and `about` of the audit line, which contain no secret.
    fn audit_fields(&self) -> (&'static str, Value) {
        match self {
            FollowChange::Start(options, discards) => {
                let (kind, urls) = (options.kind().name(), &options.endpoints);
                (
                    "follow",
                    json!({ "kind": kind, "endpoints": urls, "discard": discards }),
                )
            }
            FollowChange::Promote(it) => (
                "promote",
                json!({ "force": it.is_forced, "ignore_clients": it.ignores_clients }),
            ),
            FollowChange::Stop => ("stop_following", Value::Null),
            FollowChange::Detach => ("detach_follower", Value::Null),
        }
    }

    async fn execute(self, accessor: &Accessor, deadline: Instant) -> Result<(), Problem> {
        let follower = follower(accessor)?;
        let done = match self {
            FollowChange::Start(options, discards) => {
                let phase = follower.current_state().await.map_err(problem)?.phase();
                if options.kind() == SourceKind::Caucus && phase == Phase::Primary {
                    standby::copy_rules(accessor, &options, deadline).await?;
                }
                follower.start(options, discards).await
            }
            FollowChange::Promote(options) => follower.promote(options).await.map(drop),
            FollowChange::Stop => follower.stop().await,
            FollowChange::Detach => follower.detach().await,
        };
        done.map_err(|error| match error {
            FollowError::Refused(why) => FollowError::Refused(status::visible(accessor, &why)),
            FollowError::Aborted(why) => FollowError::Aborted(status::visible(accessor, &why)),
            without_names => without_names,
        })
        .map_err(write_problem)
    }
}

/// Authorizes, audits and executes a change, and returns the new status without contacting the source.
async fn change(
    caller: &Accessor,
    request: FollowChange,
    deadline: Instant,
) -> Result<shown::FollowStatus, Problem> {
    // A client that disconnects must not interrupt a start between its two steps.
    let accessor = caller.clone();
    let task = tokio::spawn(async move {
        let line = request.audit_fields();
        let work = crate::contract::run_steps(Box::pin(request.execute(&accessor, deadline)));
        accessor
            .run_promotion_step(line, work, outcome, deadline)
            .await
    });
    let stopped = |_| write_problem(FollowError::Unavailable("the node is stopping".to_owned()));
    task.await.map_err(stopped)??.map_err(Problem::of_write)?;
    let follower = follower(caller)?;
    let status = FollowStatus {
        state: follower.current_state().await.map_err(write_problem)?,
        revision: follower.frontier().await.map_err(write_problem)?,
        ..FollowStatus::default()
    };
    Ok(status::shown(caller, &status))
}

fn outcome(problem: &Problem) -> Outcome {
    problem.outcome.unwrap_or(Outcome::NotApplied)
}

fn problem(error: FollowError) -> Problem {
    let code = match &error {
        FollowError::Refused(_) | FollowError::Aborted(_) | FollowError::Diverged(_) => {
            Code::ConditionFailed
        }
        FollowError::Pending(_) => Code::Deadline,
        FollowError::Superseded => Code::Conflict,
        FollowError::Source(SourceError::Refused(_)) => Code::InvalidRequest,
        FollowError::Source(
            SourceError::Compacted | SourceError::TooFarBehind | SourceError::OversizedRevision(_),
        ) => Code::Compacted,
        FollowError::Source(SourceError::Unavailable(_)) | FollowError::Unavailable(_) => {
            Code::Unavailable
        }
    };
    Problem::new(code, error.to_string())
}

/// Like [`problem`], for a change, which may have taken effect.
fn write_problem(error: FollowError) -> Problem {
    let is_unknown = matches!(error, FollowError::Pending(_) | FollowError::Unavailable(_));
    let mut problem = problem(error);
    problem.outcome = is_unknown.then_some(Outcome::Unknown);
    problem
}
