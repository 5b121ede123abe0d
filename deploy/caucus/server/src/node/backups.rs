//! Scheduled backups. The leader of the placement group creates them, so only one node does at a time.
//!
//! No backup error stops or blocks the node: the destination and the key file are opened for each attempt, off the
//! runtime's threads, and a panic only fails that attempt.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_activity::Activity;
use caucus_activity::events::{ClusterEvent, ClusterEventKind};
use caucus_api::placement::{TimeMark, TimesQuery};
use caucus_backup::listing::shown;
use caucus_backup::{
    BackupOptions, BackupSource, Contents, Created, Destination, Error, ExpiryOptions, Inventory,
    Key, Kind, ScheduledExpiry, SourceError, SourceRequest,
};
use caucus_frontend::Accessor;
use caucus_frontend::access::{AuthCache, ContentsError};
use caucus_frontend::http::{BackupSelection, Backups};
use caucus_http_types::backup::ScheduledBackups;
use caucus_metrics::BackgroundTask;
use caucus_node::Serving;
use caucus_process::clock::unix_ms;
use caucus_process::key_file::read_key;
use caucus_ring::{NodeId, Revision};
use caucus_router::Router;
use caucus_sync::watch;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use metrics::{counter, gauge};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::holds::BackupHold;
use crate::config;

/// The interval between checks of whether this node is the leader.
const LEADER_CHECK_EVERY: Duration = Duration::from_millis(500);
/// The delay before the next attempt while another writer holds the destination, or a restore is unfinished.
const BUSY_RETRY_AFTER: Duration = Duration::from_secs(10);
/// The delay before the next attempt after a failure.
const FAILURE_RETRY_AFTER: Duration = Duration::from_secs(60);
/// A destination that cannot be listed within this time counts as failing.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
const NO_RESPONSE: &str = "the backup destination or the key file does not respond";

caucus_metrics::table! {
    /// Unix time of the last known backup; before the first one, when this node became responsible
    SUCCESS = describe_gauge "caucus_backup_success_time_seconds" in Seconds;
    /// Configured interval between backups
    INTERVAL = describe_gauge "caucus_backup_interval_seconds" in Seconds;
    /// Failed backups
    FAILURES = describe_counter "caucus_backup_failures_total" in Count;
    /// Bytes written to the backup destination
    WRITTEN = describe_counter "caucus_backup_written_bytes_total" in Bytes;
}

/// The destination and the schedule of backups.
#[derive(Clone)]
pub(super) struct BackupSchedule {
    config: config::Backup,
    /// The ID of this cluster, once it is known.
    cluster: Arc<OnceLock<String>>,
    failure: watch::Sender<Option<String>>,
    /// The timeline, once the schedule runs.
    activity: Option<Arc<Activity>>,
}

/// The state of a node while it is the leader.
#[derive(Default)]
struct Term {
    /// Whether an attempt has listed the destination.
    has_listed: bool,
    /// Whether an attempt has found a backup to be due.
    has_started: bool,
    /// Whether the due backup waits for a restore, an import or the copy of a followed store.
    is_postponed: bool,
    /// The revision of an idle cluster's full backup, once it is verified in place of a new one.
    verified: Option<u64>,
    expiry: ScheduledExpiry,
}

impl Term {
    /// Creates a backup after the one at revision `previous`. The full backup of an idle cluster is verified only once.
    async fn create(
        &mut self,
        place: &Destination,
        source: &dyn BackupSource,
        mut options: BackupOptions,
        previous: Option<u64>,
    ) -> Result<Created, Error> {
        let is_full_due = options.full;
        options.full &= self.verified != previous;
        let made = caucus_backup::create(place, source, &options).await?;
        self.verified = previous.filter(|_| is_full_due && made.backups.is_empty());
        Ok(made)
    }
}

/// Describes the failure of a backup. A remedy names the node's settings, not the options of a command.
fn explain(error: &Error) -> String {
    if let Error::PlaintextRefused(why) = error {
        return format!("{why}: set backup.key_file, or backup.unencrypted = true");
    }
    error.to_string()
}

impl BackupSchedule {
    /// Returns `None` if no destination is configured. Performs no I/O.
    pub(super) fn new(config: &config::Backup) -> Option<BackupSchedule> {
        (!config.to.is_empty()).then(|| BackupSchedule {
            config: config.clone(),
            cluster: Arc::default(),
            failure: watch::Sender::new(None),
            activity: None,
        })
    }

    /// Returns the cause of the last failed attempt; `None` after a success, and while another node creates the
    /// backups.
    pub(super) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// Returns the handler of `GET /v1/backups`, whose response the console shows.
    pub(super) fn listing_handler(&self) -> Backups {
        let this = self.clone();
        // Allow one listing at a time, even after its request has timed out, so that a hung file server cannot
        // accumulate blocked threads.
        let listings = Arc::new(Semaphore::new(1));
        Arc::new(move || {
            let (this, listings) = (this.clone(), listings.clone());
            let listed = async move {
                let permit = listings.acquire_owned().await;
                let listing = tokio::spawn(async move {
                    let _permit = permit;
                    let (_, inventory) = this.list().await?;
                    let failure = this.failure().borrow().clone();
                    Ok(ScheduledBackups {
                        backups: inventory.backups().iter().map(shown).collect(),
                        cluster: this.cluster.get().cloned(),
                        every_minutes: Some(this.config.every_minutes),
                        failure,
                        place: Some(this.config.to.clone()),
                    })
                });
                listing.await.unwrap_or_else(|error| Err(error.to_string()))
            };
            let listed = timeout(LIST_TIMEOUT, listed);
            Box::pin(listed.map(|listed| listed.unwrap_or_else(|_| Err(NO_RESPONSE.to_owned()))))
        })
    }

    /// Creates backups whenever this node is the leader. Runs until the future is dropped.
    pub(super) async fn run(
        mut self,
        accessor: Accessor,
        roles: &Serving,
        activity: &Arc<Activity>,
    ) {
        let node = activity.settings().node;
        self.activity = Some(activity.clone());
        gauge!(INTERVAL).set(self.interval().as_secs_f64());
        counter!(FAILURES).increment(0);
        let here = LocalCluster(accessor, roles.router.clone(), roles.auth_cache.clone());
        tokio::join!(self.check_settings(), self.follow(&here, node));
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(self.config.every_minutes * 60)
    }

    /// Logs invalid settings at startup, and not only when this node becomes the leader.
    async fn check_settings(&self) {
        if let Err(error) = self.key().await.and(self.place().await) {
            tracing::warn!(%error, "backups on this node will fail");
        }
    }

    async fn place(&self) -> Result<Destination, String> {
        let to = self.config.to.clone();
        detached(move || Destination::open(&to).map_err(|error| format!("backup.to: {error}")))
            .await
    }

    async fn key(&self) -> Result<Option<Arc<Key>>, String> {
        let file = self.config.key_file.clone();
        if file == Path::new("") {
            return Ok(None);
        }
        let key = detached(move || read_key(&file)).await;
        key.map(Some)
            .map_err(|why| format!("backup.key_file: {why}"))
    }

    async fn list(&self) -> Result<(Destination, Inventory), String> {
        let place = self.place().await?;
        let inventory = place.list().await.map_err(|error| error.to_string())?;
        Ok((place, inventory))
    }

    /// Waits until this node is the leader or, if `is_wanted` is false, until it is not.
    async fn until_leader(&self, router: &Router, node: NodeId, is_wanted: bool) {
        loop {
            if let Some(map) = router.map() {
                self.cluster.get_or_init(|| map.cluster_id().to_string());
                if (router.placement_facts().leader == u64::from(node.0)) == is_wanted {
                    return;
                }
            }
            sleep(LEADER_CHECK_EVERY).await;
        }
    }

    async fn follow(&self, source: &LocalCluster, node: NodeId) {
        loop {
            self.resign();
            self.until_leader(&source.1, node, true).await;
            gauge!(SUCCESS).set(unix_ms() as f64 / 1000.0);
            let mut term = Term::default();
            let mut deposed = pin!(self.until_leader(&source.1, node, false));
            loop {
                let mut attempt = pin!(self.attempt(source, &mut term));
                let pause = tokio::select! {
                    pause = &mut attempt => pause,
                    () = &mut deposed => {
                        // Finish the backup in progress, because an abandoned claim would delay the next leader.
                        self.resign();
                        attempt.await;
                        break;
                    }
                };
                if timeout(pause, &mut deposed).await.is_ok() {
                    break;
                }
            }
        }
    }

    /// Clears this node's backup status, which only the leader reports.
    fn resign(&self) {
        gauge!(SUCCESS).set(0.0);
        self.failure.send_replace(None);
    }

    fn record(&self, kind: ClusterEventKind, message: String) {
        if let Some(activity) = &self.activity {
            activity.record(ClusterEvent::new(kind, message).on_node(activity.settings().node));
        }
    }

    fn record_success(&self, made: &Created) {
        for warning in &made.warnings {
            tracing::warn!(place = self.config.to, "{warning}");
        }
        if let Some(backup) = made.backups.last() {
            let (is_full, revision) = (backup.kind == Kind::Full, backup.revision);
            let scope = if is_full { "full" } else { "incremental" };
            let message = format!("A scheduled {scope} backup completed at revision {revision}");
            self.record(ClusterEventKind::BackupCompleted, message);
        }
        let parts = made.backups.iter().flat_map(|backup| &backup.parts);
        counter!(WRITTEN).increment(parts.map(|part| part.bytes).sum());
    }

    fn hold<'a>(&self, source: &'a LocalCluster) -> BackupHold<'a> {
        BackupHold {
            router: &source.1,
            interval: self.interval(),
        }
    }

    fn fail(&self, error: String) {
        if self.failure.borrow().as_ref() != Some(&error) {
            self.record(
                ClusterEventKind::BackupFailed,
                format!("A scheduled backup failed: {error}"),
            );
        }
        counter!(FAILURES).increment(1);
        BackgroundTask::Backup.retries(&error);
        self.failure.send_replace(Some(error.clone()));
        tracing::warn!(%error, place = self.config.to, "backup failed");
    }

    /// Creates a backup if one is due, and returns the time until the next attempt.
    async fn attempt(&self, source: &LocalCluster, term: &mut Term) -> Duration {
        if source.hides_data() {
            if !std::mem::replace(&mut term.is_postponed, true) {
                tracing::warn!("backups are postponed while this follower serves no keys");
            }
            return BUSY_RETRY_AFTER;
        }
        let done = AssertUnwindSafe(self.back_up(source, term)).catch_unwind();
        let panicked = |_| Err("the backup panicked: see the log of the node".to_owned());
        match done.await.unwrap_or_else(panicked) {
            Ok(Some(pause)) => {
                self.failure.send_replace(None);
                pause
            }
            Ok(None) => BUSY_RETRY_AFTER,
            Err(error) => {
                self.fail(error);
                FAILURE_RETRY_AFTER
            }
        }
    }

    /// Reports a step that takes too long, but keeps waiting for it: a new attempt would only block another thread.
    async fn monitored<T>(&self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        match timeout(LIST_TIMEOUT, &mut step).await {
            Ok(done) => done,
            Err(_) => {
                self.fail(NO_RESPONSE.to_owned());
                step.await
            }
        }
    }

    /// Deletes the expired backups of this cluster.
    async fn prune(
        &self,
        place: &Destination,
        inventory: &Inventory,
        term: &mut Term,
    ) -> Result<(), Error> {
        let own = inventory.of(self.cluster.get().map_or("", String::as_str));
        let options = ExpiryOptions {
            interval_ms: self.config.every_minutes * 60_000,
            keep_ms: self.config.keep_days * 86_400_000,
        };
        let (mut removed, mut is_needed) = (Ok(()), false);
        for old in term
            .expiry
            .expired(own, options, (Instant::now(), unix_ms()))
        {
            is_needed |= inventory.is_base_of_unreadable(old);
            // A failed deletion keeps the rest of its chain, but not the other chains.
            if !is_needed && let Err(error) = place.prune(inventory, old).await {
                (removed, is_needed) = (Err(error), true);
            }
            is_needed &= old.kind != Kind::Full;
        }
        removed
    }

    /// Returns the time until the next backup is due; `None` while a due backup has to wait.
    async fn back_up(
        &self,
        source: &LocalCluster,
        term: &mut Term,
    ) -> Result<Option<Duration>, String> {
        let started = Instant::now();
        let key = self.monitored(self.key()).await?;
        let (place, inventory) = self.monitored(self.list()).await?;
        let (own, now_ms) = (
            inventory.of(self.cluster.get().map_or("", String::as_str)),
            unix_ms(),
        );
        // A backup from the future must not postpone the next one until the clock has caught up.
        let age = |time_ms: u64| Duration::from_millis(now_ms.abs_diff(time_ms));
        let (hold, previous) = (self.hold(source), own.last().map(|last| last.revision));
        let is_first = !std::mem::replace(&mut term.has_listed, true);
        if let Some(last) = own.last().filter(|_| !term.has_started) {
            if is_first {
                gauge!(SUCCESS).set(last.time_ms.min(now_ms) as f64 / 1000.0);
            }
            if let Some(rest) = self.interval().checked_sub(age(last.time_ms)) {
                hold.ensure(previous).await;
                return Ok(Some(rest));
            }
        }
        let has_others = !inventory.backups().is_empty() || !inventory.unreadable().is_empty();
        if own.is_empty() && has_others && source.is_empty().await? {
            tracing::warn!(
                place = self.config.to,
                "backup skipped: this cluster is empty and the destination contains backups of another cluster; `caucus restore` restores them"
            );
            return Ok(Some(self.interval()));
        }
        term.has_started = true;
        hold.ensure(previous).await;
        let full = own.iter().rfind(|backup| backup.kind == Kind::Full);
        let full_every = Duration::from_secs(self.config.full_every_hours * 3600);
        let is_full_due = full.is_none_or(|full| age(full.time_ms) >= full_every);
        let backup_options = BackupOptions {
            full: is_full_due,
            key,
            unencrypted: self.config.unencrypted,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            now_ms: unix_ms,
        };
        let made = match term.create(&place, source, backup_options, previous).await {
            Err(Error::InProgress { .. }) => return Ok(None),
            Err(Error::RestoreUnfinished(why)) => {
                if !std::mem::replace(&mut term.is_postponed, true) {
                    tracing::warn!(place = self.config.to, "backup postponed: {why}");
                }
                return Ok(None);
            }
            made => made.map_err(|error| explain(&error))?,
        };
        term.is_postponed = false;
        self.record_success(&made);
        let newest = made.backups.last().map(|last| last.revision);
        hold.advance(previous, newest).await;
        gauge!(SUCCESS).set(now_ms as f64 / 1000.0);
        if self.config.keep_days > 0 {
            let removed = self.prune(&place, &inventory, term).await;
            removed.map_err(|error| format!("cannot delete an expired backup: {error}"))?;
        }
        Ok(Some(self.interval().saturating_sub(started.elapsed())))
    }
}

/// Runs blocking work on a dedicated thread. The runtime waits for its blocking pool when the node stops, so a hung
/// file server would block the shutdown.
async fn detached<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("backup".to_owned());
    let spawned = thread.spawn(move || _ = sender.send(work()));
    spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
    let panicked = |_| Err("a thread panicked: see the log of the node".to_owned());
    receiver.await.unwrap_or_else(panicked)
}

/// This node's cluster as the source of a backup.
struct LocalCluster(Accessor, Router, AuthCache);

impl LocalCluster {
    /// Whether the cluster is a follower that serves no keys, for example during its first copy.
    fn hides_data(&self) -> bool {
        let known = self.2.now().clone();
        known.is_some_and(|known| known.accounts().following().hides_data)
    }

    async fn is_empty(&self) -> Result<bool, String> {
        let deadline = Instant::now() + self.0.options().timeout;
        let first = self.0.first_client_key(b"", deadline).await;
        Ok(first.map_err(|error| error.to_string())?.0.is_none())
    }
}

fn refused(error: ContentsError) -> SourceError {
    if error.is_compacted() {
        SourceError::Compacted
    } else if matches!(error, ContentsError::RestoreUnfinished) {
        SourceError::RestoreUnfinished(error.to_string())
    } else {
        SourceError::Other(error.to_string())
    }
}

impl BackupSource for LocalCluster {
    fn time_marks(&self, after: u64) -> BoxFuture<'_, Result<Vec<TimeMark>, String>> {
        let query = TimesQuery {
            after,
            limit: caucus_api::limits::TIME_MARKS_MAX as u32,
            ..TimesQuery::default()
        };
        let deadline = Instant::now() + self.0.options().timeout;
        async move {
            let times = self.0.time_marks(query, deadline).await;
            Ok(times.map_err(|error| error.to_string())?.marks)
        }
        .boxed()
    }

    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
        async move {
            let deadline = Instant::now() + self.0.options().timeout;
            let generation = self.0.generation(deadline).await.map_err(refused)?;
            let wanted = BackupSelection {
                generation: request.generation.or(Some(generation)),
                revision: request.revision.map(Revision),
                after: request.after.map(Revision),
                from: request.from,
                format: caucus_api::backup::FORMAT,
            };
            let map = self.1.map();
            let (revision, entries) = self.0.contents(wanted, deadline).await.map_err(refused)?;
            Ok(Contents {
                cluster: map.map_or_else(String::new, |map| map.cluster_id().to_string()),
                generation: Some(generation),
                revision: revision.0,
                entries: Box::pin(entries.map(Ok::<Bytes, String>)),
            })
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::backup::{End, Entry, Kind as EntryKind};
    use caucus_api::shard::Item;

    use super::*;

    /// A cluster with one key that stays at revision 1.
    struct IdleCluster;

    impl BackupSource for IdleCluster {
        fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
            let mut entries = bytes::BytesMut::new();
            if request.after.is_none() {
                let (key, record) = (Bytes::from("k"), Some(Default::default()));
                Entry::from(EntryKind::Key(Item { key, record })).append(&mut entries);
            }
            Entry::from(EntryKind::End(End { revision: 1 })).append(&mut entries);
            let contents = Contents {
                cluster: "c1".to_owned(),
                generation: None,
                revision: 1,
                entries: futures::stream::iter([Ok(entries.freeze())]).boxed(),
            };
            async { Ok(contents) }.boxed()
        }
    }

    #[tokio::test]
    async fn the_full_backup_of_an_idle_cluster_is_verified_once_per_term() {
        let dir = tempfile::tempdir().unwrap();
        let place = Destination::open(dir.path().to_str().unwrap()).unwrap();
        let create = async |term: &mut Term, previous: Option<u64>| {
            let options = BackupOptions {
                full: true,
                key: None,
                unencrypted: false,
                release: "test".to_owned(),
                now_ms: || 1_790_000_000_000,
            };
            let made = term.create(&place, &IdleCluster, options, previous).await;
            made.unwrap().backups
        };
        let mut term = Term::default();
        let full = create(&mut term, None).await.remove(0);
        assert!(create(&mut term, Some(1)).await.is_empty());
        let part = &full.parts[0];
        let path = dir.path().join(&full.id).join(&part.file);
        std::fs::write(path, vec![0_u8; part.bytes as usize]).unwrap();
        for _ in 0..2 {
            assert!(create(&mut term, Some(1)).await.is_empty());
        }
        assert_eq!(create(&mut Term::default(), Some(1)).await.len(), 1);
    }
}
