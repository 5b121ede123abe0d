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
        loop {
            let (revision, events) = self.changes.next().await?;
            let keys = events.iter().map(|it| (&it.key[..], it.record.as_ref()));
            let changes = value_changes(&self.namespace, keys);
            if !changes.is_empty() {
                return Ok((changes, revision));
            }
        }
    }
}

/// Pairs each changed value with its metadata. A restore or a direct write can change the metadata alone.
fn value_changes<'a>(
    namespace: &str,
    keys: impl IntoIterator<Item = (&'a [u8], Option<&'a Record>)>,
) -> BTreeMap<Path, ConfigChange> {
    let (mut values, mut metadata) = (Vec::new(), BTreeMap::<Path, Meta>::new());
    for (key, record) in keys {
        match Path::of_key(namespace, key) {
            Some((path, true)) => metadata.extend(Meta::of_value(record).map(|meta| (path, meta))),
            Some((path, false)) => values.push((path, record.cloned())),
            None => {}
        }
    }
    let changes = values.into_iter().map(|(path, record)| {
        let meta = metadata.remove(&path);
        (path, ConfigChange { record, meta })
    });
    changes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_metadata_alone_is_not_a_deletion() {
        let path = Path::parse("shop/pool").unwrap();
        let (value, newest) = (path.value(), path.newest());
        let meta = Record {
            value: r#"{"version":2,"oldest":1,"time_ms":0}"#.into(),
            ..Record::default()
        };
        for record in [None, Some(&meta)] {
            assert!(value_changes("shop", [(&newest[..], record)]).is_empty());
        }
        let changes = value_changes("shop", [(&newest[..], Some(&meta)), (&value[..], None)]);
        assert!(changes[&path].record.is_none());
        assert_eq!(changes[&path].meta.as_ref().unwrap().version, 2);
    }
}
