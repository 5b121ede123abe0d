//! The internal routes through which a standby copies its primary and takes over: `/v1/standby/`. The bodies are protobuf
//! messages (`caucus_api::standby`), and the client is `caucus_follow::standby`.

mod promotion;
mod reads;

use caucus_access::Accessor;
use caucus_accounts::ClusterPrivilege;
use caucus_api::backup;
use caucus_api::standby::MEDIA_TYPE;
use caucus_follow::standby::PrimarySource;
use caucus_follow::{FollowError, Follower, FollowerSlot, SourceError, SourceOptions};
use http::{HeaderValue, StatusCode};
use prost::Message;
use tokio::time::Instant;

use crate::call::{HttpCall, TIMEOUT, require};
use crate::openapi::{self, Operation, number, text};
use crate::operator::no_map;
use crate::problem::{Code, Problem, invalid};
use crate::reply::{self, FullResponse};

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    let codes = &[
        Code::NotSignedIn,
        Code::PermissionDenied,
        Code::InvalidRequest,
        Code::Unavailable,
    ];
    let all = read_operations().into_iter().chain(write_operations());
    all.map(|it| it.query(TIMEOUT).fails(codes)).collect()
}

fn read_operations() -> Vec<Operation> {
    let read = |id, path, summary, media_type| {
        openapi::get(id, path, summary)
            .query(&["history_id"])
            .param(
                "history_id",
                text(),
                "the ID in the last head, which the history must still have",
            )
            .returns_as::<String>(200, media_type)
            .fails(&[Code::StalePlan])
    };
    let head = "Internal: returns a primary's ID and revision to its standby";
    let keys = "Internal: streams the keys at a revision to a standby";
    let changes = "Internal: streams all changes above a revision to a standby";
    let leases = "Internal: returns all leases to a standby";
    let retries = "Internal: returns idempotency records to a standby that takes over";
    let accounts = "Internal: returns the users, roles and quotas to a standby";
    vec![
        with_standby(openapi::get("standby_head", "/v1/standby/head", head))
            .handler(reads::head)
            .returns_as::<String>(200, MEDIA_TYPE),
        read("standby_keys", "/v1/standby/keys", keys, backup::MEDIA_TYPE)
            .handler(reads::keys)
            .query(&["revision", "from64"])
            .needs("revision")
            .fails(&[Code::Compacted, Code::FutureRevision]),
        read(
            "standby_changes",
            "/v1/standby/changes",
            changes,
            MEDIA_TYPE,
        )
        .handler(reads::changes)
        .query(&["after"])
        .param(
            "after",
            number(),
            "the revision above which the stream starts",
        )
        .needs("after")
        .fails(&[Code::Compacted, Code::FutureRevision]),
        read("standby_leases", "/v1/standby/leases", leases, MEDIA_TYPE).handler(reads::leases),
        read(
            "standby_retries",
            "/v1/standby/retries",
            retries,
            MEDIA_TYPE,
        )
        .handler(reads::retries)
        .query(&["from64"])
        .param(
            "from64",
            text(),
            "the cursor of a page; without it, an index",
        ),
        read(
            "standby_accounts",
            "/v1/standby/accounts",
            accounts,
            MEDIA_TYPE,
        )
        .handler(reads::accounts)
        .query(&["known"])
        .param("known", text(), "the tag of the last response"),
    ]
}

fn write_operations() -> Vec<Operation> {
    let step = |id, path, summary| {
        openapi::post(id, path, summary)
            .takes_value()
            .returns_as::<String>(200, MEDIA_TYPE)
    };
    let retain = "Internal: takes, moves or releases the history hold of a standby";
    let demote = "Internal: stops all writes for the promotion of a standby";
    let reinstate = "Internal: accepts writes again after an aborted promotion";
    let hand_over = "Internal: records that a standby has taken over";
    vec![
        with_standby(openapi::post("standby_retain", "/v1/standby/retain", retain).repeated())
            .handler(promotion::retain)
            .query(&["revision"])
            .param(
                "revision",
                number(),
                "the oldest revision to keep; without it, the hold is released",
            )
            .returns_as::<String>(200, MEDIA_TYPE)
            .fails(&[Code::FutureRevision]),
        step("standby_demote", "/v1/standby/demote", demote)
            .repeated()
            .handler(promotion::demote),
        step("standby_reinstate", "/v1/standby/reinstate", reinstate)
            .repeated()
            .handler(promotion::reinstate),
        step("standby_hand_over", "/v1/standby/hand-over", hand_over)
            .repeated()
            .handler(promotion::hand_over),
    ]
}

fn with_standby(operation: Operation) -> Operation {
    operation
        .query(&["standby"])
        .param(
            "standby",
            text(),
            "the first 16 digits of the standby's cluster ID",
        )
        .needs("standby")
}

/// Parses the parameter `standby`.
fn standby_id(call: &HttpCall<'_>) -> Result<u64, Problem> {
    let id = call.params.text("standby")?;
    let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
    id.ok_or_else(|| invalid("`standby` must be the first 16 digits of a cluster ID"))
}

/// Authorizes a request, and returns this node's handle to follower mode.
async fn admit(accessor: &Accessor, deadline: Instant) -> Result<&Follower, Problem> {
    require(accessor, ClusterPrivilege::Admin, deadline).await?;
    accessor.map().ok_or_else(no_map)?;
    let follower = accessor.extension::<FollowerSlot>().0.get();
    follower.ok_or_else(|| Problem::new(Code::Unavailable, "the node is still starting"))
}

fn encoded(message: &impl Message) -> FullResponse {
    let media_type = HeaderValue::from_static(MEDIA_TYPE);
    reply::typed(StatusCode::OK, media_type, message.encode_to_vec())
}

/// Returns the problem for a failed read or check of the follower.
fn problem(error: FollowError) -> Problem {
    match error {
        FollowError::Refused(why) => invalid(why),
        error => Problem::new(Code::Unavailable, error.to_string()),
    }
}

/// Adds the routing rules of a Caucus source to an empty primary that is about to follow it.
pub(crate) async fn copy_rules(
    accessor: &Accessor,
    options: &SourceOptions,
    deadline: Instant,
) -> Result<(), Problem> {
    let failed = |error: SourceError| match error {
        SourceError::Unavailable(_) => Problem::new(Code::Unavailable, error.to_string()),
        SourceError::Refused(_)
        | SourceError::Compacted
        | SourceError::TooFarBehind
        | SourceError::OversizedRevision(_) => invalid(error.to_string()),
    };
    require(accessor, ClusterPrivilege::Admin, deadline).await?;
    let own_id = accessor.map().ok_or_else(no_map)?.cluster_id().short();
    let (source, asked) = (PrimarySource::new(options).map_err(failed)?, Instant::now());
    let rules = source.routing_rules(own_id).await.map_err(failed)?;
    // The source's requests have their own timeout.
    let adopted = accessor.adopt_rules(rules, deadline + asked.elapsed());
    adopted.await.map_err(crate::accounts::refused)
}
