//! The choice of one replica for each group: the most advanced one that can be read completely.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use caucus_engine::{Direction, Engine, Error, Snapshot, Space, keys};
use caucus_raft::{LogExtent, StateView, StoredCommands, StoredReplica};
use caucus_ring::{GroupId, ReplicaId};

use crate::overlay::Overlay;
use crate::replay::{RecoveredGroup, RecoveredPlacement};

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
    pub(crate) groups: BTreeMap<u32, RecoveredGroup>,
    pub(crate) warnings: Vec<String>,
}

impl SelectedReplicas {
    pub(crate) fn load(
        survivors: &[Survivor],
        scratch: &Arc<dyn Engine>,
        on_progress: &dyn Fn(CheckProgress),
    ) -> Result<SelectedReplicas, Error> {
        let mut selected = SelectedReplicas::default();
        let candidates = selected.candidates(survivors);
        let mut progress = CheckProgress {
            groups: candidates.len(),
            ..CheckProgress::default()
        };
        let mut overlays = 0;
        for (group, mut replicas) in candidates {
            // This is the order of a Raft election. Among equal logs, the higher commit index proves more.
            replicas.sort_by_key(|one| Reverse((one.log.term, one.log.end, one.log.committed)));
            // A diverged replica may hold wrong data, so it is the last resort.
            replicas.sort_by_key(|one| one.log.has_diverged);
            for (rank, replica) in replicas.iter().enumerate() {
                let replica = SurvivingReplica {
                    has_quorum: is_quorum(&replicas[rank..], &replica.log)
                        && selected.is_member(&replica.stored),
                    ..replica.clone()
                };
                let verified = replica.verify(&mut |bytes| {
                    progress.bytes += bytes as u64;
                    on_progress(progress);
                });
                overlays += 1;
                let overlay =
                    Overlay::new(replica.survivor.store.clone(), scratch.clone(), overlays);
                let view = StateView::new(Arc::new(overlay), replica.stored.state);
                let name = replica.survivor.name.clone();
                match verified.and_then(|()| selected.replay(replica, view)) {
                    Ok(()) => break,
                    Err(error) if error.is_no_space() => return Err(error),
                    Err(error) => selected.reject(&name, group, &error),
                }
            }
            progress.done += 1;
            on_progress(progress);
        }
        Ok(selected)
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
                let group = stored.group;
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
                    survivor: survivor.clone(),
                    stored,
                    log,
                    has_quorum: false,
                });
            }
        }
        candidates
    }

    fn replay(&mut self, replica: SurvivingReplica, view: StateView) -> Result<(), Error> {
        match replica.stored.group {
            0 => self.placement = RecoveredPlacement::replay(replica, &view)?,
            group => {
                let recovered = RecoveredGroup::replay(replica, view)?;
                self.groups.insert(group, recovered);
            }
        }
        Ok(())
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
        intact.any(|one| one.stored.replica == **voter)
    };
    let mut configs = log.voters.iter();
    !log.voters.is_empty()
        && configs.all(|voters| 2 * voters.iter().filter(survives).count() > voters.len())
}
