//! Compaction: `POST /v1/compact` with `{"revision": R}` or `{"keep_seconds": S}`.

use std::time::Duration;

use caucus_access::Accessor;
use caucus_http_types::kv::{CompactBody, Compaction};
use caucus_ring::Revision;
use caucus_router::{AgeLookup, Error, Reason};
use tokio::time::Instant;

use super::body;
use super::call::{HttpCall, TIMEOUT};
use super::openapi::{self, Operation};
use super::problem::{Code, Problem, invalid};
use super::reply::Reply;

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    let summary = "Discards history up to a revision or an age";
    vec![
        openapi::post("compact", "/v1/compact", summary)
            .handler(compact)
            .query(TIMEOUT)
            .takes::<CompactBody>()
            .example(serde_json::json!({ "revision": 1 }))
            .fails(&[Code::Compacted, Code::FutureRevision, Code::AgeUnknown]),
    ]
}

/// Responds once every group has logged the compaction, so that reads below the revision fail from then on.
async fn compact(call: HttpCall<'_>) -> Result<Reply<Compaction>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let requested: CompactBody = body::parse(&call.payload.read().await?)?;
    match (requested.revision, requested.keep_seconds) {
        (Some(0), None) => Err(invalid("the revision must be at least 1")),
        (Some(revision), None) => {
            accessor.compact(Revision(revision), deadline).await?;
            Ok(Reply::ok(&Compaction::up_to(revision)))
        }
        (None, Some(seconds)) => by_age(accessor, seconds, deadline).await,
        (Some(_), Some(_)) => Err(invalid(
            "`revision` and `keep_seconds` are mutually exclusive",
        )),
        (None, None) => Err(Problem::new(
            Code::MalformedJson,
            "missing field `revision` or `keep_seconds`",
        )),
    }
}

/// Having nothing to discard is a success, so that a scheduled job does not fail on an idle cluster.
async fn by_age(
    accessor: &Accessor,
    seconds: u64,
    deadline: Instant,
) -> Result<Reply<Compaction>, Problem> {
    let keep = Duration::from_secs(seconds);
    let (revision, age) = match accessor.revision_at_age(keep, deadline).await? {
        AgeLookup::Found { revision, age } => (revision, age),
        AgeLookup::Unknown { oldest } => {
            let known = oldest.as_secs();
            let detail = format!(
                "nothing was compacted: the ages of revisions are known only for the last {known} s; \
                 retry in {} s, keep at most {known} s, or compact to a revision",
                seconds - known
            );
            return Err(Problem::new(Code::AgeUnknown, detail));
        }
    };
    let (compacted, advanced) = match accessor.compact(revision, deadline).await {
        Ok(()) => (revision.0, true),
        Err(Error {
            reason: Reason::Compacted { revision },
            ..
        }) => (revision, false),
        Err(error) => return Err(error.into()),
    };
    Ok(Reply::ok(&Compaction {
        compacted,
        advanced: Some(advanced),
        kept_seconds: advanced.then_some(age.as_secs()),
    }))
}
