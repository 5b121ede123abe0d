//! The background work that records a node's traffic and events.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caucus_activity::events::{ClusterEvent, ClusterEventKind, map_changes, poll_nodes};
use caucus_activity::traffic::SAMPLE_INTERVAL;
use caucus_activity::{Activity, ActivitySettings};
use caucus_node::{RunningNode, Serving};
use caucus_process::clock::unix_ms;
use caucus_raft::Host;
use caucus_ring::{ClusterMap, GroupId, NodeId};
use caucus_sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::event_file::EventFile;
use super::sources::ProcessSources;
use crate::config::ValidatedConfig;

/// The interval between checks for new leaderships. A shorter leadership may go unrecorded.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(in crate::node) struct ActivityRecorder {
    pub(in crate::node) activity: Arc<Activity>,
    node: NodeId,
    file: EventFile,
    host: Arc<Host>,
    maps: watch::Receiver<Option<Arc<ClusterMap>>>,
}

impl ActivityRecorder {
    /// Loads the timeline, records the node's start, and serves the queries of other nodes. `is_new` marks the node's first
    /// registration.
    pub(in crate::node) fn start(
        config: &ValidatedConfig,
        (node, cluster_id, is_new): (NodeId, &[u8], bool),
        (running, roles): (&RunningNode, &Serving),
    ) -> ActivityRecorder {
        let settings = ActivitySettings {
            cluster: data_encoding::HEXLOWER.encode(cluster_id),
            node,
            name: config.node.name.clone(),
            slow_threshold: Duration::from_millis(config.log.slow_request_ms),
            metrics_users_max: config.http.metrics_users_max as usize,
            unix_ms,
        };
        let sources = ProcessSources {
            router: roles.router.clone(),
            maps: roles.maps(),
            channel: running.activity_channel(),
        };
        let file = EventFile::new(&config.node.data_dir, &settings.cluster);
        let activity = Arc::new(Activity::new(settings, Box::new(sources), file.load()));
        // The first nodes join before any collector has a cluster map.
        if is_new {
            activity.record(ClusterEvent::node_joined(node));
        }
        activity.record(ClusterEvent::node_started(
            node,
            &config.node.name,
            env!("CARGO_PKG_VERSION"),
        ));
        let weak = Arc::downgrade(&activity);
        running.activity_channel().serve(move |request| {
            weak.upgrade()
                .map(|activity| activity.respond(request))
                .unwrap_or_default()
        });
        ActivityRecorder {
            activity,
            node,
            file,
            host: running.host().clone(),
            maps: roles.maps(),
        }
    }

    /// Records until `shutdown`. `leaving` is cancelled when a graceful stop begins.
    pub(in crate::node) async fn run(
        &self,
        leaving: &CancellationToken,
        shutdown: &CancellationToken,
    ) {
        let stopped = CancellationToken::new();
        let stopping = async {
            shutdown.run_until_cancelled(leaving.cancelled()).await;
            let message = format!("Node {} began to shut down", self.node);
            self.activity.record(
                ClusterEvent::new(ClusterEventKind::NodeStopping, message).on_node(self.node),
            );
            shutdown.cancelled().await;
            stopped.cancel();
        };
        let recording = async {
            tokio::join!(
                self.sample_traffic(),
                self.record_elections(),
                self.record_map_changes(),
                poll_nodes(&self.activity)
            )
        };
        tokio::join!(
            stopping,
            shutdown.run_until_cancelled(recording),
            self.file.keep_current(&self.activity, &stopped)
        );
    }

    /// Samples at multiples of the interval, where the steps of a history end.
    async fn sample_traffic(&self) {
        let interval_ms = SAMPLE_INTERVAL.as_millis() as u64;
        loop {
            sleep(Duration::from_millis(interval_ms - unix_ms() % interval_ms)).await;
            self.activity.sample_traffic();
        }
    }

    async fn record_elections(&self) {
        let mut known = BTreeSet::new();
        loop {
            let led = self.host.groups().into_iter().filter_map(|group| {
                let leadership = group.leadership();
                leadership
                    .here
                    .then(|| (GroupId(group.id()), leadership.term))
            });
            let led: BTreeSet<_> = led.collect();
            for &(group, term) in led.difference(&known) {
                self.activity
                    .record(ClusterEvent::leader_elected(self.node, group, term));
            }
            known = led;
            sleep(LEADERSHIP_CHECK_INTERVAL).await;
        }
    }

    async fn record_map_changes(&self) {
        let mut maps = self.maps.clone();
        let mut previous = maps.borrow_and_update().clone();
        while maps.changed().await.is_ok() {
            let current = maps.borrow_and_update().clone();
            if let (Some(old), Some(new)) = (&previous, &current)
                && new.epoch() > old.epoch()
                && self.activity.is_collector()
            {
                map_changes(old, new)
                    .into_iter()
                    .for_each(|event| self.activity.record(event));
            }
            previous = current;
        }
    }
}
