//! Writing a backup or a snapshot into a cluster. A dry run performs all steps but the last.
//!
//! ```text
//!  read everything, check limits ─▶ check the target ─▶ skip revisions ─▶ record the start, write, record the end
//! ```

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::time::Duration;

use caucus_api::forks::pause_before_fork;
use caucus_backup::{
    BackupAge, DryRun, Error, KeySelection, RestoreTarget, Restored, revision_floor,
};
use caucus_http_types::backup::{RestoreBegin, RestoreBegun};

use super::metadata::{MetadataRestore, RETRY_AS_ROOT};
use super::metered::Metered;
use super::record::{RecordedRestore, RestoreProgress, with_token};
use super::{Remote, RestoreSummary};
use crate::clock::unix_ms;
use crate::endpoints::{self, Cluster, Endpoints};
use crate::fatal::Fatal;
use crate::notice;
use crate::request::{body, post};

/// A restore or an import.
pub struct Restoration<'a> {
    /// The name of the backup or file, for messages.
    pub source: &'a str,
    /// The keys to write.
    pub wanted: KeySelection,
    /// The highest revision of the source, if the whole source is written.
    pub known: Option<u64>,
    /// The time of the source's newest backup, in milliseconds of Unix time; 0 for an import.
    pub known_ms: u64,
    /// The revision of the restored state.
    pub revision: u64,
    /// The time of the backup, in milliseconds of Unix time; `None` for an import.
    pub backup_ms: Option<u64>,
    /// Whether to leave users, roles and the authentication setting unchanged.
    pub skip_users: bool,
    /// Whether sequences continue without a gap.
    pub keep_sequences: bool,
    /// The advice if the source has no keys; `None`: an empty source is not an error.
    pub if_empty: Option<&'a str>,
    /// The advice if the target has keys.
    pub if_occupied: &'a str,
    /// The write rate limit.
    pub bytes_per_second: Option<NonZeroU64>,
    /// Whether to run only the checks and write nothing.
    pub dry_run: bool,
}

impl Restoration<'_> {
    /// Calls `write` for a dry run and then for the cluster, and returns a summary. A failed restore deletes the keys
    /// that it is known to have written.
    pub async fn run(
        &self,
        cluster: &Cluster,
        write: impl AsyncFn(&KeySelection, &dyn RestoreTarget) -> Result<Restored, Error>,
    ) -> Result<RestoreSummary, Fatal> {
        let endpoints = cluster.connect()?;
        let rehearsal = DryRun::default();
        let checking = Metered::new(&rehearsal, None, None);
        let planned = write(&self.wanted, &checking).await?;
        let (keys, bytes) = (rehearsal.keys(), checking.bytes());
        drop(checking);
        drop(rehearsal);
        let has_users = planned
            .metadata
            .as_ref()
            .is_some_and(|saved| !saved.users.is_empty());
        if keys == 0 && !(has_users && self.known.is_some()) {
            self.check_empty()?;
        }
        let mut summary = RestoreSummary {
            revision: Some(self.revision),
            keys: Some(keys),
            entries: Some(planned.entries),
            leases: Some(planned.leases),
            ..RestoreSummary::default()
        };
        let (prefix, saved_offset) = (self.prefix(), planned.sequence_offset);
        // Check the target before the metadata, whose warnings would otherwise precede this error.
        let floor = self.known.map_or(0, revision_floor);
        let checked = send_begin(&endpoints, floor, &prefix, true).await;
        checked.map_err(|error| self.refused(error))?;
        self.warn_of_leases(&planned);
        let metadata = self
            .check_metadata(&endpoints, planned, &mut summary)
            .await?;
        if self.dry_run {
            return Ok(summary);
        }
        let is_full = metadata.is_some();
        let (floor, age) = self.gaps().await;
        let begun = send_begin(&endpoints, floor, &prefix, false).await;
        summary.revisions_from = Some(begun.map_err(|error| self.refused(error))?);
        let recorded = RecordedRestore {
            cluster,
            prefix: &prefix,
            replaces_history: self.known.is_some(),
            next_step: &self.next_step(summary.auth_enabled == Some(true)),
        };
        let written = recorded.run(async |progress| {
            let gaps = (floor, saved_offset, age.filter(|_| !self.keep_sequences));
            let (endpoints, wanted) = self.prepare(endpoints, metadata, gaps, progress).await?;
            let mut remote = Remote::new(endpoints);
            remote.is_full = is_full;
            remote.guard_writes();
            let writing = Metered::new(&remote, Some(bytes), self.bytes_per_second);
            let error = match write(&wanted, &writing).await {
                Ok(_) => match remote.check_child_counts(&prefix, |_| false).await {
                    Ok(()) => return Ok(()),
                    Err(why) => Error::Cluster(why),
                },
                Err(error) => error,
            };
            let is_clean = clear(&remote, &prefix).await;
            progress.is_clean = is_clean;
            Err(self.failure(&error, is_clean, summary.auth_enabled == Some(true)))
        });
        written.await?;
        Ok(summary)
    }

    fn warn_of_leases(&self, planned: &Restored) {
        let (source, leases) = (self.source, &planned.uncertain_leases);
        if let Some(first) = leases.first() {
            let (count, id, ttl_s) = (leases.len(), first.id, first.ttl_s);
            notice!(
                "warning: {source} does not determine the TTL and the owner of {count} of the leases; for example, lease {id:016x} receives a TTL of {ttl_s} s"
            );
        }
    }

    /// Checks the metadata of a full restore against the target, and adds it to the summary.
    async fn check_metadata(
        &self,
        endpoints: &Endpoints,
        planned: Restored,
        summary: &mut RestoreSummary,
    ) -> Result<Option<MetadataRestore>, Fatal> {
        if self.known.is_none() {
            return Ok(None);
        }
        if planned.has_outdated_users && !self.skip_users {
            notice!(
                "warning: users and roles come from an earlier backup of the chain and may be outdated, because {} lacks them",
                self.source
            );
        }
        let saved = (self.source, planned.metadata);
        let checked = MetadataRestore::check(endpoints, saved, self.skip_users).await?;
        checked.describe(summary);
        Ok(Some(checked))
    }

    /// Returns the revision that new revisions must exceed, and the age of the backup.
    async fn gaps(&self) -> (u64, Option<BackupAge>) {
        if let Some(pause) = self.known.and_then(|it| pause_before_fork(it, unix_ms())) {
            tokio::time::sleep(pause).await;
        }
        let now_ms = unix_ms();
        let age = self
            .backup_ms
            .map(|backup_ms| BackupAge { backup_ms, now_ms });
        let floor = match (self.known, age) {
            (Some(known), Some(age)) => age.revision_floor(known, self.known_ms),
            (known, _) => known.map_or(0, revision_floor),
        };
        (floor, age)
    }

    /// Writes the metadata. Returns the endpoints and the selection for writing the keys. Without an age, sequences
    /// have no gap.
    async fn prepare(
        &self,
        mut endpoints: Endpoints,
        metadata: Option<MetadataRestore>,
        (floor, saved_offset, age): (u64, u64, Option<BackupAge>),
        progress: &mut RestoreProgress,
    ) -> Result<(Endpoints, KeySelection), Fatal> {
        let mut wanted = self.wanted.clone();
        if let Some(metadata) = metadata {
            wanted.znode_gap = age.map_or(0, BackupAge::znode_gap);
            let offset = age.map_or(0, |age| age.sequence_offset(saved_offset, floor));
            progress.token = metadata.apply(&endpoints, offset).await?;
        }
        if let Some(token) = &progress.token {
            endpoints = with_token(endpoints, token)?;
        }
        Ok((endpoints, wanted))
    }

    fn next_step(&self, auth_enabled: bool) -> String {
        let step = match &*self.prefix() {
            "" => "run the command again on an empty cluster".to_owned(),
            prefix => format!(
                "unless other clients have written under the prefix, delete the partial copy with `caucus kv del --prefix '{prefix}'`, and run the command again"
            ),
        };
        match auth_enabled {
            true => format!("{step}; {RETRY_AS_ROOT}"),
            false => step,
        }
    }

    fn failure(&self, error: &Error, is_clean: bool, auth_enabled: bool) -> Fatal {
        let deleted = "the partially restored keys were deleted";
        Fatal::failed(match (is_clean, auth_enabled) {
            (true, true) => format!("{error}; {deleted}; {RETRY_AS_ROOT}"),
            (true, false) => format!("{error}; {deleted}"),
            (false, _) => {
                let step = self.next_step(auth_enabled);
                format!("{error}; the restore is partially written: {step}")
            }
        })
    }

    /// The prefix of the written keys.
    fn prefix(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.wanted.to.as_ref().unwrap_or(&self.wanted.prefix))
    }

    fn refused(&self, error: endpoints::Error) -> Fatal {
        match error.code() {
            Some("exists") => Fatal::failed(format!("{error}; {}", self.if_occupied)),
            _ => error.into(),
        }
    }

    fn check_empty(&self) -> Result<(), Fatal> {
        let (source, prefix) = (self.source, String::from_utf8_lossy(&self.wanted.prefix));
        match (&*prefix, self.if_empty) {
            ("", None) => Ok(()),
            ("", Some(advice)) => Err(Fatal::setup(format!("{source} contains no keys: {advice}"))),
            _ => Err(Fatal::setup(format!(
                "{source} contains no keys with the prefix `{prefix}`"
            ))),
        }
    }
}

/// Checks the target and advances its revision above `known`. Returns the revision that new revisions follow.
pub async fn begin(
    endpoints: &Endpoints,
    known: Option<u64>,
    prefix: &str,
) -> Result<u64, endpoints::Error> {
    send_begin(endpoints, known.map_or(0, revision_floor), prefix, false).await
}

async fn send_begin(
    endpoints: &Endpoints,
    above: u64,
    prefix: &str,
    dry_run: bool,
) -> Result<u64, endpoints::Error> {
    let begin = RestoreBegin {
        above,
        prefix: prefix.to_owned(),
        dry_run,
    };
    let request = post("/v1/restore/begin?timeout=60", body(&begin)).repeatable();
    let request = request.wait(Duration::from_secs(60));
    Ok(endpoints.send_for::<RestoreBegun>(&request).await?.revision)
}

/// Deletes the keys that a failed restore has written, and returns whether that succeeded.
async fn clear(remote: &Remote, prefix: &str) -> bool {
    match &remote.written {
        Some(written) => written.remove(remote.endpoints(), prefix).await == Some(true),
        None => false,
    }
}
