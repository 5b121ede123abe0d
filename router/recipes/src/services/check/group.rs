//! The owner of one group's checks. It follows the group's instances and renews their leases, and needs no other data group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_access::{Accessor, Watches};
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::placement::{CheckImpairment, FaultyProber};
use caucus_api::shard::Item;
use caucus_metrics::BackgroundTask;
use caucus_ring::{ClusterMap, GroupId, NodeId, Revision};
use caucus_router::watch::{WatchSpec, WatchUpdate};
use caucus_router::{Error, Listing};
use caucus_sync::{Backoff, Mutex};
use futures::future::join_all;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::CheckContext;
use super::mirror::GroupMirror;
use crate::mirror::ended;
use crate::services::key_range;

/// The longest retry delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval at which the due leases are renewed.
const RENEWAL_TICK: Duration = Duration::from_secs(1);
/// The timeout of a renewal, which delays the next one.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of leases in one request.
const RENEWAL_BATCH: usize = 1000;
/// The timeout of a scan. A new owner renews no lease before its scan completes, so a slow scan must not begin again.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The time after which a wait for a new cluster map begins again.
const MAP_WAIT: Duration = Duration::from_secs(60);

/// The totals over an owner's checks.
#[derive(Default)]
pub(super) struct CheckSummary {
    pub(super) instances: u64,
    pub(super) unverified: u64,
    /// The number of instances that each node cannot probe.
    faulty_probers: BTreeMap<NodeId, u64>,
}

impl CheckSummary {
    pub(super) fn impairment(&self) -> CheckImpairment {
        let prober = |(node, instances): (&NodeId, &u64)| FaultyProber {
            node: node.0,
            instances: *instances,
        };
        CheckImpairment {
            unverified_instances: self.unverified,
            faulty_probers: self.faulty_probers.iter().map(prober).collect(),
        }
    }
}

/// The handle of a group's checks. Dropping it stops them.
pub(super) struct OwnedGroup {
    owner: Arc<GroupOwner>,
    _task: AbortOnDropHandle<()>,
}

impl OwnedGroup {
    pub(super) fn start(context: &Arc<CheckContext>, group: GroupId) -> OwnedGroup {
        let owner = Arc::new(GroupOwner {
            context: context.clone(),
            group,
            mirror: Mutex::default(),
        });
        let running = owner.clone();
        let task = tokio::spawn(async move {
            tokio::join!(running.follow(), running.renew_leases());
        });
        OwnedGroup {
            owner,
            _task: AbortOnDropHandle::new(task),
        }
    }

    pub(super) fn summarize(&self, summary: &mut CheckSummary) {
        for state in self.owner.mirror().states() {
            summary.instances += 1;
            summary.unverified += u64::from(state.is_unverified);
            if let Some(node) = state.faulty_prober {
                *summary.faulty_probers.entry(node).or_default() += 1;
            }
        }
    }
}

struct GroupOwner {
    context: Arc<CheckContext>,
    group: GroupId,
    mirror: Mutex<GroupMirror>,
}

impl GroupOwner {
    fn system(&self) -> &Accessor {
        &self.context.system
    }

    fn mirror(&self) -> MutexGuard<'_, GroupMirror> {
        self.mirror.lock().expect("the mutex is not poisoned")
    }

    /// Keeps the mirror current. The checks and the renewals continue while it is loaded again.
    async fn follow(&self) {
        loop {
            if let Err(error) = self.follow_until_move().await {
                BackgroundTask::HealthCheck.retries(error);
                sleep(Backoff::jitter(RETRY_DELAY)).await;
            }
        }
    }

    async fn follow_until_move(&self) -> Result<(), Error> {
        let map = self.system().map();
        let map = map.expect("only a node with a map owns a group");
        if map.owned_by(self.group).is_empty() {
            self.mirror().replace(&self.context, GroupMirror::default());
            self.until_keys_move(&map).await;
            return Ok(());
        }
        // A move does not interrupt the scan, because frequent moves could keep it from ever completing.
        let mut watches = self.load().await?;
        let mut moved = std::pin::pin!(self.until_keys_move(&map));
        loop {
            let update = tokio::select! {
                biased;
                () = &mut moved => return Ok(()),
                message = watches.next() => message.update,
            };
            let events = match update {
                WatchUpdate::Events { events, .. } => events,
                WatchUpdate::Ended(end) => return Err(ended(end)),
            };
            let (mut mirror, mut names) = (self.mirror(), BTreeSet::new());
            for event in events {
                names.extend(mirror.store(&event.key, event.record.as_ref()));
            }
            mirror.synchronize(&self.context, names);
        }
    }

    /// Loads the group's instances, and returns the watch of their later changes.
    async fn load(&self) -> Result<Watches, Error> {
        let deadline = Instant::now() + LOAD_TIMEOUT;
        let ((start, end), mut scanned) = (key_range(None), GroupMirror::default());
        // The group's own revision needs no oracle, so a new leader renews the leases even without a placement leader.
        let listing = Listing {
            start: start.clone(),
            end: end.clone(),
            limit: PAGE_KEYS_MAX,
            only_group: Some(self.group),
            ..Listing::default()
        };
        let visit = |item: Item| drop(scanned.store(&item.key, item.record.as_ref()));
        let revision = self.system().scan(listing, deadline, visit).await?;
        self.mirror().replace(&self.context, scanned);
        let spec = WatchSpec {
            start,
            end: Some(end),
            from: Some(Revision(revision.0 + 1)),
            by_group: true,
            only_group: Some(self.group),
            ..WatchSpec::default()
        };
        let mut watches = self.system().watches();
        watches.open(0, &spec, deadline).await?;
        Ok(watches)
    }

    /// Waits until the group has other keys than under `known`.
    async fn until_keys_move(&self, known: &ClusterMap) {
        let keys_of = |map: &ClusterMap| (map.rules().version(), map.owned_by(self.group));
        let (keys, mut epoch) = (keys_of(known), known.epoch());
        loop {
            match self
                .system()
                .map_after(epoch, Instant::now() + MAP_WAIT)
                .await
            {
                Some(map) if keys_of(&map) != keys => return,
                Some(map) => epoch = map.epoch(),
                None => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Renews the leases independently of the probes, so that a delayed probe cannot let one expire.
    async fn renew_leases(&self) {
        loop {
            sleep(RENEWAL_TICK).await;
            let now = Instant::now();
            let leases = self.mirror().take_due_leases(now);
            let renew = |ids: &[u64]| {
                self.system()
                    .keep_all_alive(ids.to_vec(), now + RENEWAL_TIMEOUT)
            };
            let results = join_all(leases.chunks(RENEWAL_BATCH).map(renew)).await;
            if let Some(error) = results.into_iter().find_map(Result::err) {
                BackgroundTask::HealthCheck.retries(error);
                self.mirror().repeat_renewals(now);
            }
        }
    }
}
