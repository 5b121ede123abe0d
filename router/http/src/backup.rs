//! Exports the store's contents for backups, and restores them. The backup file format belongs to `caucus backup`.

mod attributes;
mod contents;
mod guard;
mod metadata;
mod state;
mod trees;

use std::sync::Arc;

use bytes::BytesMut;
use caucus_access::{AuthAction, Frontend};
use caucus_accounts::{Access, ClusterPrivilege};
use caucus_api::backup::{self, GUARD_HEADER, Kind, MEDIA_TYPE};
use caucus_api::range::prefix_end;
use caucus_api::shard::{Item, Put, Write};
use caucus_api::{WriteAction, limits, znode};
use caucus_ring::{FormatLevel, Revision};
use caucus_router::{Completion, Error};
use futures::future::BoxFuture;
use http::StatusCode;
use serde_json::{Value, json};
use tokio::time::Instant;

use self::guard::EntryGuard;
use super::call::{HttpCall, TIMEOUT, require};
use super::openapi::{self, Operation, fields, text};
use super::operator::no_map;
use super::payload::Payload;
use super::problem::{Code, Problem, invalid};
use super::reply::{self, Answer};
use super::{body, key, kv};

/// Returns the status of the cluster's scheduled backups, as the body of `GET /v1/backups`.
pub type Backups = Arc<dyn Fn() -> BoxFuture<'static, Result<Value, String>> + Send + Sync>;

/// The maximum body size of `POST /v1/restore`. It fits the largest entry, or many small ones.
const RESTORED_BYTES_MAX: usize = backup::ENTRY_BYTES_MAX + (2 << 20);
/// The largest integer that JSON numbers represent exactly.
const REVISION_MAX: u64 = 1 << 53;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RestoreBegin")]
struct Begin {
    /// Advances the revision above this value and, without a prefix, compacts the earlier history that no hold keeps.
    /// 0 leaves the revision unchanged.
    above: u64,
    /// Only this prefix must be empty, rather than the whole store.
    #[serde(default)]
    prefix: String,
    /// Performs the checks and changes nothing.
    #[serde(default)]
    dry_run: bool,
}

pub(super) fn operations() -> Vec<Operation> {
    let entries = "Streams all keys at a revision, or all changes after a revision";
    let saved = fields()
        .texts("backup time kind cluster?")
        .numbers("revision entries bytes stored_bytes")
        .booleans("encrypted has_users?");
    let saved = fields()
        .texts("place? cluster? failure?")
        .numbers("every_minutes?")
        .list("backups", saved.named("Backup"));
    let list = "Lists the cluster's scheduled backups";
    vec![
        openapi::get("list_backups", "/v1/backups", list)
            .shows(self::list)
            .gives(200, saved)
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
            .answers_with(200, MEDIA_TYPE, text())
            .fails(&[Code::Compacted, Code::FutureRevision, Code::InProgress]),
    ]
}

pub(super) fn restore_operations() -> Vec<Operation> {
    let begin = "Prepares an empty store for a restore";
    let applied = fields().numbers("index revision").booleans("existed");
    let restore = "Applies the puts and deletes of a backup";
    vec![
        openapi::post("begin_restore", "/v1/restore/begin", begin).repeated().handler(prepare)
            .query(TIMEOUT)
            .takes::<Begin>()
            .example(json!({ "above": 0, "prefix": "/restored/" }))
            .gives(200, fields().numbers("revision"))
            .fails(&[Code::Exists, Code::MixedVersions, Code::InvalidRequest]),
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
            .gives(200, fields().numbers("entries revision").list("applied?", applied))
            .fails(&[
                Code::Exists,
                Code::InvalidRequest,
                Code::LeaseNotFound,
                Code::LeaseExists,
                Code::MixedVersions,
            ]),
        metadata::operation(),
        state::operation(),
    ]
}

async fn list(call: HttpCall<'_>) -> Result<Value, Problem> {
    match &call.views.backups {
        None => Ok(json!({ "backups": [] })),
        Some(status) => status()
            .await
            .map_err(|why| Problem::new(Code::Unavailable, why)),
    }
}

async fn restore(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let frontend = call.frontend;
    let (params, deadline) = call.query(&["full", "timeout", "zxids_up_to"])?;
    let zxids_up_to = match params.number("zxids_up_to", 0..=REVISION_MAX as usize)? {
        Some(up_to) => Some(trees::grant_zxids(frontend, Revision(up_to as u64), deadline).await?),
        None => None,
    };
    let is_guarded = call.parts.headers.contains_key(GUARD_HEADER);
    if !params.flag("full")? {
        let trees = trees::Restored::new(zxids_up_to);
        return put_all(frontend, None, is_guarded, trees, call.payload, deadline).await;
    }
    let frontend = frontend.for_full_restore(deadline).await?;
    metadata::check_level(&frontend)?;
    let granted = frontend.granted(deadline).await?;
    let trees = trees::Restored::new(frontend.supports(FormatLevel::Zxids).then_some(granted));
    put_all(
        &frontend,
        Some(granted),
        is_guarded,
        trees,
        call.payload,
        deadline,
    )
    .await
}

async fn prepare(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let Begin {
        above,
        prefix,
        dry_run,
    } = body::parse(&call.payload.read().await?)?;
    let end = prefix_end(prefix.as_bytes()).unwrap_or_default();
    let auth_action = AuthAction::Range(Access::Write, prefix.as_bytes(), &end);
    frontend.allow(auth_action, deadline).await?;
    if above > REVISION_MAX {
        return Err(invalid(format!(
            "the revision must be at most {REVISION_MAX}"
        )));
    }
    // Child counts and sequence numbers are in other records, which a partial restore would leave wrong.
    if znode::root_of(prefix.as_bytes()).is_some_and(|root| root.len() < prefix.len()) {
        return Err(invalid(format!(
            "`{prefix}` is inside a ZooKeeper tree, which can only be restored as a whole"
        )));
    }
    let map = frontend.map().ok_or_else(no_map)?;
    if !map.pending().supports(FormatLevel::Accounts) {
        let why = "some nodes run a release that cannot restore keys; see `caucus cluster upgrade`";
        return Err(Problem::new(Code::MixedVersions, why));
    }
    let (first, mut revision) = frontend
        .first_client_key(prefix.as_bytes(), deadline)
        .await?;
    if let Some(first) = first {
        let first = String::from_utf8_lossy(&first);
        let why = format!("the destination already contains keys, such as `{first}`");
        return Err(Problem::new(Code::Exists, why));
    }
    if above > 0 {
        require(frontend, ClusterPrivilege::Admin, deadline).await?;
    }
    if above > 0 && !dry_run {
        let frontend = frontend.clone();
        let steps = async move {
            let revision = frontend.skip_to(Revision(above), deadline).await?;
            // The history of the keys outside a prefix is not the restore's to discard.
            if prefix.is_empty() {
                frontend.end_history(revision, deadline).await?;
            }
            Ok::<_, Error>(revision)
        };
        revision = Completion::new(steps).await?;
    }
    Ok(reply::object(StatusCode::OK, |object| {
        object.number("revision", revision.0);
    }))
}

/// Writes the entries of one request. They are written concurrently, so keys must be unique. `granted` is the
/// cluster's revision if the request is part of a full restore.
async fn put_all(
    frontend: &Frontend,
    granted: Option<Revision>,
    is_guarded: bool,
    mut trees: trees::Restored,
    payload: &mut Payload,
    deadline: Instant,
) -> Result<Answer, Problem> {
    let mut arrived = BytesMut::from(payload.read().await?);
    let (mut writes, mut applied, mut index) = (Vec::new(), Vec::new(), 0);
    let bad = |error: backup::BadEntry| invalid(error.to_string());
    let admin = AuthAction::ClusterPrivilege(ClusterPrivilege::Admin);
    let is_admin = frontend.judge(&admin) == Some(Ok(()));
    while let Some(entry) = backup::take(&mut arrived).map_err(bad)? {
        if let Some(Kind::Key(item)) = &entry.kind {
            attributes::check(item, is_admin)?;
        }
        let guard = EntryGuard::new(index, entry.kind.as_ref().filter(|_| is_guarded));
        index += 1;
        let Some(kind) = trees.take(entry.kind, guard, &mut applied) else {
            continue;
        };
        let mut write = match kind {
            Kind::Key(item) => put_of(item, granted)?,
            Kind::Lease(lease) if granted.is_some() && lease.id != 0 => {
                frontend.restore_lease(&lease, deadline).await?;
                continue;
            }
            Kind::Deleted(deleted) => kv::delete_of(key::checked(deleted.key)?, None),
            Kind::Lease(_) | Kind::End(_) | Kind::Failed(_) | Kind::Metadata(_) => {
                return Err(invalid("this route restores only keys"));
            }
        };
        write.condition = guard.condition();
        writes.push((guard, write));
    }
    if !arrived.is_empty() {
        return Err(invalid("the last entry is truncated"));
    }
    let mut done = trees.write(frontend, &mut applied, deadline).await;
    if done.is_ok() {
        done = guard::write_keys(frontend, writes, &mut applied, deadline).await;
    }
    // A client with guards must learn what was applied. It receives the error when it sends the rest again.
    if applied.is_empty() {
        done?;
    } else if !is_guarded {
        caucus_access::changes::record();
        done?;
    }
    Ok(reply::object(StatusCode::OK, |object| {
        object.number("entries", applied.len() as u64);
        if is_guarded {
            object.objects("applied", applied, |object, entry| {
                object.number("index", entry.index as u64);
                object.number("revision", entry.revision);
                object.boolean("existed", entry.existed);
            });
        }
        object.number("revision", frontend.highest().0);
    }))
}

fn put_of(item: Item, granted: Option<Revision>) -> Result<Write, Problem> {
    let record = item.record.unwrap_or_default();
    if record.value.len() > limits::VALUE_BYTES_MAX {
        let key = String::from_utf8_lossy(&item.key[..item.key.len().min(limits::KEY_BYTES_MAX)]);
        let (bytes, limit) = (record.value.len(), limits::VALUE_BYTES_MAX);
        let why = format!("the value of `{key}` is {bytes} bytes; the limit is {limit}");
        return Err(Problem::new(Code::ValueTooLarge, why));
    }
    if granted.is_some_and(|granted| record.create_revision > granted.0) {
        let why = "a create revision is above the cluster's revision: call /v1/restore/begin first";
        return Err(invalid(why));
    }
    let put = Put {
        // The create revision is the fencing token of a lock, which its holder needs for the release.
        create_revision: granted.map_or(0, |_| record.create_revision),
        value: record.value,
        content_type: record.content_type,
        lease: record.lease,
        version: record.version,
        ..Put::default()
    };
    let key = key::checked(item.key)?;
    Ok(kv::write_of(key, None, WriteAction::Put(put)))
}
