//! `caucus compact`: discards history up to a revision or an age.

use caucus_http_types::kv::{CompactBody, Compaction};
use hyper::header::CONTENT_TYPE;

use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::request::{body, post};

/// Options of `caucus compact`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("limit").args(["revision", "keep"]).required(true))]
#[command(after_help = "\
Examples:
  caucus compact 17
  caucus compact --keep 1h

If no revision is known to be that old, as in a new cluster, --keep discards nothing and exits with 1.")]
pub struct Args {
    /// Discard the values that were replaced or deleted up to this revision.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    revision: Option<u64>,

    /// Discard only history older than this, such as 90s, 1h30m or 7d; 0s discards all history.
    #[arg(long, value_name = "DURATION", value_parser = crate::times::age)]
    keep: Option<u64>,

    #[command(flatten)]
    target: ClientArgs,
}

/// Compacts, and prints the result.
pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let (revision, keep_seconds) = (args.revision, args.keep);
    let request = post(
        "/v1/compact",
        body(&CompactBody {
            revision,
            keep_seconds,
        }),
    );
    let request = request.header(CONTENT_TYPE, "application/json")?;
    let Some(revision) = revision else {
        // Another node may have run for longer.
        return args
            .target
            .print(&request.node_specific("age_unknown"))
            .await;
    };
    // A second compaction to the same revision has no effect.
    let (endpoints, output) = (args.target.cluster.connect()?, args.target.output);
    match endpoints.send_for_text(&request.repeatable()).await {
        Err(error) if error.may_be_own_effect("compacted") => {
            output.print(&Compaction::up_to(revision))
        }
        response => output.print(&response?),
    }
}
