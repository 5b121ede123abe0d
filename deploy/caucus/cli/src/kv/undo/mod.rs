//! `caucus kv undo`: previews an undo, asks for confirmation, and applies it.

mod pages;
mod relative;
mod summary;

use caucus_http_types::undo::Undo;

pub(crate) use self::summary::{KeyChange, UndoSummary};
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::notice;
use crate::output::{OutputFormat, print_preview};
use crate::terminal::prompt;
use crate::times::TimeArgument;

/// Options of `caucus kv undo`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("keys").args(["prefix", "all_keys"]).required(true))]
#[command(group = clap::ArgGroup::new("point").args(["to_revision", "to_time"]).required(true))]
#[command(after_help = "\
The command recreates deleted keys, reverts overwritten keys and deletes new keys, with one write per key. A key that changes
after the preview is left as it is, and the command then exits with 1. An interrupted undo can be run again.

Examples:
  caucus kv undo --prefix /app/ --to-revision 81234
  caucus kv undo --prefix /app/ --to-time 2026-12-21T09:30:00Z --dry-run")]
pub struct UndoArgs {
    /// The prefix of the keys to undo.
    #[arg(long, value_parser = super::non_empty_prefix)]
    prefix: Option<String>,

    /// Undo all keys, except those of recipes and ZooKeeper trees.
    #[arg(long)]
    all_keys: bool,

    /// Return to the state just after this revision.
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    to_revision: Option<u64>,

    /// Return to the state at the end of this second, such as 2026-12-21T09:30:00Z or '10m ago'.
    #[arg(long, value_name = "TIME", value_parser = TimeArgument::parse)]
    to_time: Option<TimeArgument>,

    /// Print the preview and write nothing.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,

    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    /// The `preview_revision` of an earlier --dry-run. The command applies exactly that preview.
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    preview_revision: Option<u64>,

    /// Restore keys whose lease has ended as permanent keys. By default, they are skipped.
    #[arg(long)]
    detach_ended_leases: bool,

    /// The maximum number of keys to list for each action.
    #[arg(long, default_value_t = 10, value_name = "COUNT")]
    show: u64,

    #[command(flatten)]
    target: ClientArgs,
}

pub(super) async fn run(args: UndoArgs) -> Result<(), Fatal> {
    let endpoints = args.target.cluster.connect()?;
    let to_time = relative::target_time(&args, &endpoints).await?;
    let mut request = Undo {
        prefix: args.prefix.clone().unwrap_or_default(),
        to_revision: args.to_revision,
        to_time: to_time.clone(),
        revision: args.preview_revision,
        detach_ended_leases: args.detach_ended_leases,
        dry_run: true,
        ..Undo::default()
    };
    let mut preview = UndoSummary::new(args.show);
    pages::send_all(&mut request, &endpoints, &mut preview, None).await?;
    preview.warn(to_time.as_deref());
    if let (Some(time), Some(revision)) = (&to_time, request.revision) {
        relative::remember(&args, &endpoints, revision, time);
    }
    let writes = preview.writes();
    if args.dry_run || writes == 0 {
        return args.target.output.print(&preview);
    }
    preview.check_retention()?;
    if !args.yes {
        let text = serde_json::value::to_raw_value(&preview).map_err(Fatal::failed)?;
        print_preview(&preview, &(OutputFormat::Table.text(&text) + "\n"))?;
        confirm(writes)?;
    }
    let target = request.to_revision.unwrap_or_default();
    if relative::ago_s(&args).is_some() {
        notice!("note: if the undo is interrupted, continue it with --to-revision {target}");
    }
    request.dry_run = false;
    let mut result = preview.restarted();
    let sent = pages::send_all(&mut request, &endpoints, &mut result, Some(writes)).await;
    sent.map_err(|error| {
        let (cause, done) = (error.message, result.writes());
        Fatal::failed(format!(
            "{cause}; the undo stopped after {done} of {writes} keys, and continues if you run the command again with --to-revision {target}"
        ))
    })?;
    args.target.output.print(&result)?;
    match result.conflicts() {
        0 => Ok(()),
        conflicts => Err(Fatal::failed(format!(
            "{conflicts} of {writes} keys changed after the preview and were left as they are; a new preview includes them"
        ))),
    }
}

fn confirm(writes: u64) -> Result<(), Fatal> {
    let keys = if writes == 1 { "key" } else { "keys" };
    let refusal = "standard input is not a terminal; pass --yes to apply the undo";
    let response = prompt(&format!("Change {writes} {keys}? [y/N]"), refusal)?;
    match response.to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Fatal::failed("the undo was cancelled; nothing was changed")),
    }
}
