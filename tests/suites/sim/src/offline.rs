//! Offline recovery (`--with offline-recover`): throughout a run, a state is recovered from the disks of a minority. At
//! the end, each recovered state is compared with the acknowledged writes in the history.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::BytesMut;
use caucus_api::backup::{self, Kind};
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Engine, Reader as _, Space, WriteBatch};
use caucus_history::history::{HistoryStep, Operation, Outcome};
use caucus_recover::{OfflineRecovery, RecoverError, RecoveryOptions, RecoveryReport, Survivor};
use caucus_ring::{ClusterMap, GroupId};

use crate::faults::SimFaultKind;
use crate::wire::HostId;
use crate::world::SimWorld;

/// The maximum interval between two recoveries, in ms.
const INTERVAL_MAX: u64 = 4000;

/// A recovered state.
pub(crate) struct RecoveredState {
    /// The time of the oldest disk, in ms.
    time: u64,
    pub(crate) report: RecoveryReport,
    /// The modification revision of each key.
    pub(crate) keys: BTreeMap<String, u64>,
}

/// The recoveries of one run.
pub(crate) struct OfflineRecoveries {
    random: fastrand::Rng,
    next: u64,
    /// The copy of a disk from an earlier recovery, with its host and time.
    earlier: Option<(HostId, u64, Survivor)>,
    states: Vec<RecoveredState>,
    /// Each cluster map, with the time in ms at which a router first had it.
    maps: Vec<(u64, Arc<ClusterMap>)>,
}

impl OfflineRecoveries {
    pub(crate) fn new(seed: u64) -> OfflineRecoveries {
        OfflineRecoveries {
            random: fastrand::Rng::with_seed(seed ^ 0x6f66_666c),
            next: 0,
            earlier: None,
            states: Vec::new(),
            maps: Vec::new(),
        }
    }

    /// Runs a recovery if one is due. The disk of a running host is what a flush and a kill would leave. The disk of a
    /// crashed host also needs a replay of its logs.
    pub(crate) fn act(&mut self, world: &mut SimWorld) {
        if !world.plan.kinds.contains(&SimFaultKind::OfflineRecover) {
            return;
        }
        self.record_map(world);
        if world.now < self.next {
            return;
        }
        self.next = world.now + self.random.u64(1..INTERVAL_MAX);
        let crashed = world.nodes().find(|host| !world.hosts[*host].is_up());
        let crashed = crashed.filter(|_| self.random.bool());
        let host = crashed.unwrap_or_else(|| self.random.usize(world.nodes()));
        let mut survivors = vec![survivor(host, &world.hosts[host].engine)];
        let mut time = world.now;
        // With five nodes, two disks are a minority. The second one is older, as if its node had failed earlier.
        let is_usable =
            |(other, ..): &(HostId, u64, Survivor)| *other != host && world.plan.nodes >= 5;
        if let Some((_, copied, earlier)) = self.earlier.take().filter(is_usable) {
            survivors.push(earlier);
            time = copied;
        }
        let copied = copy(&world.hosts[host].engine).ok();
        self.earlier = copied.map(|engine| (host, world.now, survivor(host, &engine)));
        let is_intact = world.hosts.iter().all(|host| host.damage().is_none());
        let outcome = match recover(&survivors, time) {
            Ok(state) if is_intact && is_unexpected(&state.report) => {
                return world.fail(format!("offline recovery: {:?}", state.report.warnings));
            }
            Ok(state) => {
                let is_cut = state.report.limited_by_group.is_some();
                self.states.push(state);
                if is_cut {
                    "recovered-at-cut"
                } else {
                    "recovered"
                }
            }
            Err(RecoverError::NoData { .. } | RecoverError::TooFarApart { .. }) => {
                "recovery-refused"
            }
            Err(error) => return world.fail(format!("offline recovery failed: {error}")),
        };
        *world.faults.entry(outcome).or_default() += 1;
    }

    fn record_map(&mut self, world: &SimWorld) {
        let known = self.maps.last().map(|(_, map)| map.epoch());
        let maps = world.hosts.iter().filter_map(|it| it.alive()?.router.map());
        let newer = maps.filter(|map| map.has_owners() && Some(map.epoch()) > known);
        let newest = newer.max_by_key(|map| map.epoch());
        self.maps.extend(newest.map(|map| (world.now, map)));
    }

    /// Returns the group that owned a key when a write ended.
    fn owner(&self, key: &str, write: &Operation) -> Option<GroupId> {
        let mut maps = self.maps.iter().rev();
        let (_, map) = maps.find(|(time, _)| time * 1_000_000 <= write.ended)?;
        Some(map.locate(key.as_bytes()).1)
    }

    /// Compares all recovered states with the history.
    pub(crate) fn check(&self, world: &mut SimWorld) {
        if !world.plan.kinds.contains(&SimFaultKind::OfflineRecover) {
            return;
        }
        if self.states.is_empty() {
            return world.fail("no offline recovery succeeded");
        }
        let history = world.scene.recorder.history();
        let steps = history
            .operations()
            .iter()
            .flat_map(|operation| &operation.steps);
        let deleted = steps.filter(|step| matches!(step, HistoryStep::Delete(_)));
        let deleted: BTreeSet<&str> = deleted.map(HistoryStep::key).collect();
        let acknowledged = history.operations().iter();
        let acknowledged =
            acknowledged.filter(|one| one.outcome == Outcome::Ok && one.held && one.writes());
        for state in &self.states {
            let mut found = acknowledged
                .clone()
                .filter_map(|write| state.violation(write, &deleted, |key| self.owner(key, write)));
            if let Some(why) = found.next().or_else(|| state.later_key()) {
                let (time, report) = (state.time, &state.report);
                return world.fail(format!("offline recovery at {time} ms: {why}: {report:?}"));
            }
        }
    }
}

impl RecoveredState {
    /// Checks one acknowledged write. `deleted` has the keys that any client tried to delete.
    fn violation(
        &self,
        write: &Operation,
        deleted: &BTreeSet<&str>,
        owner: impl Fn(&str) -> Option<GroupId>,
    ) -> Option<String> {
        let (report, revision) = (&self.report, write.rev);
        let has_all_vnodes = report.missing_groups.iter().all(|lost| lost.vnodes == 0);
        let mut keys = write
            .steps
            .iter()
            .filter(|step| step.writes())
            .map(HistoryStep::key);
        // The report declares the loss of a missing group's changes. The replica of an earlier owner can still have the key.
        let is_declared = |key: &str| {
            let is_missing = |id: GroupId| report.groups.iter().all(|one| one.group != id.0);
            !has_all_vnodes
                && revision > report.complete_through
                && owner(key).is_some_and(is_missing)
        };
        let missing = keys.clone().find(|key| match self.keys.get(*key) {
            Some(recovered) => *recovered < revision && !is_declared(key),
            None => has_all_vnodes && !deleted.contains(key),
        })?;
        if let Some(present) = keys.find(|key| self.keys.get(*key) == Some(&revision)) {
            return Some(format!(
                "half of the transaction at {revision} is recovered: {present}, but not {missing}"
            ));
        }
        // A quorum proves nothing about writes that the hosts acknowledged after their disks were copied.
        let is_covered =
            write.ended < self.time * 1_000_000 || report.groups.iter().all(|one| !one.has_quorum);
        (revision <= report.complete_through && is_covered)
            .then(|| format!("the write of {missing} at {revision} is lost, but not declared"))
    }

    fn later_key(&self) -> Option<String> {
        let limit = self.report.revision.min(self.report.backup_revision);
        let (key, revision) = self.keys.iter().find(|(_, revision)| **revision > limit)?;
        Some(format!("{key} has the later revision {revision}"))
    }
}

/// Whether a replica was rejected although no disk is corrupt.
fn is_unexpected(report: &RecoveryReport) -> bool {
    report
        .warnings
        .iter()
        .any(|warning| warning.contains("usable"))
}

fn survivor(host: HostId, engine: &MemoryEngine) -> Survivor {
    Survivor {
        name: format!("host {host}"),
        store: engine.snapshot(),
        marks: None,
    }
}

fn copy(engine: &MemoryEngine) -> Result<MemoryEngine, caucus_engine::Error> {
    let mut batch = WriteBatch::new();
    for space in Space::ALL {
        let mut scan = engine.scan(space, b"", b"", Direction::Forward)?;
        while let Some((key, value)) = scan.next()? {
            batch.put(space, key, value);
        }
    }
    let copy = MemoryEngine::new();
    copy.write(batch)?;
    Ok(copy)
}

/// Recovers a state from the disks of all nodes.
pub(crate) fn recover_all(world: &SimWorld) -> Result<RecoveredState, RecoverError> {
    let hosts = world.nodes().filter(|it| world.hosts[*it].has_booted);
    let disks = Vec::from_iter(hosts.map(|it| survivor(it, &world.hosts[it].engine)));
    recover(&disks, world.now)
}

fn recover(survivors: &[Survivor], time: u64) -> Result<RecoveredState, RecoverError> {
    let scratch: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    let options = RecoveryOptions {
        allow_missing_groups: true,
        ..RecoveryOptions::default()
    };
    let recovery = OfflineRecovery::plan(survivors, &scratch, options, &|_| ())?;
    let mut stream = BytesMut::new();
    recovery.export(&mut |chunk, _| {
        stream.extend_from_slice(&chunk);
        ControlFlow::Continue(())
    })?;
    let mut keys = BTreeMap::new();
    while let Some(entry) = backup::take(&mut stream).expect("the backup entries are well formed") {
        if let Some(Kind::Key(item)) = entry.kind {
            let revision = item.record.expect("a key has a record").mod_revision;
            keys.insert(String::from_utf8_lossy(&item.key).into_owned(), revision);
        }
    }
    Ok(RecoveredState {
        time,
        report: recovery.report,
        keys,
    })
}
