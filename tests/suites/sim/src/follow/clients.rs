//! The clients of the cluster. They use the router directly, so only the groups and the oracle protect them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::SourceChange;
use caucus_api::txn::TxnBuilder;
use caucus_follow::{Follower, Phase};
use caucus_history::history::Type;
use caucus_ring::Revision;
use caucus_router::Router;
use caucus_router::watch::{End, Event, WatchSpec, WatchUpdate};
use tokio::time::{Instant, sleep, timeout_at};

use super::bank::{ACCOUNTS, BankTransfer, account, receipt};
use super::stage::{FollowStage, OwnWrite, Sighting};
use crate::backups::listed;
use crate::scene::{apply, deadline, put};
use crate::wire::HostId;

/// The maximum pauses of the clients, in ms.
const SNAPSHOT_PAUSE_MAX: u64 = 800;
const GET_PAUSE_MAX: u64 = 200;
const WRITE_PAUSE_MAX: u64 = 600;
/// The timeout of a get. It is short, so that the client reads the available groups while a batch waits for another.
const GET_TIMEOUT: Duration = Duration::from_millis(300);
/// The maximum time after which a watch is reopened, in ms.
const WATCH_LIFE_MAX: u64 = 6000;
/// The first revision that has the accounts.
const FIRST_WRITE: u64 = 2;

/// One client on a front.
pub(super) struct FollowClient {
    stage: Arc<FollowStage>,
    router: Router,
    random: fastrand::Rng,
}

impl FollowClient {
    pub(super) fn new(stage: &Arc<FollowStage>, router: &Router) -> FollowClient {
        FollowClient {
            stage: stage.clone(),
            router: router.clone(),
            random: stage.fork(),
        }
    }

    /// Pauses, at least until the first copy has completed. Returns `false` once the workload has ended.
    async fn pause(&mut self, max_ms: u64) -> bool {
        loop {
            sleep(Duration::from_millis(self.random.u64(1..max_ms))).await;
            let log = self.stage.log();
            if log.has_copy {
                return !log.is_over;
            }
        }
    }

    /// Reads the frontier, which must cover `seen` and every revision that the router has seen.
    async fn frontier(&self, seen: u64) -> Option<u64> {
        let seen = seen.max(self.router.highest().0);
        let frontier = self.router.granted(deadline()).await.ok()?.0;
        self.stage.see(Sighting::Frontier { seen, frontier });
        Some(frontier)
    }

    /// Reads all keys, up to `back` revisions below the frontier. Returns the revision, and whether a key has a lease.
    async fn snapshot(&self, back: u64) -> Option<(u64, bool)> {
        let frontier = self.frontier(0).await?;
        let revision = frontier.saturating_sub(back).max(FIRST_WRITE);
        let keys = listed(&self.router, revision).await.ok()?;
        let has_leased = keys.values().any(|record| record.lease != 0);
        let at = self.stage.now();
        self.stage.trace(format!("snapshot at {revision}"));
        self.stage.see(Sighting::Snapshot { revision, keys, at });
        Some((revision, has_leased))
    }

    pub(super) async fn read_snapshots(mut self) {
        while self.pause(SNAPSHOT_PAUSE_MAX).await {
            let back = self.random.u64(0..20).saturating_sub(12);
            self.snapshot(back).await;
        }
    }

    pub(super) async fn read_accounts(mut self) {
        let mut before = 1;
        while self.pause(GET_PAUSE_MAX).await {
            let key = account(self.random.usize(0..ACCOUNTS));
            let until = Instant::now() + GET_TIMEOUT;
            let read = self
                .router
                .get_at(key.clone(), false, None, Revision(0), until);
            let Ok(read) = read.await else { continue };
            let record = read.record.map(Box::new);
            let seen = record.as_ref().map_or(0, |record| record.mod_revision);
            if let Some(after) = self.frontier(seen).await {
                self.stage.see(Sighting::Key {
                    key,
                    record,
                    before,
                    after,
                });
                before = after;
            }
        }
    }

    /// Watches all keys until the process ends.
    pub(super) async fn watch(mut self, host: HostId) {
        let mut position = None;
        loop {
            self.pause(GET_PAUSE_MAX).await;
            let Some(frontier) = self.frontier(0).await else {
                continue;
            };
            let after = position.unwrap_or(frontier);
            let reached = self.watch_once(after, frontier).await;
            self.stage.log().watched.insert(host, reached);
            position = Some(reached);
        }
    }

    /// Runs one watch for a while, and returns the revision after which the next one starts.
    async fn watch_once(&mut self, mut after: u64, frontier: u64) -> u64 {
        let spec = WatchSpec {
            start: Bytes::from_static(b"/"),
            end: Some(Bytes::new()),
            from: Some(Revision(after + 1)),
            ..WatchSpec::default()
        };
        let mut watches = self.router.watches();
        if watches.open(1, &spec, deadline()).await.is_err() {
            return after;
        }
        watches.reach(1, Revision(frontier));
        let end = Instant::now() + Duration::from_millis(self.random.u64(0..WATCH_LIFE_MAX));
        while let Ok(message) = timeout_at(end, watches.next()).await {
            let (events, through) = match message.update {
                WatchUpdate::Events { events, through } => (events, through),
                WatchUpdate::Ended(End::Compacted { revision }) => return after.max(revision),
                WatchUpdate::Ended(
                    End::Lagging { .. } | End::Stalled | End::Refused(_) | End::Denied(_),
                ) => break,
            };
            let events = events.iter().map(|event| change(event)).collect();
            self.stage.see(Sighting::Events {
                after,
                through,
                events,
            });
            if through > after {
                self.stage.trace(format!("watch through {through}"));
                self.frontier(through).await;
                after = through;
            }
        }
        after
    }

    /// Transfers money once this front knows of the promotion. Until then, the client sometimes tries a put, which the
    /// oracle must refuse.
    pub(super) async fn write(mut self, follower: Follower) {
        while self.pause(WRITE_PAUSE_MAX).await {
            let state = follower.state();
            let is_switching = matches!(state.phase(), Phase::Promoting | Phase::Forcing);
            let transfer = (state.promotions > 0).then(|| BankTransfer::draw(&mut self.random));
            if transfer.is_some() || is_switching || self.random.u8(0..20) == 0 {
                self.write_once(transfer).await;
            }
        }
    }

    async fn write_once(&self, transfer: Option<BankTransfer>) {
        let mut write = OwnWrite {
            transfer,
            outcome: Type::Info,
            revision: 0,
        };
        let key = receipt(self.stage.log().writes.len() as u64);
        self.stage.log().writes.insert(key.clone(), write);
        let mut txn = TxnBuilder::new().put(&key, put("paid"));
        if let Some(BankTransfer { from, to, amount }) = transfer {
            txn = txn.add(&account(from), -amount).add(&account(to), amount);
        }
        (write.outcome, write.revision) = apply(&self.router, txn).await;
        self.stage.trace(format!("{key:?}: {write:?}"));
        self.stage.log().writes.insert(key, write);
    }

    /// Reads until a promoted cluster has no leases and no leased keys, or a follower has all of the source's.
    pub(super) async fn close(mut self, is_promoted: bool) {
        loop {
            let snapshot = self.snapshot(0).await;
            let leases = self.router.leases(deadline()).await;
            let leases = leases.map(|all| all.iter().map(|it| it.id).collect::<BTreeSet<u64>>());
            if let (Some((revision, has_leased)), Ok(leases)) = (snapshot, &leases) {
                let side = self.stage.source.lock();
                let is_final = match is_promoted {
                    true => !has_leased && leases.is_empty(),
                    false => revision == side.store.revision() && *leases == side.store.leases,
                };
                if is_final {
                    self.stage.log().closed = Some(revision);
                    return;
                }
            }
            self.stage.report(format!(
                "the last read finds (revision, leased keys) {snapshot:?} and the leases {leases:x?}"
            ));
            self.pause(2 * SNAPSHOT_PAUSE_MAX).await;
        }
    }
}

fn change(event: &Event) -> SourceChange {
    SourceChange {
        revision: event.revision,
        key: event.key.clone(),
        record: event.record.clone(),
        event_order: event.event_order,
    }
}
