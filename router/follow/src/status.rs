//! The status of a follower, which any node measures on request.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::error::FollowResult;
use crate::{FollowError, FollowState, Follower, Phase};

/// The maximum time for the questions to the source.
const SOURCE_WAIT: Duration = Duration::from_secs(3);
/// The longest lag that a status measures.
const LAG_WAIT: Duration = Duration::from_secs(1);

/// The status of a cluster in follower mode.
#[derive(Debug, Clone, Default)]
pub struct FollowStatus {
    /// The state in the catalog.
    pub state: Arc<FollowState>,
    /// This cluster's revision, which is the frontier while it follows.
    pub revision: u64,
    /// The source's revision, if it was asked and has responded.
    pub source_revision: Option<u64>,
    /// The time in which this cluster reached that revision, unless it took longer than a second.
    pub lag: Option<Duration>,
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
            warnings: self.warnings(&state),
            ..FollowStatus::default()
        };
        if !matches!(state.phase(), Phase::Copying | Phase::Following) {
            return Ok(status);
        }
        status.blockers = state.skipped.blockers();
        if !state.is_complete {
            status
                .blockers
                .push("the copy of the source is incomplete".to_owned());
        }
        let asked = timeout(SOURCE_WAIT + LAG_WAIT, self.ask_source(&state, &mut status)).await;
        match asked {
            Ok(Ok(())) => {}
            Ok(Err(error)) => status.blockers.push(error.to_string()),
            Err(_) => status.blockers.push(crate::source::UNRESPONSIVE.to_owned()),
        }
        Ok(status)
    }

    async fn ask_source(&self, state: &FollowState, status: &mut FollowStatus) -> FollowResult {
        let source = self.source(state)?;
        let revision = source.head(self.id()).await?.revision;
        status.source_revision = Some(revision);
        let asked = Instant::now();
        if state.is_complete {
            let reached = timeout(LAG_WAIT, self.reach(revision)).await;
            status.lag = matches!(reached, Ok(Ok(()))).then(|| asked.elapsed());
        }
        status
            .blockers
            .extend(source.blockers(self.id(), false).await?);
        Ok(())
    }
}
