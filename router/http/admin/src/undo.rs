//! `POST /v1/undo`: returns the keys of a prefix to their state at an earlier revision, one page per request.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use caucus_access::AuthAction;
use caucus_accounts::Access;
use caucus_api::range::prefix_end;
use caucus_http_types::Key;
use caucus_http_types::undo::{self as shown, Undo, UndoChange, UndoPage};
use caucus_recipes::undo::{self, RESERVED_PREFIX, UndoAction, UndoCursor, UndoRequest, UndoStep};
use caucus_ring::Revision;

use super::call::{HttpCall, TIMEOUT};
use super::openapi::{self, Operation};
use super::problem::{Code, Problem, invalid};
use super::reply::Reply;
use super::{body, lease, times};

/// The maximum number of keys that one request reads from each revision.
const PAGE_KEYS: usize = 1000;

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    vec![
        openapi::post("undo", "/v1/undo", "Returns the keys of a prefix to an earlier state").handler(undo)
            .long()
            .more("Each request handles one page. Repeat it with the response's `to_revision`, `revision` and `cursor` until the response has no `cursor`.")
            .query(TIMEOUT)
            .takes::<Undo>()
            .example(serde_json::json!({ "prefix": "/app/", "to_revision": 1, "dry_run": true }))
            .fails(&[Code::Compacted, Code::FutureRevision, Code::InvalidCursor]),
    ]
}

async fn undo(call: HttpCall<'_>) -> Result<Reply<UndoPage>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let request: Undo = body::parse(&call.payload.read().await?)?;
    validate(&request)?;
    let prefix = Bytes::from(request.prefix.clone());
    let end = prefix_end(&prefix).unwrap_or_default();
    let access = if request.dry_run {
        Access::Read
    } else {
        Access::ReadWrite
    };
    accessor
        .allow(AuthAction::Range(access, &prefix, &end), deadline)
        .await?;
    let cursor = decode_cursor(request.cursor.as_deref(), &prefix)?;
    let moment = match &request.to_time {
        Some(time) => Some(times::moment(accessor, time, deadline).await?),
        None => None,
    };
    let target = moment
        .as_ref()
        .map(|moment| moment.revision)
        .or(request.to_revision);
    let to_revision = target.unwrap_or_default();
    let request = UndoRequest {
        cursor,
        end,
        target: Revision(to_revision),
        base: request.revision.map(Revision),
        limit: request.limit.unwrap_or(PAGE_KEYS),
        detaches_ended_leases: request.detach_ended_leases,
        is_dry_run: request.dry_run,
    };
    let outcome = undo::page(accessor, request, deadline).await?;
    Ok(Reply::ok(&UndoPage {
        to_revision,
        to_time: moment.map(|moment| times::format(moment.second)),
        revision: outcome.base.0,
        keep_revisions: outcome.revisions_kept,
        changes: outcome.steps.iter().map(change).collect(),
        cursor: outcome.next.as_ref().map(encode_cursor),
    }))
}

fn validate(request: &Undo) -> Result<(), Problem> {
    let why = if request.to_revision.is_some() == request.to_time.is_some() {
        "exactly one of `to_revision` and `to_time` is required"
    } else if request.to_revision == Some(0) || request.revision == Some(0) {
        "a revision must be at least 1"
    } else if request
        .limit
        .is_some_and(|limit| !(1..=PAGE_KEYS).contains(&limit))
    {
        "`limit` must be a number from 1 to 1000"
    } else if request.cursor.is_some() && request.revision.is_none() {
        "`cursor` requires the `revision` of the previous page"
    } else if request.prefix.starts_with(RESERVED_PREFIX) {
        "keys under `/@` belong to recipes and ZooKeeper trees, whose locks, counters and sequences must not go \
             backwards; use the recipe's own commands, or restore a copy from a backup with `caucus restore --to-prefix`"
    } else {
        return Ok(());
    };
    Err(invalid(why))
}

fn change(step: &UndoStep) -> UndoChange {
    UndoChange {
        key: Key::of(&step.key),
        action: match step.action {
            UndoAction::Recreate => shown::UndoAction::Recreate,
            UndoAction::Revert => shown::UndoAction::Revert,
            UndoAction::Delete => shown::UndoAction::Delete,
            UndoAction::SkipEndedLease => shown::UndoAction::SkipEndedLease,
            UndoAction::SkipReserved => shown::UndoAction::SkipReserved,
            UndoAction::Conflict => shown::UndoAction::Conflict,
        },
        lease: step.lease().map(lease::show),
    }
}

/// Decodes a cursor. `None` denotes the first page.
fn decode_cursor(text: Option<&str>, prefix: &Bytes) -> Result<UndoCursor, Problem> {
    let bytes = match text {
        Some(text) => URL_SAFE_NO_PAD.decode(text).unwrap_or_default(),
        None => [&[0], &prefix[..]].concat(),
    };
    match bytes.split_first() {
        Some((flag @ (0 | 1), start)) if start.starts_with(prefix) => Ok(UndoCursor {
            start: Bytes::copy_from_slice(start),
            is_base_denser: *flag == 1,
        }),
        Some(_) | None => Err(Problem::new(
            Code::InvalidCursor,
            "the cursor must come from a previous page of the same undo",
        )),
    }
}

fn encode_cursor(cursor: &UndoCursor) -> String {
    URL_SAFE_NO_PAD.encode([&[u8::from(cursor.is_base_denser)], &cursor.start[..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_valid_only_for_its_prefix() {
        let cursor = UndoCursor {
            start: Bytes::from_static(b"/a/\xff"),
            is_base_denser: true,
        };
        let text = encode_cursor(&cursor);
        assert_eq!(decode_cursor(Some(&text), &"/a/".into()), Ok(cursor));
        for text in [&text, "", "!", "Ai9iLw"] {
            let error = decode_cursor(Some(text), &"/b/".into()).unwrap_err();
            assert_eq!(error.code(), Code::InvalidCursor);
        }
    }
}
