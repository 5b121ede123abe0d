//! The objects and request rates of a cluster, as a function of its number of nodes.

use bytes::Bytes;
use serde::Serialize;

/// The number of object kinds. Each API server has one watch per kind.
pub(super) const KINDS: usize = 60;
/// The kinds below this index receive writes.
pub(super) const BUSY_KINDS: usize = 4;
/// The number of stored objects of each kind that receives no writes.
pub(super) const QUIET_OBJECTS: usize = 10;

pub(super) const HEARTBEAT_BYTES: usize = 800;
pub(super) const NODE_BYTES: usize = 15_000;
pub(super) const POD_BYTES: usize = 10_000;
pub(super) const EVENT_BYTES: usize = 700;
pub(super) const QUIET_BYTES: usize = 1_000;

const PODS_PER_NAMESPACE: usize = 100;
/// One deletion, one creation and four updates.
const WRITES_PER_POD: usize = 6;

/// A prime above every number of pods, so that multiplying by it permutes them.
const POD_STRIDE: u64 = 2_654_435_761;

/// A kind of object, as an index below [`KINDS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ObjectKind(pub(super) usize);

impl ObjectKind {
    pub(super) const PODS: ObjectKind = ObjectKind(0);
    pub(super) const NODES: ObjectKind = ObjectKind(1);
    pub(super) const LEASES: ObjectKind = ObjectKind(2);
    pub(super) const EVENTS: ObjectKind = ObjectKind(3);

    /// Returns the common prefix of this kind's keys, with a trailing slash.
    pub(super) fn directory(self, prefix: &str) -> String {
        match ["pods", "minions", "leases", "events"].get(self.0) {
            Some(name) => format!("{prefix}/{name}/"),
            None => format!("{prefix}/kind-{}/", self.0),
        }
    }

    /// The key of an object. A pod or an event that replaces another has a new `generation`.
    pub(super) fn key(self, prefix: &str, index: usize, generation: i64) -> Bytes {
        let directory = self.directory(prefix);
        let namespace = index / PODS_PER_NAMESPACE;
        let key = match self {
            ObjectKind::NODES => format!("{directory}node-{index}"),
            ObjectKind::LEASES => format!("{directory}kube-node-lease/node-{index}"),
            _ => format!("{directory}namespace-{namespace}/object-{index}-{generation}"),
        };
        key.into()
    }
}

/// The size and the write rates of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct KubernetesModel {
    pub(super) nodes: usize,
    pub(super) pods: usize,
    pub(super) api_servers: usize,
    pub(super) heartbeats_per_s: f64,
    pub(super) node_updates_per_s: f64,
    pub(super) pod_writes_per_s: f64,
    pub(super) events_per_s: f64,
}

impl KubernetesModel {
    /// Scales proportionally up to 5,000 nodes, and from there along the line through the values for 100,000 nodes.
    pub(super) fn new(nodes: u32) -> KubernetesModel {
        let count = f64::from(nodes);
        let beyond = (count - 5_000.0).max(0.0) / 95_000.0;
        let scaled = |small: f64, large: f64| {
            small * count.min(5_000.0) / 5_000.0 + (large - small) * beyond
        };
        KubernetesModel {
            nodes: nodes as usize,
            pods: scaled(150_000.0, 900_000.0).round() as usize,
            api_servers: 3 + (3.0 * beyond).round() as usize,
            heartbeats_per_s: count / 10.0,
            node_updates_per_s: count / 300.0,
            pod_writes_per_s: scaled(600.0, 3_000.0),
            events_per_s: scaled(400.0, 2_000.0),
        }
    }

    pub(super) fn writes_per_s(&self) -> f64 {
        self.heartbeats_per_s + self.node_updates_per_s + self.pod_writes_per_s + self.events_per_s
    }

    /// Returns the pod whose turn it is. Successive pods lie far apart, because the workloads of a cluster change
    /// independently of their names.
    pub(super) fn scattered_pod(&self, turn: usize) -> usize {
        ((turn % self.pods) as u64 * POD_STRIDE % self.pods as u64) as usize
    }

    /// The pod that a write changes, and its new size; `None` deletes it.
    ///
    /// Each pod in turn is deleted, created under a new name and updated four times, about one step per second.
    pub(super) fn pod_write(&self, number: usize) -> (usize, Option<usize>) {
        let (round, step) = (number / WRITES_PER_POD, number % WRITES_PER_POD);
        let rounds_per_s = (self.pod_writes_per_s / WRITES_PER_POD as f64).ceil() as usize;
        let pod = self.scattered_pod(round + self.pods - step * rounds_per_s);
        let updates = step.checked_sub(1);
        (
            pod,
            updates.map(|updates| POD_BYTES + updates * POD_BYTES / 4),
        )
    }
}

/// A value that compresses about 4:1: slightly less than a quarter of each block is random, and the rest is constant.
pub(super) fn value(length: usize) -> Bytes {
    let mut value = vec![b' '; length];
    let mut random = fastrand::Rng::new();
    for block in value.chunks_mut(256) {
        let random_bytes = block.len() * 15 / 64;
        random.fill(&mut block[..random_bytes]);
    }
    value.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_matches_both_reference_clusters() {
        let figures = |nodes| {
            let model = KubernetesModel::new(nodes);
            (model.pods, model.api_servers, model.writes_per_s().round())
        };
        assert_eq!(figures(500), (15_000, 3, 152.0));
        assert_eq!(figures(5_000), (150_000, 3, 1_517.0));
        assert_eq!(figures(100_000), (900_000, 6, 15_333.0));
    }

    #[test]
    fn a_pod_is_deleted_created_and_updated_four_times() {
        for nodes in [1, 5_000, 200_000] {
            let model = KubernetesModel::new(nodes);
            let writes = (0..30_000).map(|number| model.pod_write(number));
            let pod = model.scattered_pod(7);
            let sizes: Vec<_> = writes.filter(|write| write.0 == pod).take(6).collect();
            let sizes: Vec<_> = sizes.iter().map(|write| write.1.unwrap_or(0)).collect();
            assert_eq!(sizes, [0, 10_000, 12_500, 15_000, 17_500, 20_000]);
        }
    }

    #[test]
    fn every_pod_has_a_turn_and_a_few_turns_cover_the_key_space() {
        for nodes in [100, 1_000, 3_000] {
            let model = KubernetesModel::new(nodes);
            let mut pods = Vec::from_iter((0..model.pods).map(|turn| model.scattered_pod(turn)));
            let tenths = pods[..100].iter().map(|pod| 10 * pod / model.pods);
            assert_eq!(std::collections::BTreeSet::from_iter(tenths).len(), 10);
            pods.sort_unstable();
            assert!(pods.into_iter().eq(0..model.pods));
        }
    }

    #[test]
    fn values_differ_and_are_one_quarter_random() {
        let pod = value(POD_BYTES);
        let random = pod.iter().filter(|&&byte| byte != b' ').count();
        assert!((2_200..2_500).contains(&random), "{random}");
        assert_ne!(pod, value(POD_BYTES));
    }
}
