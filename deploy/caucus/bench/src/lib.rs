//! `caucus bench`: a load generator.
//!
//! The kubernetes and pods workloads have their own drivers. All other workloads are closed loops: each logical client
//! has exactly one request in flight and sends the next one when the response arrives. The same keys and values go to
//! Caucus (HTTP and etcd's gRPC), to etcd (gRPC and JSON gateway) and to ZooKeeper, so that the results are comparable.
//!
//! ```text
//!   run ── prepare ──▶ thread 1: connect, preload ─┐
//!    │                 thread n: connect, preload ─┤
//!    │◀───────────────── prepared ─────────────────┘
//!    ├── schedule ──▶  every client: request, response, record, repeat
//!    ├── reads /proc of the servers at the start and end of the measured window
//!    └── report        one histogram, merged from the threads
//! ```
//!
//! Invariant: a response counts if it arrives inside the measured window, whether it is a success or an error. Errors
//! are never part of the latencies or the throughput.
//!
//! There is deliberately no pipelining, and only the Rust client library retries. A failed request counts as an error.
#![allow(
    clippy::disallowed_methods,
    reason = "a load generator measures with the real clock and runs its own tasks"
)]

mod args;
mod dial;
mod driver;
mod error;
mod etcd_grpc;
mod http;
mod keyspace;
mod kubernetes;
mod process;
mod report;
mod rust_client;
mod scenario;
mod tally;
mod target;
mod workload;
mod zookeeper;

use std::sync::Arc;

use caucus_cli::fatal::Fatal;
use caucus_cli::json::value_of;
use caucus_cli::output::{OutputFormat, print_bytes};
use caucus_cli::run::block_on_main_thread;
use caucus_cli::stdout::has_reader;

pub use args::Args;
use error::Error;

/// Runs one benchmark and prints its report to standard output.
pub fn run(args: Args, is_development_build: bool) -> Result<(), Fatal> {
    Ok(block_on_main_thread(measure(args, is_development_build))?)
}

async fn measure(args: Args, is_development_build: bool) -> Result<(), Error> {
    let args = Arc::new(args.validate()?);
    let print = |text: String| {
        if is_development_build {
            caucus_cli::notice!(
                "warning: this binary is a development build; measure with the production build of deploy/local/build"
            );
        }
        has_reader(print_bytes(text.as_bytes())).map_err(|error| Error::Output(error.message))
    };
    if let Some(nodes) = args.kubernetes.nodes {
        let report = kubernetes::drive(Arc::clone(&args), nodes).await?;
        print(render(args.output, report.to_table(), &report))?;
        let unmet = report.unmet();
        return match unmet.is_empty() {
            true => Ok(()),
            false => Err(Error::Unmet(unmet)),
        };
    }
    if let Some(operation) = args.kubernetes.operation {
        let report = kubernetes::drive_pods(Arc::clone(&args), operation).await?;
        print(render(args.output, report.to_table(), &report))?;
        let count = report.errors;
        return report
            .first_error
            .map_or(Ok(()), |first| Err(Error::Failures { count, first }));
    }
    let outcome = match args.workload.is_scenario() {
        true => scenario::drive(&args).await?,
        false => driver::drive(Arc::clone(&args)).await?,
    };
    let report = report::BenchReport::new(&args, &outcome);
    print(render(args.output, report.to_table(), &report))?;
    match report.requests {
        0 => Err(Error::NoSuccess(report.first_error.unwrap_or_default())),
        _ => Ok(()),
    }
}

fn render(output: args::Output, table: String, report: &impl serde::Serialize) -> String {
    let json = serde_json::to_string(report).expect("numbers and strings serialize to JSON");
    match output {
        args::Output::Table => table,
        args::Output::Json => json + "\n",
        args::Output::Yaml => OutputFormat::Yaml.text(&value_of(&json)),
    }
}
