//! Backups that belong together: a full one and the changes after it, up to some revision.

use crate::{Error, Kind, Manifest};

/// As of when a store is to be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// The newest state there is.
    Latest,
    /// Just after this revision.
    Revision(u64),
    /// The last state that a backup ended with at this time or before, in milliseconds of Unix time.
    Time(u64),
}

/// What has to be read, one after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// A full backup, and changes, each after the one before.
    pub(crate) links: Vec<Manifest>,
    /// What happened later is left out.
    pub(crate) until: u64,
}

impl Chain {
    /// The shortest chain to a state. `all` are the backups of one cluster, in the order of their names.
    pub(crate) fn to(all: &[Manifest], when: When) -> Result<Chain, Error> {
        let reached = |until: u64| move |backup: &&Manifest| backup.revision <= until;
        let last = match when {
            When::Latest | When::Revision(_) => all.len().checked_sub(1),
            When::Time(time_ms) => all.iter().rposition(|backup| backup.time_ms <= time_ms),
        };
        let Some(last) = last else {
            return Err(Error::NoBackup(
                match all.iter().min_by_key(|backup| backup.time_ms) {
                    Some(first) => format!("from so early: the first is of {}", first.time()),
                    None => "there".to_owned(),
                },
            ));
        };
        let all = &all[..=last];
        let until = match when {
            When::Revision(revision) => revision,
            When::Latest | When::Time(_) => all[last].revision,
        };
        let fulls = || all.iter().filter(|backup| backup.kind == Kind::Full);
        let full = fulls().rfind(reached(until));
        let none = |why: String| Error::NoBackup(format!("that reaches revision {until}: {why}"));
        let Some(full) = full else {
            let first = fulls().next().map(|backup| backup.revision);
            return Err(none(match first {
                Some(first) => format!("the first full one is of revision {first}"),
                None => "there is no full one".to_owned(),
            }));
        };
        let mut links = vec![full.clone()];
        let mut at = full.revision;
        while at < until {
            let next = all.iter().filter(|backup| backup.kind == Kind::Changes);
            let next = next.filter(|backup| backup.revision > at);
            // One that begins earlier tells some changes twice, in the same order.
            let next = next.filter(|backup| backup.after.is_some_and(|after| after <= at));
            let Some(next) = next.max_by_key(|backup| backup.revision.min(until)) else {
                return Err(none(format!(
                    "the changes after revision {at} are missing; if the cluster still has them, run `caucus backup create` first"
                )));
            };
            at = next.revision;
            links.push(next.clone());
        }
        Ok(Chain { links, until })
    }

    /// The revision that the store will be as of.
    pub fn until(&self) -> u64 {
        self.until
    }

    /// The highest revision that any of its backups knows.
    pub fn highest(&self) -> u64 {
        let revisions = self.links.iter().map(|link| link.revision);
        revisions.max().unwrap_or(self.until)
    }

    /// Its backups.
    pub fn links(&self) -> &[Manifest] {
        &self.links
    }

    /// The backup that it ends with.
    pub fn last(&self) -> &Manifest {
        self.links.last().expect("a chain has a full backup")
    }
}
