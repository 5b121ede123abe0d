//! Watches the publications under a path.

use std::collections::BTreeMap;

use caucus_access::Frontend;
use caucus_api::shard::Record;
use caucus_ring::Revision;
use tokio::time::Instant;

use super::path::Path;
use super::stored::Meta;
use crate::RangeChanges;

/// The change that a publication made to a path.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ConfigChange {
    /// The new value; `None` if it was deleted.
    pub record: Option<Record>,
    /// The version's metadata; `None` if the key was written directly rather than published.
    pub meta: Option<Meta>,
}

/// A watch on the publications of one value, or of all values under a prefix.
pub struct ConfigWatch {
    namespace: String,
    changes: RangeChanges,
}

impl ConfigWatch {
    /// Starts watching after a revision.
    pub async fn open(
        frontend: &Frontend,
        path: &Path,
        after: Revision,
        deadline: Instant,
    ) -> Result<ConfigWatch, caucus_router::Error> {
        Ok(ConfigWatch {
            namespace: path.namespace().to_owned(),
            changes: RangeChanges::open(frontend, path.span(), after, deadline).await?,
        })
    }

    /// Returns the next publication's changes, in path order. Cancel safe.
    pub async fn next(
        &mut self,
    ) -> Result<(BTreeMap<Path, ConfigChange>, Revision), caucus_router::Error> {
        let (revision, events) = self.changes.next().await?;
        let mut changes: BTreeMap<Path, ConfigChange> = BTreeMap::new();
        for event in events {
            let Some((path, is_newest)) = Path::of_key(&self.namespace, &event.key) else {
                continue;
            };
            let change = changes.entry(path).or_default();
            match is_newest {
                true => change.meta = Meta::of_value(event.record.as_ref()),
                false => change.record = event.record.clone(),
            }
        }
        Ok((changes, revision))
    }
}
