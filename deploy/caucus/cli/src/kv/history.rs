//! `caucus kv history`.

use std::io::IsTerminal as _;

use caucus_sdk::key_path;
use serde_json::value::RawValue;

use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::json::{JsonShape, Object};
use crate::output::OutputFormat;
use crate::request::{Query, get};

/// Options of `caucus kv history`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  caucus kv history /config/limit --limit 5")]
pub struct HistoryArgs {
    /// The key.
    key: String,

    /// The maximum number of changes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,

    /// The revision before which changes are listed.
    #[arg(long, value_name = "REVISION")]
    below: Option<u64>,

    /// Include the times in a table that is written to a pipe or a file. All other output always has them.
    #[arg(long)]
    times: bool,

    #[command(flatten)]
    target: ClientArgs,
}

/// Prints the history of a key.
pub(super) async fn run(args: HistoryArgs) -> Result<(), Fatal> {
    let path = Query(key_path(&args.key)).flag("history=true", true);
    let path = path
        .with("limit", Some(args.limit))
        .with("below", args.below);
    let (endpoints, output) = (args.target.cluster.connect()?, args.target.output);
    let page = endpoints.send_for_text(&get(path.0)).await?;
    // Scripts select the columns of a table by position.
    match args.times || output != OutputFormat::Table || std::io::stdout().is_terminal() {
        true => output.print(&page),
        false => output.print(&without_times(&page)),
    }
}

fn without_times(json: &RawValue) -> Box<RawValue> {
    let JsonShape::Object(fields) = JsonShape::of(json) else {
        return json.to_owned();
    };
    let mut object = Object::default();
    for (name, value) in fields {
        object = match (name.as_str(), JsonShape::of(value)) {
            ("time" | "earliest_time", _) => object,
            ("changes", JsonShape::Array(changes)) => {
                let changes: Vec<_> = changes.into_iter().map(without_times).collect();
                object.with(&name, &changes)
            }
            _ => object.with(&name, value),
        };
    }
    object.end()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::value_of;

    #[test]
    fn times_are_removed_from_changes_but_not_from_values() {
        let page = value_of(
            r#"{"changes":[{"value":{"time": 1.10},"time":"t","earliest_time":"e"}],"below":4}"#,
        );
        assert_eq!(
            without_times(&page).get(),
            r#"{"changes":[{"value":{"time": 1.10}}],"below":4}"#
        );
    }
}
