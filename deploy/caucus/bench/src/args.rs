//! The options of `caucus bench`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caucus_cli::endpoints::{SignIn, TlsArgs, listed};
use caucus_tls::{ClientFiles, Connector};
use clap::ValueEnum;
use http::HeaderValue;
use serde::Serialize;

use super::{Error, kubernetes};

/// Benchmark a running cluster and report throughput and latency.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "\
Examples:
  caucus bench get --endpoints 127.0.0.1:7400 --clients 64 --duration 10s
  caucus bench put --target etcd-grpc --endpoints 10.0.0.1:2379 -o json
  caucus bench kubernetes --nodes 1000 --endpoints 127.0.0.1:7400 --duration 1m")]
pub struct Args {
    /// The workload to run.
    #[arg(value_enum)]
    pub(super) workload: Workload,

    /// The system and the protocol under load.
    #[arg(long, value_enum, default_value = "caucus")]
    pub(super) target: BenchTarget,

    /// Comma-separated server addresses. Connections are distributed round-robin.
    #[arg(long, value_delimiter = ',', required = true)]
    pub(super) endpoints: Vec<String>,

    /// Send each put and get to the endpoint that leads its key's group, as the Rust and Python clients do.
    ///
    /// The clients of a thread share one cache of hints and a pool of connections. Requires `--target caucus`.
    #[arg(long)]
    pub(super) hints: bool,

    /// Send a unique idempotency key with each write, as the Rust and Python clients do.
    ///
    /// Each key has 128 random bits. Requires `--target caucus`. Batches accept no idempotency keys.
    #[arg(long)]
    pub(super) idempotency_keys: bool,

    /// The TLS options for https endpoints.
    #[command(flatten)]
    pub(super) tls: TlsArgs,

    /// The credentials.
    #[command(flatten)]
    pub(super) sign_in: SignIn,

    /// The TLS connector, built from `tls` when the first connection is opened.
    #[arg(skip)]
    pub(super) connector: OnceLock<Arc<Connector>>,

    /// The number of logical clients; each has one request in flight.
    #[arg(long, default_value_t = 256)]
    pub(super) clients: usize,

    /// The number of connections that the clients share.
    ///
    /// Default: one per client for HTTP/1.1 and ZooKeeper, where the benchmark sends one request at a time; four per
    /// endpoint for gRPC, which multiplexes requests. With `--target rust-client`, this is the number of library
    /// instances, by default one per endpoint.
    #[arg(long)]
    pub(super) connections: Option<usize>,

    /// The number of load generator threads [default: half of the cores, at least one].
    #[arg(long)]
    pub(super) threads: Option<usize>,

    /// The number of distinct keys.
    #[arg(long, default_value_t = 10_000)]
    pub(super) keys: usize,

    /// The number of directories that the keys are spread over; keys are `PREFIX/DIRECTORY/KEY`.
    #[arg(long, default_value_t = 4096)]
    pub(super) directories: usize,

    /// The first segment of all keys.
    ///
    /// With more than one segment, all keys share one routing key under the default rule, and therefore one data group.
    #[arg(long, default_value = "/bench")]
    pub(super) key_prefix: String,

    /// The value size in bytes.
    #[arg(long, default_value_t = 256)]
    pub(super) value_size: usize,

    /// The length of the measured window (`8s`, `500ms`, `2m`).
    #[arg(long, default_value = "10s", value_parser = caucus_cli::times::duration)]
    pub(super) duration: Duration,

    /// The length of the warm-up before the measured window.
    #[arg(long, default_value = "2s", value_name = "DURATION", value_parser = caucus_cli::times::duration)]
    pub(super) warmup: Duration,

    /// The target rate of all clients together, in requests per second.
    ///
    /// Without this option, each client sends its next request as soon as it receives a response. With it, the latency
    /// includes the time that a request was delayed by the previous one.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) rate: Option<u32>,

    /// The percentage of gets in the mixed workload.
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(super) mix: u8,

    /// The number of puts per request in the batch and pods workloads, or of messages in the publish workload.
    #[arg(long, default_value_t = 100)]
    pub(super) batch_size: usize,

    /// The number of topics in the publish workload.
    #[arg(long, default_value_t = 16)]
    pub(super) topics: usize,

    /// The number of writers in the watchers and leases workloads.
    #[arg(long, default_value_t = 16)]
    pub(super) writers: usize,

    /// Options of the kubernetes and pods workloads.
    #[command(flatten)]
    pub(super) kubernetes: kubernetes::Options,

    /// Assume that the keys exist. By default, each key is written once before the run.
    #[arg(long)]
    pub(super) skip_preload: bool,

    /// The IDs of local server processes whose CPU time and memory are reported.
    #[arg(long, value_delimiter = ',')]
    pub(super) pids: Vec<u32>,

    /// The output format.
    #[arg(short, long, value_enum, default_value = "table")]
    pub(super) output: Output,
}

/// The workload that the clients run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    /// Overwrite one key per request.
    Put,
    /// Read one key per request; linearizable if that is the system's default.
    Get,
    /// Gets and puts, in the ratio set by `--mix`.
    Mixed,
    /// Overwrite `--batch-size` keys per request (Caucus over HTTP only).
    Batch,
    /// A transaction that overwrites a key if it exists and reads it otherwise (gRPC only).
    Txn,
    /// Like txn, with two keys in different directories, which Caucus usually stores in two groups (gRPC only).
    Txn2,
    /// List all keys with their values; each complete listing is one operation (gRPC only).
    List,
    /// Acquire and release an uncontended lock, as one operation. gRPC uses etcd's lock service with a lease per
    /// client; ZooKeeper uses its lock recipe.
    Lock,
    /// Publish `--batch-size` messages per request (Caucus over HTTP only); each message is one operation.
    Publish,
    /// Each client watches one key while `--writers` overwrite the keys. Each delivered event is one operation, and its
    /// latency is measured from the start of the put (gRPC only).
    Watchers,
    /// All clients contend for one lock. Each acquisition is one operation, and its latency is the wait time (gRPC
    /// only).
    Waiters,
    /// Each client keeps a lease alive while `--writers` write; each write is one operation. Then 10,000 leases with
    /// one key each expire at once while the writes continue (gRPC only).
    Leases,
    /// The open-loop load of a Kubernetes cluster of `--nodes`, over etcd's gRPC API. The exit code is 1 unless all
    /// latency objectives hold. The cluster's size determines the clients, keys, values and rates.
    Kubernetes,
    /// One `--operation` on `--keys` pods below `PREFIX/pods/`, over etcd's gRPC API. Values compress about 4:1, and
    /// `--rate` selects an open loop. An interrupt ends the run with a report. The exit code is 1 if a request failed.
    Pods,
}

/// The system and the protocol under load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum BenchTarget {
    /// Caucus over HTTP/1.1 and JSON.
    Caucus,
    /// Caucus through the Rust client library, with its idempotency keys, hints and retries (put, get and mixed only).
    RustClient,
    /// etcd's JSON gateway over HTTP/1.1.
    EtcdJson,
    /// etcd's gRPC API, which etcd and Caucus' client port serve.
    EtcdGrpc,
    /// ZooKeeper over its native protocol.
    Zookeeper,
}

impl Workload {
    /// Whether the workload is a scenario instead of a loop of single requests.
    pub(super) fn is_scenario(self) -> bool {
        matches!(
            self,
            Workload::Watchers | Workload::Waiters | Workload::Leases
        )
    }

    /// Whether only the gRPC client supports the workload.
    fn is_grpc_only(self) -> bool {
        match self {
            Workload::Txn
            | Workload::Txn2
            | Workload::List
            | Workload::Watchers
            | Workload::Waiters
            | Workload::Leases
            | Workload::Kubernetes
            | Workload::Pods => true,
            Workload::Put
            | Workload::Get
            | Workload::Mixed
            | Workload::Batch
            | Workload::Lock
            | Workload::Publish => false,
        }
    }
}

/// The output format of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    /// A human-readable table.
    Table,
    /// Machine-readable JSON.
    Json,
    /// The same data as YAML.
    Yaml,
}

impl Args {
    /// Returns the value of the `Authorization` header.
    pub(super) fn authorization(&self) -> Option<HeaderValue> {
        let (user, password) = self.sign_in.credentials().ok()??;
        Some(caucus_sdk::authorization(user, password))
    }

    /// TLS options require TLS at every endpoint.
    fn require_tls(&mut self) -> Result<(), Error> {
        if self.tls.files() == ClientFiles::default() {
            return Ok(());
        }
        if self.target == BenchTarget::Zookeeper {
            let why = "--target zookeeper does not support TLS; omit the TLS options";
            return Err(Error::Options(why.to_owned()));
        }
        for endpoint in &mut self.endpoints {
            let url = caucus_sdk::with_scheme(endpoint, true);
            *endpoint = url.map_err(|why| Error::Options(format!("--endpoints: {why}")))?;
        }
        Ok(())
    }

    /// Fills in the defaults that depend on other options, and rejects invalid combinations.
    pub(super) fn validate(mut self) -> Result<Self, Error> {
        let refuse = |message: &str| Err(Error::Options(message.to_owned()));
        if let Err(fatal) = self.sign_in.credentials() {
            return refuse(&fatal.message);
        }
        self.endpoints = listed(&self.endpoints);
        if self.endpoints.is_empty() {
            return refuse("--endpoints must list at least one server");
        }
        if self.endpoints.iter().any(|endpoint| endpoint.contains('@')) {
            return refuse(
                "--endpoints: the benchmark takes credentials from --user, not from a URL",
            );
        }
        self.require_tls()?;
        self.validate_kubernetes()?;
        self.validate_pods()?;
        self.validate_client_options()?;
        let counts = [
            self.clients,
            self.keys,
            self.value_size,
            self.batch_size,
            self.topics,
            self.writers,
        ];
        if counts.contains(&0) {
            return refuse(
                "--clients, --keys, --value-size, --batch-size, --topics and --writers must be at least 1",
            );
        }
        let only_here = matches!(self.workload, Workload::Batch | Workload::Publish);
        if only_here && self.target != BenchTarget::Caucus {
            return refuse("the batch and publish workloads need --target caucus");
        }
        if self.workload.is_scenario() && self.rate.is_some() {
            return refuse("the watchers, waiters and leases workloads do not support --rate");
        }
        if matches!(self.workload, Workload::Lock | Workload::Publish) {
            self.skip_preload = true;
        }
        if self.workload.is_grpc_only() && self.target != BenchTarget::EtcdGrpc {
            return refuse(
                "transactions, listings, watchers, waiters and leases need --target etcd-grpc",
            );
        }
        if !self.key_prefix.starts_with('/') || self.key_prefix.ends_with('/') {
            return refuse("--key-prefix must begin with a slash and must not end with one");
        }
        self.directories = self.directories.clamp(1, self.keys);
        if self.workload == Workload::Txn2 && self.directories < 2 {
            return refuse("the txn2 workload needs at least two --directories");
        }
        let connections = self.connections.unwrap_or(match self.target {
            BenchTarget::EtcdGrpc => 4 * self.endpoints.len(),
            BenchTarget::RustClient => self.endpoints.len(),
            BenchTarget::Caucus | BenchTarget::EtcdJson | BenchTarget::Zookeeper => self.clients,
        });
        // A client of the pods workload uses all connections in turn.
        let connections = match self.workload == Workload::Pods {
            true => connections.max(1),
            false => connections.clamp(1, self.clients),
        };
        self.connections = Some(connections);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = self.threads.unwrap_or(cores / 2);
        self.threads = Some(threads.clamp(1, connections));
        Ok(self)
    }

    fn validate_client_options(&self) -> Result<(), Error> {
        let refuse = |message: &str| Err(Error::Options(message.to_owned()));
        let has_keys = matches!(
            self.workload,
            Workload::Put | Workload::Get | Workload::Mixed
        );
        if self.hints && !(has_keys && self.target == BenchTarget::Caucus) {
            return refuse("--hints needs --target caucus and the put, get or mixed workload");
        }
        if self.workload == Workload::Lock && self.target == BenchTarget::EtcdJson {
            return refuse("the lock workload does not support --target etcd-json");
        }
        if self.target == BenchTarget::RustClient && !has_keys {
            return refuse("--target rust-client needs the put, get or mixed workload");
        }
        if self.idempotency_keys
            && (self.target != BenchTarget::Caucus || self.workload == Workload::Batch)
        {
            return refuse(
                "--idempotency-keys needs --target caucus and the put, get, mixed, lock or publish workload",
            );
        }
        Ok(())
    }

    /// Checks the options of the Kubernetes workload, which always uses gRPC.
    fn validate_kubernetes(&mut self) -> Result<(), Error> {
        let refuse = |message: &str| Err(Error::Options(message.to_owned()));
        let options = &self.kubernetes;
        if self.workload != Workload::Kubernetes {
            return match options.nodes.is_some() || options.force || options.fail_fast {
                true => {
                    refuse("--nodes, --force and --fail-fast apply only to the kubernetes workload")
                }
                false => Ok(()),
            };
        }
        if options.nodes.is_none() {
            return refuse("the kubernetes workload requires --nodes");
        }
        if self.rate.is_some() || self.skip_preload {
            return refuse("the kubernetes workload does not support --rate or --skip-preload");
        }
        if self.duration.is_zero() || options.compact_interval.is_zero() {
            return refuse("--duration and --compact-interval must be greater than 0");
        }
        if !matches!(self.target, BenchTarget::Caucus | BenchTarget::EtcdGrpc) {
            return refuse("the kubernetes workload requires etcd's gRPC API");
        }
        self.target = BenchTarget::EtcdGrpc;
        Ok(())
    }

    /// Checks the options of the pods workload, which always uses gRPC.
    fn validate_pods(&mut self) -> Result<(), Error> {
        let refuse = |message: &str| Err(Error::Options(message.to_owned()));
        let options = &self.kubernetes;
        if (self.workload == Workload::Pods) != options.operation.is_some() {
            return refuse(
                "the pods workload requires --operation, and no other workload accepts it",
            );
        }
        if options.watches > 0 && options.operation != Some(kubernetes::PodOperation::Update) {
            return refuse("--watches applies only to --operation update");
        }
        let is_finite = options
            .operation
            .is_some_and(kubernetes::PodOperation::is_finite);
        if options.first_key > 0 && (!is_finite || options.first_key >= self.keys) {
            return refuse("--first-key applies only to fill and churn, and must be below --keys");
        }
        if is_finite && self.rate.is_some() {
            return refuse("the operations fill and churn do not support --rate");
        }
        if self.workload == Workload::Pods {
            if !matches!(self.target, BenchTarget::Caucus | BenchTarget::EtcdGrpc) {
                return refuse("the pods workload requires etcd's gRPC API");
            }
            self.target = BenchTarget::EtcdGrpc;
        }
        Ok(())
    }

    /// Returns the number of connections. Valid after [`Args::validate`].
    pub(super) fn connections(&self) -> usize {
        self.connections.unwrap_or(self.clients)
    }

    /// Returns the number of load threads. Valid after [`Args::validate`].
    pub(super) fn threads(&self) -> usize {
        self.threads.unwrap_or(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn transactions_and_listings_need_grpc() {
        let validate = |options: &str| {
            let options = format!("bench {options} --endpoints a");
            let line = <CommandLine as clap::Parser>::parse_from(options.split(' '));
            line.args.validate().is_ok()
        };
        for workload in ["txn", "txn2", "list", "watchers", "waiters", "leases"] {
            assert!(!validate(workload), "{workload}");
            assert!(validate(&format!("{workload} --target etcd-grpc")));
        }
        assert!(!validate("txn2 --target etcd-grpc --directories 1"));
        assert!(!validate("batch --target etcd-grpc"));
        assert!(validate("put --rate 100"));
        assert!(validate("mixed --hints"));
        assert!(validate("lock --idempotency-keys") && !validate("batch --idempotency-keys"));
        assert!(!validate("put --idempotency-keys --target etcd-json"));
        assert!(validate("mixed --target rust-client") && !validate("lock --target rust-client"));
        assert!(!validate("kubernetes --nodes 1 --target rust-client"));
        assert!(!validate("lock --hints") && !validate("get --hints --target etcd-grpc"));
        assert!(!validate("leases --target etcd-grpc --rate 100"));
    }
}
