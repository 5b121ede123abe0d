//! The options of the kubernetes and pods workloads.

use std::time::Duration;

use serde::Serialize;

/// The options that size the simulated cluster and control its access to the store.
#[derive(Debug, Clone, clap::Args)]
#[group(id = "kubernetes")]
pub(crate) struct Options {
    /// The number of nodes in the simulated Kubernetes cluster. Required by the kubernetes workload.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=200_000))]
    pub(crate) nodes: Option<u32>,

    /// The number of keys per page in the lists of the kubernetes and pods workloads.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) page_size: u32,

    /// The compaction interval of the kubernetes workload.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = caucus_cli::times::duration)]
    pub(crate) compact_interval: Duration,

    /// Run the kubernetes workload even if the store is not empty.
    ///
    /// The workload overwrites and deletes keys below --key-prefix, and its compactions discard the history of all
    /// keys.
    #[arg(long)]
    pub(crate) force: bool,

    /// End the kubernetes workload early once an objective can no longer hold.
    ///
    /// The workload still waits for the start of the additional API server.
    #[arg(long)]
    pub(crate) fail_fast: bool,

    /// The operation to measure. Required by the pods workload.
    #[arg(long, value_enum)]
    pub(crate) operation: Option<PodOperation>,

    /// The index of the first key that the operations fill and churn write; the last index is --keys minus 1.
    #[arg(long, default_value_t = 0)]
    pub(crate) first_key: usize,

    /// The number of watches, with previous values, that receive the events of the operation update.
    #[arg(long, default_value_t = 0)]
    pub(crate) watches: usize,
}

/// The operation that the pods workload measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PodOperation {
    /// Write each key once, `--batch-size` per transaction. With 1, each write is a conditional create.
    Fill,
    /// Create and delete each key once, `--batch-size` per transaction.
    Churn,
    /// Read a random key.
    Get,
    /// Overwrite a random key in a transaction that compares its revision.
    Update,
    /// Read the first page of `--page-size` keys, with the count of all keys.
    FirstPage,
    /// Count all keys.
    Count,
    /// Read all keys in pages of `--page-size` at one revision.
    List,
}

impl PodOperation {
    /// Whether the operation ends after the last key instead of after `--duration`.
    pub(crate) fn is_finite(self) -> bool {
        matches!(self, PodOperation::Fill | PodOperation::Churn)
    }
}
