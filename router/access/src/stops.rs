//! Checks whether a node can stop without the loss of a quorum, and reserves the stop.

use std::time::Duration;

use caucus_api::health::Liveness;
use caucus_api::placement::ReserveStop;
use caucus_api::placement::operate::Operation;
use caucus_ring::NodeId;
use caucus_router::PlacementError;
use tokio::time::{Instant, sleep};

use crate::{Accessor, ObservedCluster};

/// The interval at which a check looks for new reports.
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum wait for reports. By then every node has reported or counts as silent, unless the placement leader keeps
/// changing.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(3);
/// The refusal of a reservation while another node has one.
const IN_PROGRESS: &str = "in_progress";

/// The reason that a check has no verdict.
#[derive(Debug)]
pub enum StopError {
    /// This node has no cluster map yet.
    NoMap,
    /// The cluster has no such node.
    UnknownNode,
    /// The request for the reservation failed.
    Placement(PlacementError),
    /// The placement leader refused the reservation.
    Refused {
        /// The error code.
        code: String,
        /// The explanation.
        detail: String,
    },
}

impl Accessor {
    /// Returns the reasons why a node must not stop. Only reports that arrive after the call count, so a node that was just
    /// killed is never mistaken for a live voter.
    pub async fn reasons_not_to_stop(&self, node: NodeId) -> Result<Vec<String>, StopError> {
        let begun = Instant::now();
        loop {
            let waited = begun.elapsed();
            let seen = self.observe_with(node).await?;
            let age_ms_max = waited.as_millis() as u64;
            let reasons = seen.view().reasons_not_to_stop(node, age_ms_max);
            let mut reports = seen.reported.iter().flat_map(|reported| &reported.nodes);
            let is_final = reports.all(|report| match Liveness::of(report) {
                Liveness::Reporting => report.silent_ms <= age_ms_max,
                Liveness::Pending => false,
                Liveness::Silent => true,
            });
            if reasons.is_empty() || is_final || waited >= REPORT_WAIT_MAX {
                return Ok(reasons);
            }
            sleep(REPORT_POLL_INTERVAL).await;
        }
    }

    /// Like [`Self::reasons_not_to_stop`], but an empty result also keeps all other nodes from stopping for `seconds`.
    /// `timeout` applies to each request to the placement group.
    ///
    /// The reservation precedes the decisive check, so two nodes cannot both pass. The first check keeps a node that cannot
    /// stop from blocking the others.
    pub async fn reserve_stop(
        &self,
        node: NodeId,
        seconds: u32,
        timeout: Duration,
    ) -> Result<Vec<String>, StopError> {
        let seen = self.observe_with(node).await?;
        let reasons = seen.view().reasons_not_to_stop(node, u64::MAX);
        if !reasons.is_empty() {
            return Ok(reasons);
        }
        // An earlier caller may rely on the node's reservation, so a failed renewal neither ends nor shortens it.
        let current = self.map().and_then(|map| map.pending().stop);
        let current = current.filter(|stop| stop.node == node);
        let longest = current.map_or(seconds, |stop| stop.seconds.max(seconds));
        let operate = |operation| self.operate(operation, Instant::now() + timeout);
        let reserve_for = |seconds| {
            let node = node.0;
            operate(Operation::ReserveStop(ReserveStop { node, seconds }))
        };
        let reserved = reserve_for(longest).await.map_err(StopError::Placement)?;
        if reserved.refusal == IN_PROGRESS {
            return Ok(vec![reserved.detail]);
        } else if !reserved.refusal.is_empty() {
            let (code, detail) = (reserved.refusal, reserved.detail);
            return Err(StopError::Refused { code, detail });
        }
        // This node's map can lack the reservation of an overlapping call, so only the leader can identify a renewal.
        let is_renewal = reserved.change == 0;
        let reasons = self.reasons_not_to_stop(node).await?;
        if reasons.is_empty() && longest != seconds {
            // The reservation may have ended during the check. After any other failure, it lasts longer than requested.
            let shortened = reserve_for(seconds).await.unwrap_or_default();
            if shortened.refusal == IN_PROGRESS {
                return Ok(vec![shortened.detail]);
            }
        } else if !reasons.is_empty() && !is_renewal {
            // If this fails, the reservation expires.
            let _ = operate(Operation::ReleaseStop(reserved.change)).await;
        }
        Ok(reasons)
    }

    /// Observes the cluster, which must contain `node`.
    async fn observe_with(&self, node: NodeId) -> Result<ObservedCluster, StopError> {
        let seen = ObservedCluster::observe(self)
            .await
            .ok_or(StopError::NoMap)?;
        seen.map.node(node).ok_or(StopError::UnknownNode)?;
        Ok(seen)
    }
}
