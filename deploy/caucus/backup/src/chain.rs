//! Backup chains: a full backup and the incremental backups that follow it, up to a revision.

use crate::{Error, Kind, Manifest, PointInTime};

/// The point in history to restore to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest state that was backed up.
    Latest,
    /// The state just after this revision.
    Revision(u64),
    /// The state at this time, in milliseconds of Unix time.
    Time(u64),
}

/// The backups that a restore reads, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// A full backup followed by consecutive incremental backups.
    pub(crate) links: Vec<Manifest>,
    /// The revision to restore to. Later changes are skipped.
    pub(crate) until: u64,
    /// The time of that revision, if the chain was selected by time.
    point: Option<PointInTime>,
}

impl Chain {
    /// Returns the shortest chain to a state. `all` contains the backups of one cluster, ordered by name.
    pub(crate) fn to(all: &[Manifest], when: RestorePoint) -> Result<Chain, Error> {
        let reached = |until: u64| move |backup: &&Manifest| backup.revision <= until;
        let newest = all
            .last()
            .ok_or_else(|| Error::NoBackup("there".to_owned()))?;
        let (until, point) = match when {
            RestorePoint::Latest => (newest.revision, None),
            RestorePoint::Revision(revision) => (revision, None),
            RestorePoint::Time(time_ms) => {
                let point = PointInTime::select(all, time_ms)?;
                (point.revision, Some(point))
            }
        };
        // A later generation can start at the revision at which the earlier one ends.
        let is_later = |pair: &[Manifest]| {
            matches!(when, RestorePoint::Time(time_ms) if pair[1].time_ms > time_ms)
                && pair[0].revision >= until
                && !pair[1].is_of(pair[0].generation)
                && pair[1].kind == Kind::Full
        };
        let all = all
            .windows(2)
            .position(is_later)
            .map_or(all, |last| &all[..=last]);
        let fulls = || all.iter().filter(|backup| backup.kind == Kind::Full);
        let full = fulls().rfind(reached(until));
        let none = |why: String| Error::NoBackup(format!("that reaches revision {until}: {why}"));
        let Some(full) = full else {
            let first = fulls().next().map(|backup| backup.revision);
            return Err(none(match first {
                Some(first) => format!("the earliest full backup is at revision {first}"),
                None => "no full backup exists".to_owned(),
            }));
        };
        let mut links = vec![full.clone()];
        let mut at = full.revision;
        while at < until {
            let next = all.iter().filter(|backup| backup.kind == Kind::Changes);
            let next = next.filter(|backup| backup.revision > at);
            // An earlier release can extend a chain, but records no generation.
            let next =
                next.filter(|backup| backup.generation.is_none() || full.is_of(backup.generation));
            // An overlapping backup repeats some changes, in the same order.
            let next = next.filter(|backup| backup.after.is_some_and(|after| after <= at));
            let Some(next) = next.max_by_key(|backup| backup.revision.min(until)) else {
                return Err(none(format!(
                    "the changes after revision {at} are missing; if the cluster still has them, run `caucus backup create` first"
                )));
            };
            at = next.revision;
            links.push(next.clone());
        }
        Ok(Chain {
            links,
            until,
            point,
        })
    }

    /// Returns the revision that the chain restores to.
    pub fn until(&self) -> u64 {
        self.until
    }

    /// Returns how closely the chain matches the requested time, if it was selected by time.
    pub fn point_in_time(&self) -> Option<PointInTime> {
        self.point
    }

    /// Returns the highest revision of any backup in the chain.
    pub fn highest(&self) -> u64 {
        let revisions = self.links.iter().map(|link| link.revision);
        revisions.max().unwrap_or(self.until)
    }

    /// Returns the backups of the chain.
    pub fn links(&self) -> &[Manifest] {
        &self.links
    }

    /// Returns the last backup of the chain.
    pub fn last(&self) -> &Manifest {
        self.links.last().expect("a chain has a full backup")
    }
}
