//! The status of a follower, which any node measures on request.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::driver::RECOVERED;
use crate::error::FollowResult;
use crate::{FollowError, FollowState, Follower, Phase};

/// The maximum time for the questions to the source.
const SOURCE_WAIT: Duration = Duration::from_secs(3);
/// The longest lag that a status measures.
const LAG_WAIT: Duration = Duration::from_secs(1);
/// The blocker for a source that has reported its revision, but not its blockers.
const UNCHECKED: &str = "the source responds, but its checks did not finish in time: a promotion repeats them with a longer limit";

/// The status of a cluster in follower mode.
#[derive(Debug, Clone, Default)]
pub struct FollowStatus {
    /// The state in the catalog.
    pub state: Arc<FollowState>,
    /// This cluster's revision, which is the frontier while it follows.
    pub revision: u64,
    /// The source's revision, if it was asked and has responded.
    pub source_revision: Option<u64>,
    /// The time in which this cluster reached that revision, unless it took longer than a second or the source is stale.
    pub lag: Option<Duration>,
    /// The maximum age of the newest state that a forced promotion would keep, if it is known.
    pub recovery_lag: Option<Duration>,
    /// The conditions that prevent a planned promotion.
    pub blockers: Vec<String>,
    /// The differences from the source that a promotion may leave, or those from a successor's accounts.
    pub warnings: Vec<String>,
}

impl Follower {
    /// Returns the state, and for a running follower its lag and what blocks a promotion.
    pub async fn status(&self) -> Result<FollowStatus, FollowError> {
        let state = self.current_state().await?;
        let mut status = FollowStatus {
            revision: self.frontier().await?,
            state: state.clone(),
            recovery_lag: state
                .lag_bound(self.now_ms())
                .filter(|_| !self.has_recovered(&state)),
            warnings: self.warnings(&state),
            ..FollowStatus::default()
        };
        if !matches!(state.phase(), Phase::Copying | Phase::Following) {
            return Ok(status);
        }
        status.blockers = self.own_blockers(&state);
        let asked = timeout(SOURCE_WAIT + LAG_WAIT, self.ask_source(&state, &mut status)).await;
        match asked {
            Ok(Ok(())) => {}
            Ok(Err(error)) => status.blockers.push(error.to_string()),
            Err(_) if status.source_revision.is_some() => {
                status.blockers.push(UNCHECKED.to_owned())
            }
            Err(_) => status.blockers.push(crate::source::UNRESPONSIVE.to_owned()),
        }
        Ok(status)
    }

    /// Whether a recovery since the last copy may have set back a group or the frontier.
    pub(crate) fn has_recovered(&self, state: &FollowState) -> bool {
        self.router.lost_node_count() as u64 != state.lost_nodes
    }

    /// Returns the conditions of this cluster that prevent a planned promotion.
    pub(crate) fn own_blockers(&self, state: &FollowState) -> Vec<String> {
        let mut blockers = state.skipped.blockers();
        if !state.is_complete {
            blockers.push("the copy of the source is incomplete".to_owned());
        } else if self.has_recovered(state) {
            blockers.push(RECOVERED.to_owned());
        }
        blockers
    }

    async fn ask_source(&self, state: &FollowState, status: &mut FollowStatus) -> FollowResult {
        let source = self.source(state)?;
        let measuring = async {
            let started = Instant::now();
            let head = source.head(self.id()).await?;
            status.source_revision = Some(head.revision);
            let asked = Instant::now();
            if state.is_complete
                && !self.has_recovered(state)
                && head.standing.staleness().is_none()
                && let Ok(Ok(())) = timeout(LAG_WAIT, self.reach(head.revision)).await
            {
                status.lag = Some(asked.elapsed());
                status.recovery_lag = Some(started.elapsed());
            }
            Ok::<_, FollowError>(())
        };
        // Both parts take several round trips.
        let checking = async { Ok::<_, FollowError>(source.blockers(self.id(), false).await) };
        let ((), blockers) = futures::future::try_join(measuring, checking).await?;
        status.blockers.extend(blockers?);
        Ok(())
    }
}
