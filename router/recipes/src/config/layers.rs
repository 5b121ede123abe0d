//! Watches the effective configuration of several layers.
//!
//! Each layer is a [`SharedMirror`], so all watchers of a layer share one copy of it, whichever other layers they have.
//! The changes of a revision are applied only when the watch of every layer has reached that revision. A publication is
//! therefore one change, even across groups.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::Record;
use caucus_ring::Revision;
use caucus_router::{Outcome, Reason};
use futures::future::select_all;
use tokio::time::{Instant, timeout_at};

use super::Error;
use super::path::Path;
use super::read::{ConfigEntry, EFFECTIVE_BYTES_MAX, check_effective_size};
use super::stored::Meta;
use super::watch::ConfigChange;
use crate::sharing::{MirrorStart, SharedMirror, SharedWork, StateTransition};
use crate::{Freshness, SharedResults};

/// The maximum stored size of one layer, with its keys and the metadata of its deleted paths.
const LAYER_BYTES_MAX: usize = 2 * EFFECTIVE_BYTES_MAX;

/// The new winner of each name that a publication has changed. A removed name has the path that was deleted.
pub type EffectiveChanges = BTreeMap<String, (Path, ConfigChange)>;

/// The transition of each layer at one revision, if it has one.
type LayerTransitions = Vec<Option<Arc<StateTransition<LayerRecord>>>>;

enum LayerRecord {
    Value(Record),
    Metadata(Meta),
}

impl LayerRecord {
    fn parse(_: usize, key: &Bytes, record: &Record) -> Option<LayerRecord> {
        match key.ends_with(b"\0") {
            true => Meta::of_value(Some(record)).map(LayerRecord::Metadata),
            false => Some(LayerRecord::Value(record.clone())),
        }
    }
}

struct WatchedLayer {
    path: Path,
    mirror: SharedMirror<LayerRecord>,
}

impl WatchedLayer {
    /// Returns the name of a value's key.
    fn name_of<'a>(&self, key: &'a [u8]) -> Option<&'a str> {
        let name = std::str::from_utf8(key.get(self.mirror.prefix().len()..)?).ok()?;
        (!name.ends_with('\0')).then_some(name)
    }

    fn record(&self, name: &str, suffix: &[u8]) -> Option<&LayerRecord> {
        let key = [self.mirror.prefix(), name.as_bytes(), suffix].concat();
        self.mirror.entries().get(&key)?.value.as_ref()
    }

    fn meta(&self, name: &str) -> Option<Meta> {
        match self.record(name, b"\0")? {
            LayerRecord::Metadata(meta) => Some(meta.clone()),
            LayerRecord::Value(_) => None,
        }
    }

    fn entry(&self, name: &str) -> Option<ConfigEntry> {
        match self.record(name, b"")? {
            LayerRecord::Value(record) => Some(ConfigEntry {
                path: self.path.join(name),
                record: record.clone(),
                meta: self.meta(name),
            }),
            LayerRecord::Metadata(_) => None,
        }
    }
}

/// A watch on the effective configuration of layers, of which the later ones take precedence.
pub struct EffectiveWatch {
    layers: Vec<WatchedLayer>,
    /// The results of the watchers that have the same layers.
    work: SharedWork,
    /// The revision of the state or of the last applied changes.
    revision: Revision,
    /// The highest revision that the layers were asked to reach.
    requested: Revision,
    /// A digest of the layers, and of their previous contents after a change.
    digest: u64,
}

impl EffectiveWatch {
    /// Loads one snapshot of the layers, which must be prefixes, and starts watching after it.
    pub async fn open(
        accessor: &Accessor,
        layers: &[Path],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<EffectiveWatch, caucus_router::Error> {
        let spans = Vec::from_iter(layers.iter().map(Path::read_span));
        let (at, prefers_local) = freshness.revision_of(accessor, &spans, deadline).await?;
        let mut start = MirrorStart {
            revisions: at.0..=u64::MAX,
            prefers_local,
            bytes_max: LAYER_BYTES_MAX,
        };
        let mut watch = EffectiveWatch::load(accessor, layers, &start, deadline).await?;
        // A watcher of other layers can select a revision that a group without a quorum never reaches.
        if prefers_local
            && watch.revision > at
            && watch.revision > freshness.revision_of(accessor, &spans, deadline).await?.0
        {
            drop(watch);
            start.revisions = at.0..=at.0;
            watch = EffectiveWatch::load(accessor, layers, &start, deadline).await?;
        }
        let aligned = timeout_at(deadline, watch.align()).await;
        aligned.map_err(|_| caucus_router::Error {
            reason: Reason::Deadline,
            outcome: Outcome::Read,
        })??;
        Ok(watch)
    }

    /// Loads the layers. Their revisions can differ, because each layer shares its read with other watchers.
    async fn load(
        accessor: &Accessor,
        paths: &[Path],
        start: &MirrorStart,
        deadline: Instant,
    ) -> Result<EffectiveWatch, caucus_router::Error> {
        let kind = match start.prefers_local {
            true => "config-layer-serializable",
            false => "config-layer",
        };
        let (mut layers, mut id) = (Vec::with_capacity(paths.len()), Vec::new());
        for path in paths {
            let (prefix, parse) = (path.value(), LayerRecord::parse);
            id.extend_from_slice(&prefix);
            id.push(0);
            let mirror =
                SharedMirror::open_at(accessor, kind, prefix, parse, start.clone(), deadline);
            layers.push(WatchedLayer {
                path: path.clone(),
                mirror: mirror.await?,
            });
        }
        let newest = layers.iter().map(|it| it.mirror.revision()).max();
        Ok(EffectiveWatch {
            revision: newest.unwrap_or(Revision(0)),
            layers,
            work: SharedWork::join(accessor, "config-effective", (id.into(), Bytes::new())),
            requested: Revision(0),
            digest: 0,
        })
    }

    /// Brings all layers to the revision of the newest one.
    async fn align(&mut self) -> Result<(), caucus_router::Error> {
        for WatchedLayer { mirror, .. } in &mut self.layers {
            mirror.changes().reach(self.revision);
            while mirror.changes().position() < self.revision {
                mirror.receive().await?;
                if mirror.changes().pending() <= Some(self.revision) {
                    mirror.apply_pending()?;
                }
            }
        }
        self.digest = self.digest_after(0);
        Ok(())
    }

    fn digest_after(&self, previous: u64) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(previous);
        for layer in &self.layers {
            hasher.write_u64(layer.mirror.entries().digest);
        }
        hasher.finish()
    }

    /// Returns the revision of the state, or of the last publication.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the results that this watch shares with others: those of its last publication, or of the page of its state
    /// that starts at an index.
    pub fn results(&self, index: usize) -> SharedResults<'_> {
        let cursor = Bytes::copy_from_slice(&index.to_be_bytes());
        self.work.results(self.revision, self.digest, cursor)
    }

    /// Returns the current value of each name, in order.
    pub fn entries(&self) -> Result<Arc<Vec<(String, ConfigEntry)>>, Error> {
        let entries = self.results(0).computed("entries", || {
            let mut winners = BTreeMap::new();
            for layer in &self.layers {
                let keys = layer.mirror.entries().iter();
                winners.extend(keys.filter_map(|it| Some((layer.name_of(&it.key)?, layer))));
            }
            let winners = winners.into_iter();
            let entries = winners.filter_map(|(name, it)| Some((name.to_owned(), it.entry(name)?)));
            let entries = Vec::from_iter(entries);
            // The values are references to those of the layers.
            let bytes = entries.len() * 2 * size_of::<(String, ConfigEntry)>();
            (entries, bytes)
        });
        let bytes = entries.iter().map(|(_, it)| it.record.value.len()).sum();
        check_effective_size(entries.len(), bytes)?;
        Ok(entries)
    }

    /// Returns the changes of the next publication that changes the effective configuration. Cancel safe.
    pub async fn next(&mut self) -> Result<Arc<EffectiveChanges>, caucus_router::Error> {
        loop {
            self.work.trim();
            let revision = self.next_complete_revision().await?;
            let previous = self.digest_after(0);
            let mut transitions = LayerTransitions::with_capacity(self.layers.len());
            for WatchedLayer { mirror, .. } in &mut self.layers {
                transitions.push(match mirror.changes().pending() == Some(revision) {
                    true => mirror.apply_pending()?,
                    false => None,
                });
            }
            (self.revision, self.digest) = (revision, self.digest_after(previous));
            let changes = self.results(0).computed("changes", || {
                let bytes = transitions.iter().flatten().map(|it| it.bytes).sum();
                (self.changes_of(&transitions), bytes)
            });
            if !changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    /// Waits until a layer has changes before which no layer can have others, and all layers have their part of them.
    async fn next_complete_revision(&mut self) -> Result<Revision, caucus_router::Error> {
        loop {
            let layers = self.layers.iter_mut();
            let next = layers.filter_map(|it| it.mirror.changes().pending()).min();
            let wanted = next.filter(|next| *next > self.requested);
            self.requested = wanted.unwrap_or(self.requested);
            let mut waits = Vec::new();
            for WatchedLayer { mirror, .. } in &mut self.layers {
                let changes = mirror.changes();
                if let Some(wanted) = wanted {
                    changes.reach(wanted);
                }
                let is_behind = next.is_none_or(|next| changes.position() < next);
                if is_behind && changes.pending().is_none() {
                    waits.push(Box::pin(mirror.receive()));
                }
            }
            match next {
                Some(next) if waits.is_empty() => return Ok(next),
                Some(_) | None => select_all(waits).await.0?,
            }
        }
    }

    /// Returns the effect of transitions that have been applied.
    fn changes_of(&self, transitions: &LayerTransitions) -> EffectiveChanges {
        // The last layer that has changed each name.
        let mut changed = BTreeMap::new();
        for (index, (layer, transition)) in self.layers.iter().zip(transitions).enumerate() {
            let entries = transition.iter().flat_map(|it| it.changes.iter().flatten());
            let names = entries.flatten().filter_map(|it| layer.name_of(&it.key));
            changed.extend(names.map(|name| (name, index)));
        }
        let change_of = |(name, index): (&str, usize)| {
            let mut layers = self.layers.iter().enumerate().rev();
            let (path, record, meta) = match layers.find_map(|(at, it)| Some((at, it.entry(name)?)))
            {
                Some((winner, _)) if winner > index => return None,
                Some((_, entry)) => (entry.path, Some(entry.record), entry.meta),
                None => {
                    let layer = &self.layers[index];
                    // The direct deletion of a key leaves the metadata of its last value.
                    let meta = layer.meta(name).filter(|meta| meta.deleted);
                    (layer.path.join(name), None, meta)
                }
            };
            Some((name.to_owned(), (path, ConfigChange { record, meta })))
        };
        changed.into_iter().filter_map(change_of).collect()
    }
}
