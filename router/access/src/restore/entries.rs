//! Writes the keys, leases and deletions of a backup.

use bytes::{Bytes, BytesMut};
use caucus_accounts::ClusterPrivilege;
use caucus_api::WriteAction;
use caucus_api::backup::{self, Kind};
use caucus_api::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use caucus_api::shard::{Delete, Item, Put, Write};
use caucus_ring::Revision;
use tokio::time::Instant;

use super::guard::{EntryGuard, write_keys};
use super::trees::RestoredTrees;
use super::{RestoreError, attributes};
use crate::{Accessor, AuthAction};

/// The writer for the entries of one request.
pub struct EntryWriter {
    accessor: Accessor,
    /// The cluster's revision, if the request is part of a full restore.
    granted: Option<Revision>,
    trees: RestoredTrees,
}

impl EntryWriter {
    /// Returns a writer whose keys receive new create revisions. Znodes keep their zxids up to `zxids_up_to`, which must
    /// come from [`Accessor::grant_zxids`].
    pub fn new(accessor: &Accessor, zxids_up_to: Option<Revision>) -> EntryWriter {
        EntryWriter {
            accessor: accessor.clone(),
            granted: None,
            trees: RestoredTrees::new(zxids_up_to),
        }
    }

    /// Authorizes a request of a full restore, which preserves create revisions and zxids, accepts leases and ignores quotas.
    pub async fn full(accessor: &Accessor, deadline: Instant) -> Result<EntryWriter, RestoreError> {
        let accessor = accessor.for_full_restore(deadline).await?;
        let granted = accessor.granted(deadline).await?;
        Ok(EntryWriter {
            accessor,
            granted: Some(granted),
            trees: RestoredTrees::new(Some(granted)),
        })
    }

    /// Writes encoded entries, and returns the applied ones. The writes are concurrent, so keys must be unique. A guarded
    /// request replaces a key only at the revision of its entry, and may be applied in part.
    pub async fn write(
        self,
        entries: Bytes,
        is_guarded: bool,
        deadline: Instant,
    ) -> Result<Vec<EntryGuard>, RestoreError> {
        let (accessor, granted, mut trees) = (&self.accessor, self.granted, self.trees);
        let mut arrived = BytesMut::from(entries);
        let (mut writes, mut applied, mut index) = (Vec::new(), Vec::new(), 0);
        let admin = AuthAction::ClusterPrivilege(ClusterPrivilege::Admin);
        let is_admin = accessor.judge(&admin) == Some(Ok(()));
        while let Some(entry) = backup::take(&mut arrived).map_err(invalid)? {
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
                    let restored = accessor.restore_lease(&lease, deadline).await;
                    restored.map_err(RestoreError::Lease)?;
                    continue;
                }
                Kind::Deleted(deleted) => write_of(deleted.key, WriteAction::Delete(Delete {}))?,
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
        let mut done = trees.write(accessor, &mut applied, deadline).await;
        if done.is_ok() {
            done = write_keys(accessor, writes, &mut applied, deadline).await;
        }
        // A client with guards must learn what was applied. It receives the error when it sends the rest again.
        if applied.is_empty() {
            done?;
        } else if !is_guarded {
            crate::changes::record();
            done?;
        }
        Ok(applied)
    }
}

fn invalid(why: impl ToString) -> RestoreError {
    RestoreError::Invalid(why.to_string())
}

fn put_of(item: Item, granted: Option<Revision>) -> Result<Write, RestoreError> {
    let record = item.record.unwrap_or_default();
    if record.value.len() > VALUE_BYTES_MAX {
        let key = String::from_utf8_lossy(&item.key[..item.key.len().min(KEY_BYTES_MAX)]);
        let bytes = record.value.len();
        let why = format!("the value of `{key}` is {bytes} bytes; the limit is {VALUE_BYTES_MAX}");
        return Err(RestoreError::TooLarge(why));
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
    write_of(item.key, WriteAction::Put(put))
}

fn write_of(key: Bytes, action: WriteAction) -> Result<Write, RestoreError> {
    if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Err(RestoreError::KeyLength(key.len()));
    }
    Ok(Write {
        key,
        action: Some(action),
        ..Write::default()
    })
}
