//! `caucus doctor`: diagnoses a cluster, and this machine if it runs a node, and suggests fixes.
//!
//! ```text
//!   GET /v1/cluster ─────▶ cluster  ─┐
//!   GET /metrics, twice ─▶ watchdog ─┼─▶ findings
//!   the data directory ──▶ machine  ─┘
//! ```
#![allow(
    clippy::disallowed_methods,
    reason = "the disk test uses the real clock"
)]

mod cluster;
mod conversion;
mod exposure;
mod finding;
mod history;
mod links;
mod machine;
mod nodes;
mod samples;
mod watchdog;

use std::cmp::Reverse;
use std::time::Duration;

use caucus_cli::context::ContextSelection;
use caucus_cli::endpoints::{Cluster, SignIn, TlsArgs};
use caucus_cli::fatal::Fatal;
use caucus_cli::output::{OutputFormat, print_bytes};
use caucus_cli::run::block_on_main_thread;
use caucus_cli::terminal::progress;
use caucus_server::server::ConfigArgs;

use self::finding::{Severity, to_report, to_text, worst};
use self::machine::LocalMachine;

const ENDPOINT: &str = "127.0.0.1:7400";

/// Options of `caucus doctor`.
#[derive(Debug, clap::Args)]
pub struct Args {
    // This field must come first: clap discards the source of an option when it fills the option's field.
    #[command(flatten)]
    context: ContextSelection,

    /// Comma-separated node URLs, `[SCHEME://]HOST:PORT`; any node is sufficient. The default is the local node from the
    /// configuration, the nodes of --secret, the current context, or `127.0.0.1:7400`.
    #[arg(
        long,
        env = caucus_cli::endpoints::variable("CAUCUS_ENDPOINTS"),
        hide_env_values = true,
        value_delimiter = ',',
        value_name = "URL"
    )]
    endpoints: Vec<String>,

    /// The timeout of one request.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = caucus_cli::times::positive)]
    timeout: Duration,

    /// The TLS options for https endpoints.
    #[command(flatten)]
    tls: TlsArgs,

    /// The credentials.
    #[command(flatten)]
    sign_in: SignIn,

    /// The output format.
    #[arg(short, long, value_enum, default_value = "table")]
    output: OutputFormat,

    /// The time for which the nodes' metrics are sampled, up to 1h.
    #[arg(long, default_value = "3s", value_name = "DURATION", value_parser = sampling_seconds)]
    watch: u64,

    /// The local node. With --config or --data-dir, its disk and limits are checked too.
    #[command(flatten)]
    config: ConfigArgs,
}

fn sampling_seconds(text: &str) -> Result<u64, &'static str> {
    let seconds =
        Some(caucus_cli::times::positive_seconds(text)?).filter(|seconds| *seconds <= 3600);
    seconds.ok_or("the duration must be at most 1h")
}

/// Runs all checks and prints the findings. The exit code is 1 if there is a problem.
pub fn run(args: Args) -> Result<(), Fatal> {
    block_on_main_thread(examine(args))
}

async fn examine(mut args: Args) -> Result<(), Fatal> {
    let settings = args.config.machine_settings(args.tls.secret.clone())?;
    let rate = settings.as_ref().and_then(|it| it.idempotency_rate.clone());
    // The local node's secret file serves as the credential, if this user can read it.
    if args.tls.secret.is_none() && args.endpoints.is_empty() && !args.context.is_explicit() {
        let own = settings
            .as_ref()
            .and_then(|settings| settings.secret.clone());
        args.tls.secret = own.filter(|file| std::fs::File::open(file).is_ok());
    }
    let machine = settings.map(LocalMachine::of).transpose()?;
    let endpoints = match (&args.endpoints[..], &machine) {
        ([], Some(machine)) => vec![machine.endpoint()],
        ([], None) => vec![ENDPOINT.to_owned()],
        (named, _) => named.to_vec(),
    };
    let mut cluster = Cluster {
        endpoints,
        timeout: args.timeout,
        has_explicit_timeout: false,
        waits_for_cluster: false,
        tls: args.tls.clone(),
        sign_in: args.sign_in,
    };
    if machine.is_none() || args.context.is_explicit() {
        args.context.apply(&mut cluster)?;
    }
    let spinner = progress::spinner("running the checks");
    let watch = Duration::from_secs(args.watch);
    let mut findings = cluster::examine(&cluster, watch).await?;
    findings.extend(rate.map(|rate| finding::Finding::ok("configuration", rate)));
    // The machine is checked last, because the disk test affects the nodes on the same disk.
    if let Some(machine) = machine {
        findings.extend(machine.examine(args.tls).await);
    }
    drop(spinner);
    findings.sort_by_key(|finding| Reverse(finding.severity));
    match args.output {
        form if form.is_terminal_view() => form.print(&to_report(&findings))?,
        OutputFormat::Table => print_bytes(to_text(&findings).as_bytes())?,
        OutputFormat::Json | OutputFormat::Yaml => args.output.print(&to_report(&findings))?,
    }
    match worst(&findings) {
        Severity::Ok => Ok(()),
        Severity::Warning | Severity::Critical => Err(Fatal::silent(1)),
    }
}
