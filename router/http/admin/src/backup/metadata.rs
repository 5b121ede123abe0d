//! `POST /v1/restore/metadata`: restores routing rules, directory splits, quotas, roles, users and the authentication
//! setting.

use caucus_access::RESTORED_REVISION_MAX;
use caucus_api::backup::ClusterMetadata;
use caucus_follow::FollowerSlot;
use caucus_http_types::backup::MetadataRestored;
use serde_json::json;

use crate::accounts::refused;
use crate::call::{HttpCall, TIMEOUT};
use crate::openapi::{self, Operation, number};
use crate::problem::{Code, Problem, invalid};
use crate::reply::Reply;

/// The maximum body size, which fits the maximum number of users.
const BODY_BYTES_MAX: usize = 128 << 20;

pub(super) fn operation() -> Operation {
    let summary = "Adds the routing rules, directory splits, quotas, roles and users of a backup";
    let (flag, offset) = (json!({ "type": "boolean" }), number());
    openapi::post("restore_metadata", "/v1/restore/metadata", summary)
        .repeated()
        .handler(restore)
        .query(TIMEOUT)
        .query(&["dry_run", "sequence_offset"])
        .unparsed()
        .param(
            "dry_run",
            flag,
            "validates the metadata and changes nothing",
        )
        .param("sequence_offset", offset, "advances all sequences")
        .takes_value()
        .fails(&[Code::InvalidRequest])
}

/// The body is the cluster metadata as backup entries.
async fn restore(call: HttpCall<'_>) -> Result<Reply<MetadataRestored>, Problem> {
    let accessor = call.accessor;
    let (params, deadline) = call.query(&["dry_run", "sequence_offset", "timeout"])?;
    let offset = params.number("sequence_offset", 0..=RESTORED_REVISION_MAX as usize)?;
    let dry_run = params.flag("dry_run")?;
    // Authorize before reading a large body.
    accessor.allow_full_restore(deadline).await?;
    let metadata = ClusterMetadata::from_stream(call.payload.read_up_to(BODY_BYTES_MAX).await?);
    let metadata = metadata.map_err(|error| invalid(error.to_string()))?;
    let lineage = metadata.lineage.clone().filter(|_| !dry_run);
    let wanted = (metadata, offset.unwrap_or(0) as u64);
    let restored = accessor.restore_metadata(wanted, dry_run, deadline).await;
    let restored = restored.map_err(refused)?;
    if let Some((saved, follower)) = lineage.zip(accessor.extension::<FollowerSlot>().0.get()) {
        let joined = Box::pin(follower.restore_lineage(&saved)).await;
        joined.map_err(|error| Problem::new(Code::Unavailable, error.to_string()))?;
    }
    // The response may contain a token.
    Ok(Reply::uncached(&MetadataRestored {
        auth_enabled: restored.auth_enabled,
        kept: restored.kept,
        skipped_splits: Some(restored.skipped_splits),
        token: restored.token,
        unusable_passwords: restored.unusable_passwords,
    }))
}
