//! The choice of one replica for each group: the most advanced one that can be read completely.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use caucus_engine::{Direction, Engine, Error, Snapshot, Space, keys};
use caucus_raft::{LogExtent, StateView, StoredCommands, StoredReplica};
use caucus_ring::{GroupId, ReplicaId};

use crate::conflicts;
use crate::overlay::Overlay;
use crate::replay::{RecoveredPlacement, ReplayedGroup};

/// The store of a stopped node.
#[derive(Clone)]
pub struct Survivor {
    /// The name in reports, such as the path of the data directory.
    pub name: String,
    /// The contents of the store.
    pub store: Arc<dyn Snapshot>,
    /// The path of the node's synced mark, if it has one.
    pub marks: Option<PathBuf>,
}

/// The progress of the verification and replay of the replicas.
#[derive(Debug, Clone, Copy, Default)]
pub struct CheckProgress {
    /// The number of groups with a replica.
    pub groups: usize,
    /// The number of finished groups.
    pub done: usize,
    /// The bytes that have been verified.
    pub bytes: u64,
}

/// One surviving replica.
#[derive(Clone)]
pub(crate) struct SurvivingReplica {
    pub(crate) survivor: Survivor,
    pub(crate) stored: StoredReplica,
    pub(crate) log: LogExtent,
    /// Whether a quorum of the group has survived, so that the log has every committed entry.
    pub(crate) has_quorum: bool,
}

impl SurvivingReplica {
    pub(crate) fn commands(&self, range: Range<u64>) -> Result<StoredCommands<'_>, Error> {
        self.stored.commands(&*self.survivor.store, range)
    }

    /// Reads the whole state, which verifies its checksums while another replica can still be chosen.
    fn verify(&self, on_read: &mut dyn FnMut(usize)) -> Result<(), Error> {
        let Range { start, end } = keys::prefix_range(self.stored.state);
        let store = &self.survivor.store;
        let mut scan = store.scan(Space::State, &start, &end, Direction::Forward)?;
        while let Some((key, value)) = scan.next()? {
            on_read(key.len() + value.len());
        }
        Ok(())
    }
}

/// The chosen replicas after their replay.
#[derive(Default)]
pub(crate) struct SelectedReplicas {
    pub(crate) placement: Option<RecoveredPlacement>,
    pub(crate) groups: BTreeMap<u32, ReplayedGroup>,
    pub(crate) warnings: Vec<String>,
}

/// Verifies replicas, and opens their states for a replay.
struct ReplicaOpener<'a> {
    scratch: &'a Arc<dyn Engine>,
    on_progress: &'a dyn Fn(CheckProgress),
    progress: CheckProgress,
    overlays: u32,
}

impl ReplicaOpener<'_> {
    fn open(&mut self, replica: &SurvivingReplica) -> Result<StateView, Error> {
        replica.verify(&mut |bytes| {
            self.progress.bytes += bytes as u64;
            (self.on_progress)(self.progress);
        })?;
        self.overlays += 1;
        let store = replica.survivor.store.clone();
        let overlay = Overlay::new(store, self.scratch.clone(), self.overlays);
        Ok(StateView::new(Arc::new(overlay), replica.stored.state))
    }
}

impl SelectedReplicas {
    pub(crate) fn load(
        survivors: &[Survivor],
        scratch: &Arc<dyn Engine>,
        prefers_set_aside: bool,
        on_progress: &dyn Fn(CheckProgress),
    ) -> Result<SelectedReplicas, Error> {
        let mut selected = SelectedReplicas::default();
        let mut candidates = selected.candidates(survivors);
        let progress = CheckProgress {
            groups: candidates.len(),
            ..CheckProgress::default()
        };
        let mut opener = ReplicaOpener {
            scratch,
            on_progress,
            progress,
            overlays: 0,
        };
        let mut abandoned = Vec::new();
        for (&group, replicas) in &mut candidates {
            selected.rank(replicas, prefers_set_aside);
            if group == 0 {
                let replay = |replica, view: StateView| RecoveredPlacement::replay(replica, &view);
                selected.placement = selected
                    .first_usable(replicas, &mut opener, replay)?
                    .flatten();
            } else if let Some(best) =
                selected.first_usable(replicas, &mut opener, ReplayedGroup::replay)?
            {
                let mut earlier = replicas.clone();
                earlier.retain(|it| !prefers_set_aside && !it.log.has_diverged);
                earlier
                    .retain(|it| it.log.end > 0 && it.log.predates_recovery_of(&best.replica.log));
                abandoned.extend(selected.first_usable(
                    &mut earlier,
                    &mut opener,
                    ReplayedGroup::replay,
                )?);
                selected.groups.insert(group, best);
            }
            opener.progress.done += 1;
            on_progress(opener.progress);
        }
        for better in conflicts::better_histories(&selected.groups, abandoned)? {
            selected.groups.insert(better.id(), better);
        }
        let chosen = selected.placement.iter().map(|it| &it.replica);
        for replica in chosen.chain(selected.groups.values().map(|it| &it.replica)) {
            let replicas = &candidates[&replica.stored.group];
            selected
                .warnings
                .extend(conflicts::warning(replica, replicas));
        }
        Ok(selected)
    }

    /// Sorts the replicas of a group, the best first.
    fn rank(&self, replicas: &mut Vec<SurvivingReplica>, prefers_set_aside: bool) {
        if let Some(placement) = self.placement.as_ref().filter(|_| !prefers_set_aside) {
            // Other groups have taken the keys of a removed group.
            let is_gone = |group| placement.map.is_gone(GroupId(group));
            replicas.retain(|it| !(it.stored.is_set_aside && is_gone(it.stored.group)));
        }
        replicas.sort_by_key(|SurvivingReplica { stored, log, .. }| {
            Reverse((
                prefers_set_aside && stored.is_set_aside,
                // A diverged replica may hold wrong data, so it is the last resort.
                !log.has_diverged,
                // This is the order of a Raft election. Among equal logs, the higher commit index proves more.
                log.unsealed,
                !stored.is_set_aside,
                log.committed,
            ))
        });
    }

    /// Replays the first usable replica, and removes those before it.
    fn first_usable<T>(
        &mut self,
        replicas: &mut Vec<SurvivingReplica>,
        opener: &mut ReplicaOpener<'_>,
        replay: impl Fn(SurvivingReplica, StateView) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        while let Some(first) = replicas.first() {
            let is_current = !first.stored.is_set_aside && self.is_member(&first.stored);
            let replica = SurvivingReplica {
                has_quorum: is_current && is_quorum(replicas, &first.log),
                ..first.clone()
            };
            match opener.open(first).and_then(|view| replay(replica, view)) {
                Ok(replayed) => return Ok(Some(replayed)),
                Err(error) if error.is_no_space() => return Err(error),
                Err(error) => self.reject(&first.survivor.name, first.stored.group, &error),
            }
            replicas.remove(0);
        }
        Ok(None)
    }

    /// Whether the catalog, which is loaded first, lists a replica. Former members can be a quorum by their own logs,
    /// although the group has continued without them.
    fn is_member(&self, stored: &StoredReplica) -> bool {
        let placement = self.placement.as_ref();
        let group = placement.and_then(|it| it.map.group(GroupId(stored.group)));
        group.is_none_or(|group| group.replica(ReplicaId(stored.replica)).is_some())
    }

    fn candidates(&mut self, survivors: &[Survivor]) -> BTreeMap<u32, Vec<SurvivingReplica>> {
        let mut candidates = BTreeMap::<u32, Vec<SurvivingReplica>>::new();
        for survivor in survivors {
            let (name, store) = (&survivor.name, &*survivor.store);
            let listed = StoredReplica::list(store).unwrap_or_else(|error| {
                self.warnings.push(format!("{name} is unusable: {error}"));
                Vec::new()
            });
            for stored in listed {
                let mut survivor = survivor.clone();
                if stored.is_set_aside {
                    survivor.name.push_str(" (set aside)");
                }
                let (name, group) = (&survivor.name, stored.group);
                let log = match stored.extent(store, survivor.marks.as_deref()) {
                    Ok(log) => log,
                    Err(error) => {
                        self.reject(name, group, &error);
                        continue;
                    }
                };
                if let Some(damage) = &log.damage {
                    self.warnings.push(format!(
                        "the replica of group {group} in {name} is only partly usable: {damage}"
                    ));
                }
                candidates.entry(group).or_default().push(SurvivingReplica {
                    survivor,
                    stored,
                    log,
                    has_quorum: false,
                });
            }
        }
        candidates
    }

    fn reject(&mut self, name: &str, group: u32, error: &Error) {
        self.warnings.push(format!(
            "the replica of group {group} in {name} is unusable: {error}"
        ));
    }
}

/// Whether the replicas with an intact log form a quorum of the latest membership in `log`.
fn is_quorum(replicas: &[SurvivingReplica], log: &LogExtent) -> bool {
    let survives = |voter: &&u64| {
        let mut intact = replicas.iter().filter(|one| one.log.damage.is_none());
        intact.any(|one| one.stored.replica == **voter && !one.stored.is_set_aside)
    };
    let mut configs = log.voters.iter();
    !log.voters.is_empty()
        && configs.all(|voters| 2 * voters.iter().filter(survives).count() > voters.len())
}
