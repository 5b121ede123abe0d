//! The reasons why a recovery is refused or fails.

use caucus_cli::fatal::Fatal;

/// The reason why no backup can be planned.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// No store has a usable replica of a data group.
    #[error("the data directories contain no usable replica of any data group{causes}")]
    NoData {
        /// The warnings about unusable replicas.
        causes: String,
    },
    /// Some groups have no usable replica.
    #[error(
        "no usable replica survives of {lost}{causes}; add the data directories of other nodes, or accept this loss \
         with --allow-missing-groups"
    )]
    MissingGroups {
        /// The groups, each with its contents.
        lost: String,
        /// The warnings about unusable replicas.
        causes: String,
    },
    /// The replicas are too far apart to be cut at one revision.
    #[error(
        "the replica of group {group} is complete only through revision {revision}, but other replicas have discarded \
         their history through revision {compacted}, so no consistent state can be reconstructed; add a directory \
         with a newer replica of group {group}, restore a backup, or accept incomplete cross-group transactions with \
         --allow-partial-transactions"
    )]
    TooFarApart {
        /// The lagging group.
        group: u32,
        /// The revision through which the lagging group is complete.
        revision: u64,
        /// The oldest revision that all replicas can read.
        compacted: u64,
    },
    /// The groups may have applied different parts of another store's changes.
    #[error(
        "the cluster followed another store, so no consistent state can be proven; follow that store with a new \
         cluster, or accept incomplete transactions with --allow-partial-transactions"
    )]
    Follower,
    /// The requested revision is compacted.
    #[error("--to-revision: the history is compacted; the oldest available revision is {0}")]
    Compacted(u64),
    /// A store or the scratch engine failed.
    #[error("{0}{advice}", advice = if .0.is_no_space() { "; choose another --scratch-dir" } else { "" })]
    Engine(#[from] caucus_engine::Error),
}

impl From<RecoverError> for Fatal {
    fn from(error: RecoverError) -> Fatal {
        match error {
            RecoverError::NoData { .. }
            | RecoverError::MissingGroups { .. }
            | RecoverError::TooFarApart { .. }
            | RecoverError::Follower
            | RecoverError::Compacted(_) => Fatal::setup(error),
            RecoverError::Engine(_) => Fatal::failed(error),
        }
    }
}

/// Returns the error for a stored record that cannot be decoded.
pub(crate) fn corrupt(what: &str) -> caucus_engine::Error {
    caucus_engine::Error::Corruption {
        context: format!("{what} cannot be decoded"),
    }
}
