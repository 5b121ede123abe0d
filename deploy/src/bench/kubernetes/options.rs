//! The options that only the Kubernetes workload has.

use std::time::Duration;

use crate::bench::args::parse_duration;

/// The size of the simulated cluster, and what it may do to the store.
#[derive(Debug, Clone, clap::Args)]
#[group(id = "kubernetes")]
pub(in crate::bench) struct Options {
    /// Nodes of the simulated Kubernetes cluster; the kubernetes workload requires it.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=200_000))]
    pub(in crate::bench) nodes: Option<u32>,

    /// Keys per page when the kubernetes workload lists a kind.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) page_size: u32,

    /// Time between compactions of the kubernetes workload.
    #[arg(long, default_value = "5m", value_parser = parse_duration)]
    pub(in crate::bench) compact_interval: Duration,

    /// Run the kubernetes workload although the store is not empty.
    ///
    /// The workload overwrites and deletes keys below --key-prefix, and its compactions discard the history of all keys.
    #[arg(long)]
    pub(in crate::bench) force: bool,
}
