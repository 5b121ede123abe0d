//! `caucus doctor`: what is wrong with a cluster, and with this machine if a node is on it, and what to do about it.
//!
//! ```text
//!   GET /v1/cluster ─────▶ cluster  ─┐
//!   GET /metrics, twice ─▶ watchdog ─┼─▶ findings
//!   the data directory ──▶ machine  ─┘
//! ```

mod cluster;
mod conversion;
mod finding;
mod history;
mod machine;
mod nodes;
mod samples;
mod watchdog;

use std::cmp::Reverse;
use std::time::Duration;

use caucus_cli::endpoints::{Cluster, SignIn, TlsArgs};
use caucus_cli::fatal::Fatal;
use caucus_cli::output::{Form, print_bytes};

use self::finding::{Severity, answer, told, worst};
use self::machine::Machine;
use crate::server::ConfigArgs;

const ENDPOINT: &str = "http://127.0.0.1:7400";

/// Options of `caucus doctor`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Nodes of the cluster, `http://HOST:PORT`, separated by commas; any of them does. Without it: the node of this machine
    /// that the configuration names, or `http://127.0.0.1:7400`.
    #[arg(
        long,
        env = caucus_cli::endpoints::variable("CAUCUS_ENDPOINTS"),
        hide_env_values = true,
        value_delimiter = ',',
        value_name = "URL"
    )]
    endpoints: Vec<String>,

    /// Time for one request, in seconds.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    timeout: u64,

    /// For https.
    #[command(flatten)]
    tls: TlsArgs,

    /// Who asks.
    #[command(flatten)]
    sign_in: SignIn,

    /// Form of the answer.
    #[arg(short, long, value_enum, default_value = "table")]
    output: Form,

    /// Time for which the metrics of the nodes are watched, in seconds.
    #[arg(long, default_value_t = 3, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    watch: u64,

    /// A node on this machine: with --config or --data-dir its disk and limits are looked at too.
    #[command(flatten)]
    config: ConfigArgs,
}

/// Looks at all, and says what it has found; the exit code is 1 if something is wrong.
pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let machine = match args.config.names_a_node() {
        true => Some(Machine::of(args.config.read()?)?),
        false => None,
    };
    let endpoints = match (&args.endpoints[..], &machine) {
        ([], Some(machine)) => vec![machine.endpoint()],
        ([], None) => vec![ENDPOINT.to_owned()],
        (named, _) => named.to_vec(),
    };
    let cluster = Cluster {
        endpoints,
        timeout: args.timeout,
        tls: args.tls,
        sign_in: args.sign_in,
    };
    let watch = Duration::from_secs(args.watch);
    let mut findings = cluster::examine(&cluster, watch).await?;
    // Last: the nodes on the same disk feel it.
    if let Some(machine) = machine {
        findings.extend(machine.examine(cluster.tls).await);
    }
    findings.sort_by_key(|finding| Reverse(finding.severity));
    match args.output {
        Form::Table => print_bytes(told(&findings).as_bytes())?,
        Form::Json | Form::Yaml => args.output.print(&answer(&findings))?,
    }
    match worst(&findings) {
        Severity::Ok => Ok(()),
        Severity::Warning | Severity::Critical => Err(Fatal {
            code: 1,
            message: String::new(),
        }),
    }
}
