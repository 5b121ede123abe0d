//! The node's report, which is sent to the placement leader every second.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::health::Kind;
use caucus_api::placement::{
    Contact, DiskReport, HealthSummary, LaggingWatches, Leads, Load, NodeStatus, ReplicaReport,
    Report, Reported,
};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_engine::{SpaceState, Stats};
use caucus_metrics::BackgroundTask;
use caucus_raft::{CorruptReplica, Group};
use caucus_ring::{FormatLevel, GroupId, NodeId};
use caucus_shard::Shard;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

use crate::consistency::Checker;
use crate::context::NodeContext;
use crate::observer::usage_by_group;
use crate::overload::OverloadWindow;
use crate::{Serving, catch_up};

/// The release version, which all crates of the workspace share.
const RELEASE: &str = env!("CARGO_PKG_VERSION");
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Every this many reports include the load statistics.
const LOAD_EVERY: u64 = 10;
/// Without a response for this long, the placement group counts as unavailable. An ordinary election is shorter.
const PLACEMENT_LOST_AFTER: Duration = Duration::from_millis(1900);
/// Without a response for this long, the node is not ready.
const UNREADY_AFTER: Duration = Duration::from_secs(5);
/// A stall is reported for this long, so that a disk with consecutive slow syncs stays in the status.
const STALL_SHOWN_FOR: Duration = Duration::from_secs(3);
/// After a stall, the balancer gives the node no leadership for this long.
const STALL_PROBATION: Duration = Duration::from_secs(30);

/// Sends the node's reports until shutdown.
pub(crate) struct Reporter {
    pub(crate) node: NodeId,
    pub(crate) context: Arc<NodeContext>,
    pub(crate) serving: Serving,
    pub(crate) checker: Arc<Checker>,
    pub(crate) is_catching_up: AtomicBool,
    pub(crate) overload: Mutex<OverloadWindow>,
}

impl Reporter {
    /// Reports every second, and immediately when the node has caught up or begins to shut down.
    pub(crate) async fn run(self) {
        let caught_up = async {
            catch_up::wait(self.node, &self.context, &self.serving).await;
            self.is_catching_up.store(false, Ordering::Relaxed);
            // Report first, so that the cluster's status does not lag behind the node's readiness.
            self.report(&self.context.engine.recent_stats(), None).await;
            self.serving.router.set_catching_up(false);
        };
        let leaving = async {
            self.context.leaving.cancelled().await;
            self.report(&self.context.engine.recent_stats(), None).await;
        };
        tokio::join!(self.report_periodically(), caught_up, leaving);
    }

    async fn report_periodically(&self) {
        let (context, serving) = (&self.context, &self.serving);
        let mut tick = tokio::time::interval(REPORT_EVERY);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut counted, mut delivered) = (Instant::now(), Instant::now());
        for number in 1..=u64::MAX {
            tick.tick().await;
            self.overload().push((context.hooks.take_overload_sample)());
            let stats = context.engine.recent_stats();
            let load = match &serving.shard {
                Some(shard) if number.is_multiple_of(LOAD_EVERY) => {
                    let passed = counted.elapsed();
                    counted = Instant::now();
                    let load = shard.load(passed).await;
                    self.publish_load(shard, &load);
                    Some(load)
                }
                Some(_) | None => None,
            };
            let is_delivered = self.report(&stats, load).await;
            context.host.note_oracle(is_delivered);
            if is_delivered {
                delivered = Instant::now();
            } else if delivered.elapsed() >= PLACEMENT_LOST_AFTER {
                let mut health = HealthSummary::without_placement();
                let disk_full = stats.low_space.then(|| Kind::DiskFull.name().to_owned());
                health.kinds.extend(disk_full);
                self.publish_health(health);
                serving
                    .router
                    .set_placement_lost(delivered.elapsed() >= UNREADY_AFTER);
            }
        }
    }

    fn publish_load(&self, shard: &Shard, load: &Load) {
        let context = &self.context;
        context.activity.hot_keys.send_replace(load.keys.clone());
        if let Some(map) = self.serving.router.map() {
            let led = shard.led().into_iter().map(|led| led.group);
            let mut usage = usage_by_group(load, map.owners(), led);
            for (group, usage) in &mut usage {
                usage.idempotency_records = shard.idempotency_records(*group);
            }
            context.reported.send_modify(|it| it.usage = usage);
        }
    }

    fn publish_health(&self, health: HealthSummary) {
        let router = &self.serving.router;
        router.set_unavailable_groups(&health.unavailable);
        let reported = &self.context.reported;
        reported.send_modify(|it| it.health = Some(health));
    }

    fn replica(&self, group: &Group) -> ReplicaReport {
        let host = &self.context.host;
        let (progress, contact) = (group.progress(), host.contact(group));
        ReplicaReport {
            group: group.id(),
            replica: group.replica(),
            last: progress.last,
            applied: progress.applied,
            stopped: progress.stopped.unwrap_or_default(),
            contact: Some(Contact {
                term: contact.term,
                leads: contact.leads,
                has_leader: contact.has_leader,
                silent: contact.silent,
                out_of_sync: contact.out_of_sync,
                no_space: contact.leads && group.space().quorum != SpaceState::Ok,
            }),
            has_read_errors: host.has_read_errors(group),
        }
    }

    fn about(&self, stats: &Stats) -> NodeStatus {
        let groups = self.context.host.groups();
        // A node without replicas has no other stall.
        let probe = self.context.host.disk_probe_stall().unwrap_or_default();
        let failing = self.serving.router.failing_groups();
        let mut about = NodeStatus {
            release: RELEASE.to_owned(),
            commit: self.context.hooks.commit.to_owned(),
            disk_bytes: stats.disk_bytes + stats.wal_bytes,
            free_bytes: stats.free_bytes,
            leaving: self.context.leaving.is_cancelled(),
            replicas: groups.iter().map(|it| self.replica(it)).collect(),
            level: FormatLevel::LATEST.number(),
            low_space: stats.low_space,
            is_out_of_space: stats.low_space && self.context.engine.space() == SpaceState::Full,
            disk: self.full_disk(stats),
            corruption: stats.corruption.clone().unwrap_or_default(),
            audit_failure: self.serving.router.audit_failure().unwrap_or_default(),
            backup_failure: (self.context.hooks.backup_failure)().unwrap_or_default(),
            mismatches: self.checker.mismatches(),
            catching_up: self.is_catching_up.load(Ordering::Relaxed),
            corrupt_replicas: Vec::new(),
            contradicted_groups: Vec::new(),
            rejoin_obstacle: self.rejoin_obstacle(stats).unwrap_or_default(),
            stall_ms: storage_stall(&groups).max(probe).as_millis() as u64,
            was_stalled: groups
                .iter()
                .any(|it| it.stall_within(STALL_PROBATION).is_some()),
            relayed_nodes: self.relayed_nodes(),
            failing_reads: failing.reads,
            failing_writes: failing.writes,
            stalled_watches: failing.watches,
            lagging_watches: self.lagging_watches(),
            is_certificate_expired: (self.context.hooks.is_certificate_expired)(),
            reached_connection_limits: (self.context.hooks.reached_connection_limits)(),
            idempotency_limit: self
                .serving
                .shard
                .as_ref()
                .and_then(|it| it.idempotency_limit()),
            set_aside_groups: self.set_aside_groups(),
            set_aside_bytes: self.context.host.set_aside_bytes(),
            check_impairment: self.context.service_probes.impairment(),
            overload: self.overload().report(),
            has_failed_start: self.context.host.has_failed_start(),
        };
        self.add_corrupt_replicas(&mut about);
        about
    }

    fn overload(&self) -> MutexGuard<'_, OverloadWindow> {
        self.overload.lock().expect("the mutex is not poisoned")
    }

    fn lagging_watches(&self) -> Option<LaggingWatches> {
        let lag = self.serving.router.watch_lag();
        (lag.behind > 0).then_some(LaggingWatches {
            behind: lag.behind as u64,
            oldest_ms: lag.oldest.as_millis() as u64,
        })
    }

    fn set_aside_groups(&self) -> Vec<u32> {
        let copies = self.context.host.set_aside_copies();
        let mut groups = Vec::from_iter(copies.iter().map(|copy| copy.group));
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    fn full_disk(&self, stats: &Stats) -> Option<DiskReport> {
        let disk = self.context.disk_report(stats);
        let is_full = disk.is_low || disk.snapshot_bytes > 0;
        is_full.then_some(disk)
    }

    /// Lists the replicas that need a rebuild, including those that could not start.
    fn add_corrupt_replicas(&self, about: &mut NodeStatus) {
        let host = &self.context.host;
        let mut found = host.corrupt_replicas();
        found.extend(host.unreadable_replicas());
        list_corrupt(about, found, &host.contradicted_replicas());
    }

    fn relayed_nodes(&self) -> Vec<u32> {
        let (relayed, map) = (self.context.peers.relayed(), self.serving.router.map());
        let nodes = map.iter().flat_map(|map| map.nodes());
        let nodes = nodes.filter(|node| relayed.contains(&node.peer_address));
        nodes.map(|node| node.id.0).collect()
    }

    fn rejoin_obstacle(&self, stats: &Stats) -> Option<String> {
        stats.corruption.as_ref()?;
        match &self.context.hooks.rejoin {
            Some(rejoin) => rejoin.obstacle(stats),
            None => Some("the node cannot restart itself".to_owned()),
        }
    }

    /// Returns whether a placement leader with a quorum has responded.
    async fn report(&self, stats: &Stats, load: Option<Load>) -> bool {
        let shard = self.serving.shard.as_ref();
        let led = shard.map(Shard::led).unwrap_or_default();
        let lead = |led: &caucus_shard::LedGroup| Leads {
            group: led.group,
            term: led.term,
            replica: led.replica,
        };
        let sender = shard.zip(self.serving.router.map());
        let copies = sender.map(|(shard, map)| shard.copies(map.pending()));
        let report = Report {
            node: self.node.0,
            leads: led.iter().map(lead).collect(),
            about: Some(self.about(stats)),
            load,
            contention: shard.into_iter().flat_map(Shard::take_contention).collect(),
            copies: copies.unwrap_or_default(),
            ..Report::default()
        };
        let request = PlacementRequestBody::Report(report);
        match self.context.proxy.call(request, REPORT_EVERY).await {
            Ok(PlacementResponseBody::Reported(reported)) => {
                let is_lost = |it: &HealthSummary| it.unavailable.contains(&GroupId::PLACEMENT.0);
                let has_quorum = !reported.health.as_ref().is_some_and(is_lost);
                if has_quorum {
                    self.serving.router.set_placement_lost(false);
                }
                self.follow(*reported).await;
                has_quorum
            }
            Ok(_) => false,
            Err(error) => {
                BackgroundTask::PlacementReport.retries(error);
                false
            }
        }
    }

    async fn follow(&self, reported: Reported) {
        self.serving.auth_cache.observe(reported.accounts);
        if reported.is_removed {
            self.serving.router.leave();
            self.context.removed.cancel();
        }
        if let (true, Some(rejoin)) = (reported.rejoin, &self.context.hooks.rejoin) {
            rejoin.begin(&self.context.client.addrs());
        }
        self.publish_health(reported.health.unwrap_or_default());
        if let (Some(shard), Some(wanted)) = (&self.serving.shard, reported.hand_over) {
            shard.start_transfer(wanted).await;
        }
    }
}

/// Reports these replicas as stopped, even between their restarts, so that no rebuild or stop relies on them for a quorum. A
/// contradicted replica is listed separately, so that no release of the placement leader rebuilds it.
fn list_corrupt(about: &mut NodeStatus, found: Vec<CorruptReplica>, contradicted: &[(u32, u64)]) {
    about.contradicted_groups = contradicted.iter().map(|(group, _)| *group).collect();
    for corrupt in found {
        let (group, replica) = (corrupt.group, corrupt.replica);
        if !contradicted.contains(&(group, replica)) && !about.corrupt_replicas.contains(&replica) {
            about.corrupt_replicas.push(replica);
        }
        match about.replicas.iter_mut().find(|it| it.replica == replica) {
            Some(report) if report.stopped.is_empty() => report.stopped = corrupt.reason,
            Some(_) => {}
            None => about.replicas.push(ReplicaReport {
                group,
                replica,
                stopped: corrupt.reason,
                ..ReplicaReport::default()
            }),
        }
    }
}

/// Returns the longest stall that is the node's own. The health model finds failures of the network in other reports.
fn storage_stall(groups: &[Group]) -> Duration {
    let stalls = groups
        .iter()
        .filter_map(|it| it.stall_within(STALL_SHOWN_FOR));
    let own = stalls.filter(|it| it.cause.is_local());
    own.map(|it| it.lasted).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_needs_a_rebuild_is_reported_as_stopped_even_while_it_runs() {
        let mut about = NodeStatus::default();
        about.replicas.push(ReplicaReport {
            replica: 1,
            ..ReplicaReport::default()
        });
        let found = [1, 2, 2, 3].map(|replica| CorruptReplica {
            group: replica as u32,
            replica,
            reason: "unreadable".to_owned(),
        });
        list_corrupt(&mut about, found.to_vec(), &[(3, 3)]);
        assert_eq!(about.corrupt_replicas, [1, 2]);
        assert_eq!(about.contradicted_groups, [3]);
        let reasons = Vec::from_iter(about.replicas.iter().map(|it| &*it.stopped));
        assert_eq!(reasons, ["unreadable"; 3]);
    }
}
