//! Corrects the estimates of copies to a node on which they have proved too low.
//!
//! A rollback frees the space of its copy, so the same estimate would fit again. Each overrun therefore doubles the node's
//! estimates, until the copy either succeeds or waits for more space.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::placement::NodeStatus;
use caucus_ring::NodeId;

use crate::catalog::Catalog;

/// The time after the last overrun at which a correction expires, because the data may have changed.
const CORRECTION_LIFETIME: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug)]
struct DiskSample {
    free_bytes: u64,
    stored_bytes: u64,
    is_low: bool,
}

impl DiskSample {
    /// Whether the store has outgrown the space that copies could use at `start`. Other files on the disk do not count.
    fn has_overrun(self, start: DiskSample) -> bool {
        let is_short = match start.is_low {
            true => self.free_bytes < start.free_bytes / 2,
            false => self.is_low,
        };
        let grown = self.stored_bytes.saturating_sub(start.stored_bytes);
        is_short && grown > start.free_bytes.saturating_sub(self.free_bytes) / 2
    }
}

#[derive(Debug, Default)]
struct NodeOverruns {
    /// The disk before the running copies, or `None` once they have caused an overrun.
    start: Option<DiskSample>,
    was_receiving: bool,
    count: u32,
    last_at: Duration,
}

/// The overruns of each node, in the placement leader's memory.
#[derive(Debug, Default)]
pub(crate) struct CopyOverruns(BTreeMap<NodeId, NodeOverruns>);

impl CopyOverruns {
    /// Records a node's report.
    pub(crate) fn record(
        &mut self,
        catalog: &Catalog,
        node: NodeId,
        about: &NodeStatus,
        now: Duration,
    ) {
        if !self.0.contains_key(&node) {
            self.0.retain(|id, _| catalog.node(*id).is_some());
        }
        let known = self.0.entry(node).or_default();
        let disk = DiskSample {
            free_bytes: about.free_bytes,
            stored_bytes: about.disk_bytes,
            is_low: about.low_space,
        };
        if now >= known.last_at + CORRECTION_LIFETIME {
            known.count = 0;
        }
        // The source of a move can abort it before the destination's next report.
        let is_receiving = receives_copy(catalog, node);
        let was_receiving = std::mem::replace(&mut known.was_receiving, is_receiving);
        if (is_receiving || was_receiving) && known.start.is_some_and(|it| disk.has_overrun(it)) {
            (known.start, known.count, known.last_at) = (None, known.count + 1, now);
        } else if !is_receiving || (known.start.is_none() && !disk.is_low) {
            known.start = Some(disk);
        }
    }

    /// Discards the correction of a node that has restarted, possibly with another disk.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Returns the factor for the estimates of each node with an overrun.
    pub(crate) fn factors(&self) -> BTreeMap<NodeId, u64> {
        let nodes = self.0.iter().filter(|(_, it)| it.count > 0);
        nodes
            .map(|(node, it)| (*node, 2_u64.saturating_pow(it.count)))
            .collect()
    }
}

fn receives_copy(catalog: &Catalog, node: NodeId) -> bool {
    let pending = catalog.pending();
    let replica = |group| catalog.group(group)?.replica_on(node).map(|it| it.id);
    let (mut changes, mut moves) = (pending.replicas.iter(), pending.moves.values());
    changes.any(|(group, it)| it.joins.is_some() && it.joins == replica(*group))
        || moves.any(|it| !it.is_flipped && replica(it.to).is_some())
}
