//! Watches the publications under a path.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_access::{Accessor, ProgressTimer};
use caucus_api::shard::Record;
use caucus_ring::Revision;
use caucus_router::{HistoryPin, Listing};
use tokio::time::Instant;

use super::KIND;
use super::path::Path;
use super::read::{Listed, list_with_cost};
use super::stored::Meta;
use crate::sharing::{SharedRead, SharedWork};
use crate::{Freshness, RangeChanges, SharedResults};

/// The maximum number of values in a page of a snapshot.
const PAGE_VALUES_MAX: usize = 1000;
/// The kind of the watches whose snapshot needs no quorum. They cannot share reads with the others, which can require a
/// revision that the nearby replicas lack.
const SERIALIZABLE_KIND: &str = "config-serializable";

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
    path: Path,
    changes: RangeChanges,
    work: SharedWork,
    progress: ProgressTimer,
    /// The revision of the start, the snapshot or the last returned publication.
    revision: Revision,
    /// Keeps the revision of a snapshot readable between its pages.
    pin: Option<HistoryPin>,
    /// Whether the nearby replicas serve the snapshot.
    prefers_local: bool,
}

impl ConfigWatch {
    /// Starts watching after a revision.
    pub async fn open(
        accessor: &Accessor,
        path: &Path,
        after: Revision,
        deadline: Instant,
    ) -> Result<ConfigWatch, caucus_router::Error> {
        Ok(ConfigWatch {
            path: path.clone(),
            changes: RangeChanges::open(accessor, path.span(), after, deadline).await?,
            work: SharedWork::join(accessor, KIND, path.span()),
            progress: ProgressTimer::default(),
            revision: after,
            pin: None,
            prefers_local: false,
        })
    }

    /// Starts watching at the revision of a new snapshot. Changes need a quorum, even if the snapshot is serializable.
    pub async fn open_for_snapshot(
        accessor: &Accessor,
        path: &Path,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ConfigWatch, caucus_router::Error> {
        let spans = [path.read_span()];
        let (at, prefers_local) = freshness.revision_of(accessor, &spans, deadline).await?;
        let mut watch = ConfigWatch::open(accessor, path, at, deadline).await?;
        if prefers_local {
            watch.work = SharedWork::join(accessor, SERIALIZABLE_KIND, path.span());
            watch.prefers_local = true;
        }
        Ok(watch)
    }

    /// Starts again at the latest granted revision.
    pub async fn restart(&mut self, deadline: Instant) -> Result<(), caucus_router::Error> {
        let accessor = &self.work.accessor;
        let at = accessor.granted(deadline).await?;
        self.changes = RangeChanges::open(accessor, self.path.span(), at, deadline).await?;
        self.work = SharedWork::join(accessor, KIND, self.path.span());
        (self.revision, self.pin, self.prefers_local) = (at, None, false);
        Ok(())
    }

    /// Returns the page of a snapshot that follows `after`. The first page selects a revision at or after the watch's
    /// start, which must be granted, and the watch continues after that revision.
    pub async fn page(
        &mut self,
        after: Option<&Path>,
        deadline: Instant,
    ) -> Result<Arc<Listed>, caucus_router::Error> {
        let (path, at, prefers_local) = (&self.path, self.revision.0, self.prefers_local);
        let revisions = at..=if after.is_some() { at } else { u64::MAX };
        let load = |accessor: Accessor, revision: Revision| async move {
            let (accessor, pin) = (&accessor, accessor.pin(revision));
            let read = move |pin: HistoryPin| {
                // After a compaction, the first page moves to a revision that the nearby replicas may lack.
                let prefers_local = prefers_local && pin.revision() == revision;
                read_page(accessor, path, after, (pin, prefers_local), deadline)
            };
            match after {
                None => accessor.read_pinned(pin, deadline, read).await,
                Some(_) => read(pin).await,
            }
        };
        let listed: Arc<Listed> = self
            .work
            .read(revisions, cursor(after), deadline, load)
            .await?;
        self.revision = listed.revision;
        // A new pin for each page would never reach the maximum age.
        let held = (self.pin.take()).filter(|pin| pin.revision() == listed.revision);
        let new = || self.work.accessor.pin(listed.revision);
        self.pin = (listed.more).then(|| held.unwrap_or_else(new));
        Ok(listed)
    }

    /// Returns the results that this watch shares with others for its last publication, or for the page after a path.
    pub fn results(&self, after: Option<&Path>) -> SharedResults<'_> {
        self.work.results(self.revision, 0, cursor(after))
    }

    /// Returns the revision up to which all publications were returned. It advances while `next` waits.
    pub fn position(&self) -> Revision {
        self.revision.max(self.changes.position())
    }

    /// Returns the next publication's changes, in path order. Cancel safe.
    pub async fn next(
        &mut self,
    ) -> Result<(Arc<BTreeMap<Path, ConfigChange>>, Revision), caucus_router::Error> {
        loop {
            self.work.trim();
            let (revision, events) = tokio::select! {
                biased;
                changes = self.changes.next() => changes?,
                granted = self.progress.next(&self.work.accessor) => {
                    self.changes.reach(granted);
                    continue;
                }
            };
            if revision <= self.revision {
                continue;
            }
            self.revision = revision;
            let changes = self.results(None).computed("changes", || {
                let keys = events.iter().map(|it| (&it.key[..], it.record.as_ref()));
                let sizes = keys.clone().map(|(key, record)| {
                    size_of::<ConfigChange>() + key.len() + record.map_or(0, |it| it.value.len())
                });
                (value_changes(self.path.namespace(), keys), sizes.sum())
            });
            if !changes.is_empty() {
                return Ok((changes, revision));
            }
        }
    }
}

async fn read_page(
    accessor: &Accessor,
    path: &Path,
    after: Option<&Path>,
    (pin, prefers_local): (HistoryPin, bool),
    deadline: Instant,
) -> Result<SharedRead<Listed>, caucus_router::Error> {
    let revision = pin.revision();
    let mut at = Listing {
        prefers_local,
        ..Listing::default()
    };
    at.read_at(pin);
    let listed = list_with_cost(accessor, path, after, PAGE_VALUES_MAX, at, deadline);
    let (listed, cost) = listed.await?;
    Ok(SharedRead {
        value: Arc::new(Listed { revision, ..listed }),
        revision,
        cost,
    })
}

fn cursor(after: Option<&Path>) -> Bytes {
    after.map(Path::after).unwrap_or_default()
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
