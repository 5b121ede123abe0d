//! The backups in a destination, grouped by cluster, and their selection for a restore. Pure.
//!
//! Clocks never determine the order of two backups. The backups of one cluster are ordered by revision, and the backups
//! of different clusters are not ordered at all.

use std::collections::BTreeSet;

use crate::{BackupName, Chain, Error, Kind, Manifest, RestorePoint};

/// A folder with a backup's name whose manifest cannot be used.
#[derive(Debug)]
pub struct Unreadable {
    /// The name of the folder.
    pub name: String,
    /// The cause.
    pub error: Error,
}

/// The content of a destination.
#[derive(Debug, Default)]
pub struct Inventory {
    /// Grouped by cluster, and ordered by revision within a cluster.
    backups: Vec<Manifest>,
    unreadable: Vec<Unreadable>,
    /// The folders without a manifest.
    unfinished: Vec<BackupName>,
}

impl Inventory {
    pub(crate) fn new(
        found: impl Iterator<Item = (BackupName, Option<Result<Manifest, Unreadable>>)>,
    ) -> Inventory {
        let mut inventory = Inventory::default();
        let mut all = Vec::new();
        for (name, one) in found {
            match one {
                Some(Ok(backup)) => all.push(backup),
                Some(Err(unreadable)) => inventory.unreadable.push(unreadable),
                None => inventory.unfinished.push(name),
            }
        }
        all.sort_by_cached_key(|backup| (backup.cluster.clone(), BackupName::parse(&backup.id)));
        let mut clusters: Vec<&[Manifest]> = all.chunk_by(same_cluster).collect();
        // This order is only for display.
        clusters.sort_by_key(|backups| backups[0].time_ms);
        inventory.backups = clusters.concat();
        inventory
    }

    /// All readable backups, grouped by cluster and ordered by revision within a cluster.
    pub fn backups(&self) -> &[Manifest] {
        &self.backups
    }

    /// The backups whose manifests cannot be used.
    pub fn unreadable(&self) -> &[Unreadable] {
        &self.unreadable
    }

    /// Whether a backup whose manifest had an I/O error may build on `backup`. Such a backup can be intact, and its age is
    /// unknown, so pruning keeps its chain. A corrupt manifest keeps nothing.
    pub fn is_base_of_unreadable(&self, backup: &Manifest) -> bool {
        let Some(base) = BackupName::parse(&backup.id) else {
            return false;
        };
        let is_in_chain = |name: &BackupName| {
            let own = self.of(&backup.cluster).iter();
            !own.filter_map(|one| BackupName::parse(&one.id))
                .any(|one| one.kind == Kind::Full && base < one && one < *name)
        };
        self.unreadable
            .iter()
            .filter(|one| matches!(one.error, Error::File { .. }))
            .filter_map(|one| BackupName::parse(&one.name))
            .filter(|name| name.kind == Kind::Changes && name.cluster == base.cluster)
            .any(|name| base < name && is_in_chain(&name))
    }

    /// The backups of each cluster. No slice is empty.
    pub fn clusters(&self) -> impl Iterator<Item = &[Manifest]> {
        self.backups.chunk_by(same_cluster)
    }

    /// The backups of the cluster with this ID.
    pub fn of(&self, cluster: &str) -> &[Manifest] {
        let mut clusters = self.clusters();
        let found = clusters.find(|backups| backups[0].cluster == cluster);
        found.unwrap_or_default()
    }

    /// The backups of the one cluster whose ID starts with `prefix`.
    ///
    /// # Errors
    ///
    /// No cluster matches, or several do.
    pub fn matching(&self, prefix: &str) -> Result<&[Manifest], Error> {
        let matches = |backups: &&[Manifest]| backups[0].cluster.starts_with(prefix);
        match self.clusters().filter(matches).collect::<Vec<_>>()[..] {
            [backups] => Ok(backups),
            [] => Err(Error::NoBackup(format!(
                "of a cluster `{prefix}`: see `caucus backup list`"
            ))),
            _ => Err(self.ambiguous()),
        }
    }

    /// The backup with this name.
    ///
    /// # Errors
    ///
    /// It does not exist, or its manifest cannot be used.
    pub fn named(&self, name: &str) -> Result<&Manifest, Error> {
        if let Some(unreadable) = self.unreadable.iter().find(|one| one.name == name) {
            return Err(unreadable.error.clone());
        }
        let found = self.backups.iter().find(|backup| backup.id == name);
        found.ok_or_else(|| Error::no_such_backup(name))
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        let unreadable = self.unreadable.iter().map(|one| &*one.name);
        self.backups.iter().map(|one| &*one.id).chain(unreadable)
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.names().any(|other| other == name)
    }

    /// The cluster's folders without a manifest between a backup and its predecessor.
    pub(crate) fn unfinished_before(&self, backup: &Manifest) -> Vec<String> {
        let own = self.of(&backup.cluster).iter();
        let previous = own.take_while(|one| one.id != backup.id).last();
        let start = previous.and_then(|one| BackupName::parse(&one.id));
        let end = BackupName::parse(&backup.id);
        let is_between = |name: &&BackupName| {
            backup.cluster.starts_with(&name.cluster)
                && (start.as_ref()..end.as_ref()).contains(&Some(*name))
        };
        let names = self.unfinished.iter().filter(is_between);
        names.map(BackupName::to_string).collect()
    }

    /// The number for a new backup with the revision, kind and cluster of `first`.
    pub(crate) fn next_number(&self, first: &BackupName) -> u32 {
        let names = self.names().filter_map(BackupName::parse);
        let names = names.chain(self.unfinished.iter().cloned());
        let taken = names.filter_map(|name| {
            let number = name.number;
            (BackupName { number: 1, ..name } == *first).then_some(number)
        });
        taken.max().map_or(1, |number| number.saturating_add(1))
    }

    /// The chain that ends with the named backup.
    ///
    /// # Errors
    ///
    /// The backup, or one that it builds on, is missing or unreadable.
    pub fn chain_to(&self, name: &str) -> Result<Chain, Error> {
        let backups = self.of(&self.named(name)?.cluster);
        let mut up_to = backups.split_inclusive(|backup| backup.id == name);
        Chain::to(up_to.next().unwrap_or_default(), RestorePoint::Latest)
    }

    /// The chain to a state. `cluster` is the start of a cluster ID; without it, the destination must not be shared.
    ///
    /// # Errors
    ///
    /// [`Error::SeveralClusters`], [`Error::NewestUnreadable`], or no chain reaches the state.
    pub fn chain(&self, cluster: Option<&str>, when: RestorePoint) -> Result<Chain, Error> {
        if self.backups.is_empty() {
            let cause = self.unreadable.last().map(|one| one.error.clone());
            return Err(cause.unwrap_or_else(|| Error::NoBackup("there".to_owned())));
        }
        let backups = match cluster {
            Some(prefix) => self.matching(prefix)?,
            None => self.only_cluster()?,
        };
        let chain = Chain::to(backups, when)?;
        // Falling back to an older backup loses data, so it requires that backup's name.
        let last = chain.last();
        let is_newer = |one: &&Unreadable| {
            // A later backup of the same revision has the same keys, but can have newer users and quotas.
            BackupName::parse(&one.name).is_some_and(|name| {
                last.cluster.starts_with(&name.cluster) && Some(name) > BackupName::parse(&last.id)
            })
        };
        let is_newest = match when {
            RestorePoint::Latest | RestorePoint::Time(_) => {
                backups.last() == Some(last) && chain.until() == last.revision
            }
            RestorePoint::Revision(_) => false,
        };
        match self.unreadable.iter().rfind(is_newer) {
            Some(newer) if is_newest => Err(Error::NewestUnreadable {
                cause: Box::new(newer.error.clone()),
                intact: last.id.clone(),
            }),
            _ => Ok(chain),
        }
    }

    fn only_cluster(&self) -> Result<&[Manifest], Error> {
        match self.clusters().count() + self.unreadable_clusters().len() {
            1 => Ok(&self.backups),
            _ => Err(self.ambiguous()),
        }
    }

    /// The starts of the IDs of the clusters that have only unreadable backups.
    fn unreadable_clusters(&self) -> BTreeSet<String> {
        let names = self
            .unreadable
            .iter()
            .filter_map(|one| BackupName::parse(&one.name));
        let mut clusters: BTreeSet<String> = names.map(|name| name.cluster).collect();
        clusters.retain(|id| {
            !self
                .backups
                .iter()
                .any(|one| one.cluster.starts_with(id.as_str()))
        });
        clusters
    }

    fn ambiguous(&self) -> Error {
        let describe = |backups: &[Manifest]| {
            let last = &backups[backups.len() - 1];
            let entries = backups.iter().map(|backup| backup.entries);
            let entries = entries.fold(0, u64::saturating_add);
            let (cluster, revision, time) = (&last.cluster, last.revision, last.time());
            format!("{cluster} ({entries} entries up to revision {revision}, {time})")
        };
        let mut clusters: Vec<String> = self.clusters().map(describe).collect();
        for cluster in self.unreadable_clusters() {
            clusters.push(format!("{cluster} (unreadable)"));
        }
        Error::SeveralClusters(clusters.join(", "))
    }
}

fn same_cluster(one: &Manifest, other: &Manifest) -> bool {
    one.cluster == other.cluster
}
