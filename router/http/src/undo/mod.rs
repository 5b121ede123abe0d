//! `POST /v1/undo`: returns the keys of a prefix to their state at an earlier revision, one page per request.
//!
//! ```text
//!  listing at to_revision ──╮
//!                           ├─▶ differences ─▶ steps ─▶ conditional writes (unless dry_run)
//!  listing at revision ─────╯
//! ```
//!
//! The route keeps no state. Both listings are snapshots, so the same request always plans the same steps, and each
//! write requires that its key is unchanged since `revision`. A request can therefore be previewed and retried.

mod apply;
mod compare;
mod plan;

use bytes::Bytes;
use caucus_access::AuthAction;
use caucus_accounts::Access;
use caucus_api::range::prefix_end;
use caucus_ring::Revision;
use caucus_router::Completion;
use http::StatusCode;

use self::compare::{Comparison, UndoCursor};
use self::plan::{RESERVED_PREFIX, UndoStep};
use super::call::{HttpCall, TIMEOUT};
use super::json::ObjectWriter;
use super::openapi::{self, Operation, fields, word};
use super::problem::{Code, Problem, invalid};
use super::reply::{self, Answer};
use super::{body, lease, times};

/// The maximum number of keys that one request reads from each revision.
const PAGE_KEYS: usize = 1000;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Undo")]
struct UndoBody {
    /// The prefix of the keys. An empty prefix selects all keys.
    prefix: String,
    /// The revision whose state is restored. A request has either this field or `to_time`.
    #[schemars(range(min = 1))]
    to_revision: Option<u64>,
    /// The RFC 3339 time whose state is restored.
    to_time: Option<String>,
    /// The `revision` of the preview or of the previous page. Keys that have changed since are not overwritten.
    #[schemars(range(min = 1))]
    revision: Option<u64>,
    /// The `cursor` of the previous page.
    cursor: Option<String>,
    /// The maximum number of keys to read from each of the two revisions.
    #[schemars(range(min = 1, max = 1000))]
    limit: Option<usize>,
    /// Restores keys whose lease has ended as keys without a lease, instead of skipping them.
    #[serde(default)]
    detach_ended_leases: bool,
    /// Lists the changes and writes nothing.
    #[serde(default)]
    dry_run: bool,
}

pub(super) fn operations() -> Vec<Operation> {
    let change = fields()
        .key()
        .has(
            "action",
            word("recreate revert delete skip_ended_lease skip_reserved conflict"),
        )
        .texts("lease?");
    let page = fields()
        .numbers("to_revision revision keep_revisions?")
        .texts("to_time? cursor?")
        .list("changes", change.named("UndoChange"));
    vec![
        openapi::post("undo", "/v1/undo", "Returns the keys of a prefix to an earlier state").handler(undo)
            .long()
            .more("Each request handles one page. Repeat it with the response's `to_revision`, `revision` and `cursor` until the response has no `cursor`.")
            .query(TIMEOUT)
            .takes::<UndoBody>()
            .example(serde_json::json!({ "prefix": "/app/", "to_revision": 1, "dry_run": true }))
            .gives(200, page.named("UndoPage"))
            .fails(&[Code::Compacted, Code::FutureRevision, Code::InvalidCursor])
            .fails(&[Code::MixedVersions]),
    ]
}

async fn undo(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let request: UndoBody = body::parse(&call.payload.read().await?)?;
    request.validate()?;
    let prefix = Bytes::from(request.prefix.clone());
    let end = prefix_end(&prefix).unwrap_or_default();
    let access = if request.dry_run {
        Access::Read
    } else {
        Access::ReadWrite
    };
    frontend
        .allow(AuthAction::Range(access, &prefix, &end), deadline)
        .await?;
    let cursor = UndoCursor::decode(request.cursor.as_deref(), &prefix)?;
    let moment = match &request.to_time {
        Some(time) => Some(times::moment(frontend, time, deadline).await?),
        None => None,
    };
    let target = moment
        .as_ref()
        .map(|moment| moment.revision)
        .or(request.to_revision);
    let comparison = Comparison {
        end,
        target: Revision(target.unwrap_or_default()),
        base: match request.revision {
            Some(revision) => Revision(revision),
            None => frontend.granted(deadline).await?,
        },
        limit: request.limit.unwrap_or(PAGE_KEYS),
    };
    let kept = frontend.revisions_kept(deadline).await?;
    let (differences, next) = comparison.page(frontend, cursor, deadline).await?;
    let leases = apply::live_leases(frontend, &differences, deadline).await?;
    let mut steps = plan::steps(differences, &leases, request.detach_ended_leases);
    if !request.dry_run {
        let frontend = frontend.clone();
        let page = async move {
            let executed = apply::execute(&frontend, &mut steps, deadline).await;
            executed.map(|()| steps)
        };
        steps = Completion::new(page).await?;
    }
    Ok(reply::object(StatusCode::OK, |object| {
        object.number("to_revision", comparison.target.0);
        if let Some(moment) = moment {
            object.text("to_time", &times::format(moment.second));
        }
        object.number("revision", comparison.base.0);
        if let Some(kept) = kept {
            object.number("keep_revisions", kept);
        }
        object.objects("changes", &steps, write_step);
        if let Some(next) = next {
            object.text("cursor", &next.encode());
        }
    }))
}

impl UndoBody {
    fn validate(&self) -> Result<(), Problem> {
        let why = if self.to_revision.is_some() == self.to_time.is_some() {
            "exactly one of `to_revision` and `to_time` is required"
        } else if self.to_revision == Some(0) || self.revision == Some(0) {
            "a revision must be at least 1"
        } else if self
            .limit
            .is_some_and(|limit| !(1..=PAGE_KEYS).contains(&limit))
        {
            "`limit` must be a number from 1 to 1000"
        } else if self.cursor.is_some() && self.revision.is_none() {
            "`cursor` requires the `revision` of the previous page"
        } else if self.prefix.starts_with(RESERVED_PREFIX) {
            "keys under `/@` belong to recipes and ZooKeeper trees, whose locks, counters and sequences must not go \
             backwards; use the recipe's own commands, or restore a copy from a backup with `caucus restore --to-prefix`"
        } else {
            return Ok(());
        };
        Err(invalid(why))
    }
}

fn write_step(object: &mut ObjectWriter<'_>, step: &UndoStep) {
    object.key(&step.key);
    object.text("action", step.action.name());
    let record = step.target.as_ref().or(step.base.as_ref());
    if let Some(record) = record.filter(|record| record.lease != 0) {
        object.text("lease", &lease::show(record.lease));
    }
}
