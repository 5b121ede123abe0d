//! `GET /v1/backup`: streams the contents of a backup.
//!
//! ```text
//!  metadata, leases ─▶ pages of a listing at a revision, from the nearest replicas   full backup
//!                   ╰▶ a watch from after one revision up to another                 incremental backup
//! ```
//!
//! The next page is read while the current one is sent, so at most two pages are in memory.

mod leases;

use bytes::{Bytes, BytesMut};
use caucus_accounts::{Access, ClusterPrivilege, Restores};
use caucus_api::backup::{ClusterMetadata, Deleted, End, Entry, Kind};
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::shard::Item;
use caucus_ring::Revision;
use caucus_router::watch::{End as WatchEnd, WatchSpec, WatchUpdate};
use caucus_router::{Error, LeaseError, Listing, Outcome, Page, ReadAhead, Reason};
use caucus_sync::Backoff;
use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use tokio::time::{Duration, Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use self::leases::UnsentLeases;
use crate::{Accessor, AuthAction, Watches, unavailable};

/// The maximum wait for the next update while the watch is catching up.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The time for which a running backup retries each page under overload. The command line gives up after 60 s without
/// data.
const OVERLOAD_MAX: Duration = Duration::from_secs(40);
/// The backoff after a page was rejected.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(500);
const CHANGES_TIMED_OUT: &str = "timed out waiting for the changes of a group";
const HISTORY_REPLACED: &str = "a group recovery, restore or import has replaced the cluster's history; start a new full backup";

/// The parameters of a backup read.
#[derive(Debug, Clone, Default)]
pub struct BackupSelection {
    /// The revision to read at; `None` for the current one.
    pub revision: Option<Revision>,
    /// Selects only the changes after this revision.
    pub after: Option<Revision>,
    /// The first key.
    pub from: Bytes,
    /// The highest backup format that the reader knows. The stream has no entry kinds of later formats; 0 means format 1.
    pub format: u32,
    /// The [generation](Accessor::generation) that the history must have; `None` for any.
    pub generation: Option<u64>,
}

/// The reason why the contents of a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ContentsError {
    /// The requested changes were compacted. The text names the oldest available revision.
    #[error("{0}")]
    Compacted(String),
    /// A recovery, a restore or an import has replaced the history that the reader wants to continue.
    #[error("{HISTORY_REPLACED}")]
    HistoryReplaced,
    /// The cluster holds only a part of a restore or an import.
    #[error(
        "the cluster takes no backups while a restore or import is unfinished; see `caucus cluster status`"
    )]
    RestoreUnfinished,
    /// A group did not answer the watch before the deadline.
    #[error("{CHANGES_TIMED_OUT}")]
    Silent,
    /// A request to the store failed or was denied.
    #[error("{}", .0.reason)]
    Store(#[from] Error),
    /// The leases cannot be listed for a reason other than a store error.
    #[error(transparent)]
    Lease(LeaseError),
}

impl ContentsError {
    /// Whether the requested history is gone, so that only a new full backup can succeed.
    pub fn is_compacted(&self) -> bool {
        match self {
            ContentsError::Compacted(_) | ContentsError::HistoryReplaced => true,
            ContentsError::Store(error) => matches!(error.reason, Reason::Compacted { .. }),
            ContentsError::RestoreUnfinished | ContentsError::Silent | ContentsError::Lease(_) => {
                false
            }
        }
    }
}

impl From<LeaseError> for ContentsError {
    fn from(error: LeaseError) -> ContentsError {
        match error {
            LeaseError::Store(error) => ContentsError::Store(error),
            LeaseError::NotFound | LeaseError::Exists => ContentsError::Lease(error),
        }
    }
}

impl Accessor {
    /// Returns the backup's revision and a stream of encoded entries (`caucus_api::backup`). The last entry reports
    /// success or failure.
    pub async fn contents(
        &self,
        wanted: BackupSelection,
        deadline: Instant,
    ) -> Result<(Revision, BoxStream<'static, Bytes>), ContentsError> {
        self.read_contents(wanted, true, deadline).await
    }

    /// Like [`contents`](Self::contents), for a caller that first converts the entries, and therefore
    /// [records](Self::record_manual_backup) the outcome itself.
    pub async fn unrecorded_contents(
        &self,
        wanted: BackupSelection,
        deadline: Instant,
    ) -> Result<(Revision, BoxStream<'static, Bytes>), ContentsError> {
        self.read_contents(wanted, false, deadline).await
    }

    async fn read_contents(
        &self,
        wanted: BackupSelection,
        records: bool,
        deadline: Instant,
    ) -> Result<(Revision, BoxStream<'static, Bytes>), ContentsError> {
        let lost_nodes = self.shared.router.lost_node_count();
        let mut leases = UnsentLeases::new(self.leases(deadline).await?);
        let (revision, restores) = self.backup_revision(wanted.revision, deadline).await?;
        let pin = wanted.revision.is_none().then(|| self.pin(revision));
        let later = UnsentLeases::new(self.leases(deadline).await?);
        let generation = self.generation_with(&restores);
        if wanted.generation.is_some_and(|wanted| wanted != generation) {
            return Err(ContentsError::HistoryReplaced);
        }
        let mut first = BytesMut::new();
        if wanted.format >= 2 {
            self.metadata(deadline).await?.append(&mut first);
        }
        leases.append_live(later, revision, &mut first);
        let rest = match wanted.after {
            Some(after) => BackupRemainder::Changes(self.changes(after, revision, deadline).await?),
            None => {
                self.first_page(revision, pin, wanted.from, deadline)
                    .await?
            }
        };
        let first = futures::stream::iter([first.freeze()].into_iter().filter(|b| !b.is_empty()));
        // A client reads beyond the current revision only to learn the cluster ID.
        let is_backup = records && wanted.after.is_none_or(|after| after <= revision);
        let recorded = is_backup.then_some((revision, wanted.after.is_none()));
        let rest = self.encode_remainder(rest, leases, lost_nodes, recorded);
        Ok((revision, first.chain(rest).boxed()))
    }

    /// Returns the key entries of a full backup from `start`, and its last entry. The read does not count as a backup.
    pub(crate) async fn key_entries(
        &self,
        revision: Revision,
        start: Bytes,
        deadline: Instant,
    ) -> Result<BoxStream<'static, Bytes>, Error> {
        let lost_nodes = self.shared.router.lost_node_count();
        self.check_granted(revision, deadline).await?;
        let rest = self.first_page(revision, None, start, deadline).await?;
        Ok(self.encode_remainder(rest, UnsentLeases::default(), lost_nodes, None))
    }

    async fn first_page(
        &self,
        revision: Revision,
        pin: Option<caucus_router::HistoryPin>,
        start: Bytes,
        deadline: Instant,
    ) -> Result<BackupRemainder, Error> {
        let listing = Listing {
            start,
            limit: PAGE_KEYS_MAX,
            revision: Some(revision),
            read_ahead: Some(ReadAhead::default()),
            below_floor: true,
            pin,
            ..Listing::default()
        };
        let mut keys = KeyPager {
            router: self.requiring_all_znodes(),
            listing,
        };
        let page = keys.page(deadline).await?;
        keys.listing.pin.get_or_insert_with(|| self.pin(revision));
        Ok(BackupRemainder::Page(page, keys))
    }

    /// Streams the entries. `recorded` is the revision of the backup whose end is an event, and whether it is a full one.
    fn encode_remainder(
        &self,
        rest: BackupRemainder,
        leases: UnsentLeases,
        lost_nodes: usize,
        recorded: Option<(Revision, bool)>,
    ) -> BoxStream<'static, Bytes> {
        let state = (rest, leases, self.clone());
        let entries = unfold(state, move |(rest, mut leases, accessor)| async move {
            let (mut entries, mut rest) = next(rest, &mut leases).await?;
            // A recovered group serves the same revision without its lost writes.
            if accessor.shared.router.lost_node_count() != lost_nodes {
                (entries, rest) = failed(HISTORY_REPLACED.to_owned());
            }
            let is_complete = matches!(rest, BackupRemainder::Complete);
            if let Some((revision, is_full)) = recorded
                && (is_complete || matches!(rest, BackupRemainder::Failed))
            {
                accessor.record_manual_backup(revision, is_full, is_complete);
            }
            Some((entries, (rest, leases, accessor)))
        });
        entries.boxed()
    }

    /// Chooses the revision of a backup, at a time when no restore or import was unfinished.
    async fn backup_revision(
        &self,
        wanted: Option<Revision>,
        deadline: Instant,
    ) -> Result<(Revision, Restores), ContentsError> {
        let before = self.finished_restores(deadline).await?;
        let revision = match wanted {
            Some(revision) => {
                self.check_granted(revision, deadline).await?;
                revision
            }
            None => self.granted(deadline).await?,
        };
        match self.finished_restores(deadline).await? == before {
            true => Ok((revision, before)),
            false => Err(ContentsError::RestoreUnfinished),
        }
    }

    /// Returns the current cluster metadata. Users and roles include password hashes, so they require the `admin`
    /// privilege; the other metadata requires read permission on all keys.
    async fn metadata(&self, deadline: Instant) -> Result<ClusterMetadata, Error> {
        let known = self.newest_accounts(deadline).await?;
        self.allow(AuthAction::Range(Access::Read, &[], &[]), deadline)
            .await?;
        let missing = || unavailable("the node has no cluster map yet", Outcome::Read);
        let map = self.map().ok_or_else(missing)?;
        let admin = AuthAction::ClusterPrivilege(ClusterPrivilege::Admin);
        if !self.may(admin) {
            let metadata = ClusterMetadata::without_users(known.accounts(), map.rules());
            return Ok(metadata
                .with_splits(&map)
                .with_lineage(known.accounts(), &map));
        }
        let metadata = ClusterMetadata::new(known.accounts(), map.rules()).with_splits(&map);
        if !metadata.users.is_empty() {
            let draft = self.draft("export_users", || metadata.users.len().into());
            self.record_admitted(draft, deadline).await?;
        }
        Ok(metadata.with_lineage(known.accounts(), &map))
    }

    async fn changes(
        &self,
        after: Revision,
        until: Revision,
        deadline: Instant,
    ) -> Result<ChangeReader, ContentsError> {
        let mut watches = self.requiring_all_znodes().watches();
        let spec = WatchSpec {
            start: Bytes::new(),
            end: Some(Bytes::new()),
            from: Some(Revision(after.0 + 1)),
            // A strict watch cannot start below the floor. Any other one still fails if it would miss a change.
            strict: false,
            previous: false,
            by_group: false,
            reports_read_ahead: false,
            only_group: None,
        };
        let mut first = None;
        if until > after {
            watches.open(0, &spec, deadline).await?;
            watches.reach(0, until);
            let retained = self
                .shared
                .router
                .check_retained(Revision(after.0 + 1), deadline);
            retained.await.map_err(|error| match error.reason {
                Reason::Compacted { revision } => compacted(revision),
                _ => error.into(),
            })?;
            let result = timeout_at(deadline, watches.next()).await;
            match result.map(|message| message.update) {
                Ok(WatchUpdate::Ended(WatchEnd::Compacted { revision })) => {
                    return Err(compacted(revision));
                }
                Ok(update) => first = Some(update),
                Err(_) => return Err(ContentsError::Silent),
            }
        }
        Ok(ChangeReader {
            watches,
            first,
            through: after.0,
            until: until.0,
        })
    }
}

fn compacted(revision: u64) -> ContentsError {
    ContentsError::Compacted(format!(
        "the history before revision {revision} is compacted"
    ))
}

/// The part of the backup that remains to be sent.
enum BackupRemainder {
    Page(Page, KeyPager),
    /// The next page is being read. The read stops when the client disconnects.
    Coming(AbortOnDropHandle<(Result<Page, Error>, KeyPager)>),
    Changes(ChangeReader),
    Complete,
    Failed,
}

struct KeyPager {
    router: Accessor,
    listing: Listing,
}

impl KeyPager {
    /// Reads a page after the first, and retries while the nodes reject long listings.
    async fn next_page(mut self) -> (Result<Page, Error>, KeyPager) {
        let give_up = Instant::now() + OVERLOAD_MAX;
        loop {
            let deadline = Instant::now() + self.router.options().timeout;
            let page = self.page(deadline).await;
            let is_rejected =
                matches!(&page, Err(error) if matches!(error.reason, Reason::Busy(_)));
            if !is_rejected || Instant::now() >= give_up {
                return (page, self);
            }
            sleep(Backoff::jitter(OVERLOAD_PAUSE)).await;
        }
    }

    async fn page(&mut self, deadline: Instant) -> Result<Page, Error> {
        // Prefer the nearest replica, to keep load off the leaders.
        self.listing.prefers_local = true;
        let early = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        let prefers_local = self.router.list(&self.listing, Revision(0), early).await;
        if prefers_local.is_ok() {
            return prefers_local;
        }
        self.listing.prefers_local = false;
        self.router.list(&self.listing, Revision(0), deadline).await
    }
}

struct ChangeReader {
    watches: Watches,
    /// The first update, which was received before the stream started.
    first: Option<WatchUpdate>,
    /// The revision up to which all changes have been sent.
    through: u64,
    until: u64,
}

async fn next(
    rest: BackupRemainder,
    leases: &mut UnsentLeases,
) -> Option<(Bytes, BackupRemainder)> {
    let (page, mut keys) = match rest {
        BackupRemainder::Complete | BackupRemainder::Failed => return None,
        BackupRemainder::Changes(changes) => return Some(next_changes(changes, leases).await),
        BackupRemainder::Page(page, keys) => (page, keys),
        BackupRemainder::Coming(page) => match page.await {
            Ok((Ok(page), keys)) => (page, keys),
            Ok((Err(error), _)) => return Some(failed(error.to_string())),
            Err(_) => return Some(failed("the node is shutting down".to_owned())),
        },
    };
    let revision = keys.listing.revision.map_or(0, |revision| revision.0);
    let rest = page.next.map(|start| {
        keys.listing.start = start;
        AbortOnDropHandle::new(tokio::spawn(keys.next_page()))
    });
    let bytes: usize = page.items.iter().map(size).sum();
    let mut out = BytesMut::with_capacity(bytes + 64);
    for item in page.items {
        leases.append_key(item, &mut out);
    }
    let rest = match rest {
        Some(next) => BackupRemainder::Coming(next),
        None => {
            Entry::from(Kind::End(End { revision })).append(&mut out);
            BackupRemainder::Complete
        }
    };
    Some((out.freeze(), rest))
}

fn size(item: &Item) -> usize {
    let value = item.record.as_ref().map_or(0, |record| record.value.len());
    item.key.len() + value + 64
}

async fn next_changes(
    mut changes: ChangeReader,
    leases: &mut UnsentLeases,
) -> (Bytes, BackupRemainder) {
    let mut out = BytesMut::new();
    if changes.through < changes.until {
        let update = match changes.first.take() {
            Some(first) => Ok(first),
            None => {
                let next = timeout(SILENCE_MAX, changes.watches.next()).await;
                next.map(|message| message.update)
            }
        };
        let (events, through) = match update {
            Ok(WatchUpdate::Events { events, through }) => (events, through),
            Ok(WatchUpdate::Ended(WatchEnd::Denied(denial))) => return failed(denial.to_string()),
            Ok(WatchUpdate::Ended(end)) => return failed(format!("{end:?}")),
            Err(_) => return failed(CHANGES_TIMED_OUT.to_owned()),
        };
        for event in events
            .iter()
            .filter(|event| event.revision <= changes.until)
        {
            let (key, revision) = (event.key.clone(), event.revision);
            match event.record.clone() {
                None => Entry::from(Kind::Deleted(Deleted { key, revision })).append(&mut out),
                record => leases.append_key(Item { key, record }, &mut out),
            }
        }
        changes.through = through;
    }
    if changes.through < changes.until {
        return (out.freeze(), BackupRemainder::Changes(changes));
    }
    let revision = changes.until;
    Entry::from(Kind::End(End { revision })).append(&mut out);
    (out.freeze(), BackupRemainder::Complete)
}

fn failed(why: String) -> (Bytes, BackupRemainder) {
    let mut out = BytesMut::new();
    Entry::from(Kind::Failed(why)).append(&mut out);
    (out.freeze(), BackupRemainder::Failed)
}
