//! Exports the store's contents for backups, and restores them. The backup file format belongs to `caucus backup`.

mod contents;
mod metadata;
mod state;

use caucus_access::{EntryGuard, EntryWriter, RESTORED_REVISION_MAX};
use caucus_api::backup::{self, GUARD_HEADER, MEDIA_TYPE};
use caucus_http_types::backup::{
    RestoreBegin, RestoreBegun, RestoredEntries, RestoredEntry, ScheduledBackups,
};
use caucus_ring::Revision;
use serde_json::json;

use super::body;
use super::call::{HttpCall, TIMEOUT};
use super::openapi::{self, Operation};
use super::problem::{Code, Problem};
use super::reply::Reply;

/// The maximum body size of `POST /v1/restore`. It fits the largest entry, or many small ones.
const RESTORED_BYTES_MAX: usize = backup::ENTRY_BYTES_MAX + (2 << 20);

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    let entries = "Streams all keys at a revision, or all changes after a revision";
    let list = "Lists the cluster's scheduled backups";
    vec![
        openapi::get("list_backups", "/v1/backups", list)
            .shows(self::list)
            .fails(&[Code::Unavailable]),
        openapi::get("backup", "/v1/backup", entries)
            .handler(contents::begin)
            .long()
            .query(contents::PARAMS)
            .param(
                "after",
                openapi::number(),
                "only the changes after this revision",
            )
            .returns_as::<String>(200, MEDIA_TYPE)
            .fails(&[Code::Compacted, Code::FutureRevision, Code::InProgress]),
    ]
}

/// Returns the operations of this module.
pub fn restore_operations() -> Vec<Operation> {
    let begin = "Prepares an empty store for a restore";
    let restore = "Applies the puts and deletes of a backup";
    vec![
        openapi::post("begin_restore", "/v1/restore/begin", begin).repeated().handler(prepare)
            .query(TIMEOUT)
            .takes::<RestoreBegin>()
            .example(json!({ "above": 0, "prefix": "/restored/" }))
            .fails(&[Code::Exists, Code::InvalidRequest]),
        openapi::post("restore", "/v1/restore", restore).body_bytes_max(RESTORED_BYTES_MAX).handler(self::restore)
            .long()
            .query(TIMEOUT)
            .query(&["full", "zxids_up_to"]).unparsed()
            .param(
                "full",
                json!({ "type": "boolean" }),
                "for a full restore: preserves create revisions and zxids, accepts leases and ignores quotas",
            )
            .param(
                "zxids_up_to",
                openapi::number(),
                "for a ZooKeeper import: advances the revision to at least this value, and preserves the zxids of znodes",
            )
            .header(
                "Caucus-Restore-Guard",
                "replaces a key only at the revision of its entry; entries that `applied` omits must be sent again",
            )
            .takes_value()
            .fails(&[
                Code::Exists,
                Code::InvalidRequest,
                Code::LeaseNotFound,
                Code::LeaseExists,
            ]),
        metadata::operation(),
        state::operation(),
    ]
}

async fn list(call: HttpCall<'_>) -> Result<Reply<ScheduledBackups>, Problem> {
    let listed = match &call.views.backups {
        None => Ok(ScheduledBackups::default()),
        Some(status) => status().await,
    };
    let listed = listed.map_err(|why| Problem::new(Code::Unavailable, why))?;
    Ok(Reply::ok(&listed))
}

async fn restore(call: HttpCall<'_>) -> Result<Reply<RestoredEntries>, Problem> {
    let accessor = call.accessor;
    let (params, deadline) = call.query(&["full", "timeout", "zxids_up_to"])?;
    let zxids_up_to = match params.number("zxids_up_to", 0..=RESTORED_REVISION_MAX as usize)? {
        Some(up_to) => Some(
            accessor
                .grant_zxids(Revision(up_to as u64), deadline)
                .await?,
        ),
        None => None,
    };
    let is_guarded = call.parts.headers.contains_key(GUARD_HEADER);
    let writer = match params.flag("full")? {
        true => EntryWriter::full(accessor, deadline).await?,
        false => EntryWriter::new(accessor, zxids_up_to),
    };
    let entries = call.payload.read().await?;
    let applied = writer.write(entries, is_guarded, deadline).await?;
    let shown = |entry: &EntryGuard| RestoredEntry {
        index: entry.index as u64,
        revision: entry.revision,
        existed: entry.existed,
    };
    Ok(Reply::ok(&RestoredEntries {
        entries: applied.len() as u64,
        applied: is_guarded.then(|| applied.iter().map(shown).collect()),
        revision: accessor.highest().0,
    }))
}

async fn prepare(call: HttpCall<'_>) -> Result<Reply<RestoreBegun>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let begin: RestoreBegin = body::parse(&call.payload.read().await?)?;
    let begun = accessor.begin_restore(&begin.prefix, begin.above, begin.dry_run, deadline);
    let revision = begun.await?.0;
    Ok(Reply::ok(&RestoreBegun { revision }))
}
