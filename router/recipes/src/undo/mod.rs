//! Undo: returns the keys of a prefix to their state at an earlier revision, one page per request.
//!
//! ```text
//!  listing at the target ──╮
//!                          ├─▶ differences ─▶ steps ─▶ conditional writes (unless it is a dry run)
//!  listing at the base ────╯
//! ```
//!
//! An undo keeps no state, and has no directory. Both listings are snapshots, so the same request always plans the same
//! steps, and each write requires that its key is unchanged since the base. A request can therefore be previewed and
//! retried.

mod apply;
mod compare;
mod moment;
mod plan;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_ring::Revision;
use caucus_router::Completion;
use tokio::time::Instant;

use self::compare::UndoComparison;
pub use self::compare::UndoCursor;
pub use self::moment::{Moment, MomentError, moment_in};
pub use self::plan::{RESERVED_PREFIX, UndoAction, UndoStep};

/// One page of an undo.
#[derive(Debug)]
pub struct UndoRequest {
    /// The start of the page.
    pub cursor: UndoCursor,
    /// The exclusive end of the prefix; empty if it is unbounded.
    pub end: Bytes,
    /// The revision to return to.
    pub target: Revision,
    /// The revision of the preview, or `None` for the current one.
    pub base: Option<Revision>,
    /// The maximum number of keys to read from each revision.
    pub limit: usize,
    /// Whether keys whose lease has ended are restored without a lease, instead of being skipped.
    pub detaches_ended_leases: bool,
    /// Whether the steps are only planned.
    pub is_dry_run: bool,
}

/// The result of one page.
#[derive(Debug)]
pub struct UndoOutcome {
    /// The revision of the preview.
    pub base: Revision,
    /// The number of revisions that automatic compaction keeps, if the undo's own writes can make it discard history.
    pub revisions_kept: Option<u64>,
    /// The steps, in key order.
    pub steps: Vec<UndoStep>,
    /// The start of the next page.
    pub next: Option<UndoCursor>,
}

/// The failure of a page.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A read or a write has failed.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// The revisions are in the wrong order.
    #[error("the revision to return to is above the revision of the preview")]
    TargetAboveBase,
    /// The target precedes the revision of a restore.
    #[error("a full restore has compacted the history below revision {0}")]
    Restored(u64),
    /// The history of a revision is gone.
    #[error(
        "the history below revision {revision} is compacted; restore the keys from a backup with \
         `caucus restore DESTINATION --to-revision {target} --prefix PREFIX --to-prefix NEW_PREFIX`"
    )]
    Compacted {
        /// The oldest retained revision.
        revision: u64,
        /// The revision to return to.
        target: u64,
    },
}

/// Plans one page, and executes it unless it is a dry run. The writes continue if the caller is cancelled.
///
/// # Errors
///
/// A revision cannot be read, or a write has failed. Other steps may have been applied in the latter case.
pub async fn page(
    accessor: &Accessor,
    request: UndoRequest,
    deadline: Instant,
) -> Result<UndoOutcome, Error> {
    let base = match request.base {
        Some(revision) => revision,
        None => accessor.granted(deadline).await?,
    };
    let comparison = UndoComparison {
        end: request.end,
        target: request.target,
        base,
        limit: request.limit,
    };
    let revisions_kept = accessor.revisions_kept(deadline).await?;
    let (differences, next) = comparison.page(accessor, request.cursor, deadline).await?;
    let leases = apply::live_leases(accessor, &differences, deadline).await?;
    let mut steps = plan::steps(differences, &leases, request.detaches_ended_leases);
    if !request.is_dry_run {
        let accessor = accessor.clone();
        let page = async move {
            let executed = apply::execute(&accessor, &mut steps, deadline).await;
            executed.map(|()| steps)
        };
        steps = Completion::new(page).await?;
    }
    Ok(UndoOutcome {
        base,
        revisions_kept,
        steps,
        next,
    })
}
