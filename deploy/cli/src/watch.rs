//! `caucus watch`: streams changes, with failover between nodes.

use std::time::Duration;

use serde_json::value::RawValue;

use crate::endpoints::{Cluster, Endpoints, Error};
use crate::fatal::Fatal;
use crate::json::{self, JsonShape, fields};
use crate::notice;
use crate::output::{self, cell, print_bytes};
use crate::request::Query;
use crate::stream::{Message, MessageStream};

/// The delay before a closed stream is reopened.
const PAUSE: Duration = Duration::from_millis(200);
/// The interval of progress notifications without `--progress`, in seconds.
const PROGRESS_S: u64 = 60;

/// Options of `caucus watch`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "If a node fails, the watch resumes at another node without missing any change.\n\nExamples:\n  caucus \
 watch --prefix /config/ --initial\n  caucus watch --glob '/app/*/port' --changed --previous\n  caucus \
 watch /jobs/next --count 1 -o json"
)]
pub struct Args {
    /// The key to watch. Without a key or --prefix, all keys are watched.
    #[arg(conflicts_with = "prefix")]
    key: Option<String>,

    /// The key prefix to watch.
    #[arg(long)]
    prefix: Option<String>,

    /// The first revision to show changes from. By default, only new changes are shown.
    #[arg(long, value_name = "REVISION", conflicts_with = "initial")]
    from: Option<u64>,

    /// Show the current state of the keys first.
    #[arg(long)]
    initial: bool,

    /// Include the previous value of each changed key.
    #[arg(long)]
    previous: bool,

    /// Omit the values.
    #[arg(long)]
    keys_only: bool,

    /// The only type of change to show.
    #[arg(long, value_parser = ["put", "delete"])]
    only: Option<String>,

    /// A pattern that keys must match, such as `/app/*/port` or `/app/**`.
    #[arg(long, value_name = "PATTERN")]
    glob: Option<String>,

    /// The maximum number of key segments after the prefix.
    #[arg(long)]
    depth: Option<u64>,

    /// Show only changes that alter the value.
    #[arg(long)]
    changed: bool,

    /// The approximate interval of progress notifications, which print the current revision.
    #[arg(long, value_name = "SECONDS")]
    progress: Option<u64>,

    /// The number of changes after which to exit.
    #[arg(long, value_name = "N")]
    count: Option<u64>,

    #[command(flatten)]
    cluster: Cluster,

    /// The output format.
    #[arg(short, long, value_enum, default_value = "text")]
    output: OutputFormat,
}

/// The output format of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OutputFormat {
    /// One line per change: revision, type, key and value; `table` is an alias.
    #[value(alias = "table")]
    Text,
    /// One line of JSON per revision, as the API returns it.
    Json,
    /// One YAML document per revision.
    Yaml,
}

/// Watches until it is interrupted, reaches `--count`, or gets a non-retryable error.
pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let endpoints = args.cluster.connect()?;
    let path = path(&args);
    let mut shown = WatchPrinter {
        form: args.output,
        progress: args.progress.is_some(),
        initial: args.initial,
        left: args.count.unwrap_or(u64::MAX),
        last: None,
    };
    loop {
        let at = endpoints.in_use();
        match attempt(&endpoints, &path, &mut shown).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(Error::Refused(problem)) if !problem.retryable => {
                return Err(Fatal::failed(problem));
            }
            Err(error) => {
                notice!("{error}; trying another node");
                endpoints.leave(at);
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn path(args: &Args) -> String {
    let path = Query("/v1/watch".to_owned())
        .with("key", args.key.as_ref())
        .with("prefix", args.prefix.as_ref())
        .with("from", args.from)
        .flag("initial=true", args.initial)
        .flag("previous=true", args.previous)
        .flag("keys_only=true", args.keys_only)
        .with("only", args.only.as_ref())
        .with("glob", args.glob.as_ref())
        .with("depth", args.depth)
        .flag("changed=true", args.changed);
    // Always request progress notifications. An idle watch would otherwise resume from a compacted revision.
    path.with("progress", args.progress.or(Some(PROGRESS_S))).0
}

/// Reads one stream to its end. Returns whether the watch is finished.
async fn attempt(
    endpoints: &Endpoints,
    path: &str,
    shown: &mut WatchPrinter,
) -> Result<bool, Error> {
    let mut messages = MessageStream::open(endpoints, path, shown.last).await?;
    // Record the start revision, so that nothing is missed if the stream breaks before the first message. An incomplete
    // initial state is requested again in full.
    if !shown.initial {
        shown.last = shown.last.or(messages.revision());
    }
    while let Some(message) = messages.next().await? {
        if shown.show(&message) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Prints the messages of a watch and tracks its position.
struct WatchPrinter {
    form: OutputFormat,
    /// Whether to print progress notifications.
    progress: bool,
    initial: bool,
    /// The number of changes still to print.
    left: u64,
    /// The revision up to which all changes have been printed.
    last: Option<u64>,
}

impl WatchPrinter {
    /// Prints a message. Returns whether the watch is finished.
    fn show(&mut self, message: &Message) -> bool {
        if message.event != "state" {
            self.last = message.number("revision").or(self.last);
        }
        if message.event == "progress" && !self.progress {
            return false;
        }
        let printed = match self.form {
            OutputFormat::Json => output::OutputFormat::Json.print_message(&message.text),
            OutputFormat::Yaml => output::OutputFormat::Yaml.print_message(&message.text),
            OutputFormat::Text if crate::terminal::is_active() => {
                output::OutputFormat::Table.print_message(&message.text)
            }
            OutputFormat::Text => print_bytes(text(message).as_bytes()),
        };
        if printed.is_err() {
            // Standard output is closed.
            return true;
        }
        self.left = self.left.saturating_sub(changes(message).len() as u64);
        self.left == 0
    }
}

/// The fields of an object.
type ObjectFields<'a> = Vec<(String, &'a RawValue)>;

fn changes(message: &Message) -> Vec<ObjectFields<'_>> {
    let fields = fields(&message.text);
    match json::field(&fields, "changes").map(JsonShape::of) {
        Some(JsonShape::Array(changes)) => changes.into_iter().map(self::fields).collect(),
        _ => Vec::new(),
    }
}

/// Formats a field for display. Binary data is shown in base64.
fn column(fields: &ObjectFields<'_>, name: &str) -> String {
    let encoded = || {
        Some(format!(
            "base64:{}",
            cell(json::field(fields, &format!("{name}64"))?)
        ))
    };
    let plain = json::field(fields, name).map(cell);
    plain.or_else(encoded).unwrap_or_default()
}

/// Formats a message as human-readable lines.
fn text(message: &Message) -> String {
    let revision = message.number("revision").unwrap_or(0);
    let line = |event: &str, of: &ObjectFields<'_>| {
        let columns = [event.to_owned(), column(of, "key"), column(of, "value")];
        let previous = json::field(of, "previous").map(fields);
        let previous = previous.map(|previous| format!("\twas {}", column(&previous, "value")));
        let line = format!(
            "{revision}\t{}{}",
            columns.join("\t"),
            previous.unwrap_or_default()
        );
        // Tabs in values are escaped, so trailing tabs are only empty columns.
        line.trim_end_matches('\t').to_owned() + "\n"
    };
    match message.event.as_str() {
        "changes" => {
            let changes = changes(message);
            let lines = changes
                .iter()
                .map(|change| line(&column(change, "type"), change));
            lines.collect()
        }
        "state" => line("state", &fields(&message.text)),
        other => format!("{revision}\t{other}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(message: &str) -> String {
        text(&Message::of(message).unwrap())
    }

    #[test]
    fn each_change_is_printed_on_one_line() {
        let message = r#"{"event":"changes","revision":7,"changes":[
            {"type":"put","key":"/a","value":{"x": 1.10},"previous":{"value":"old"}},
            {"type":"put","key":"/b","value":"two\nlines "},
            {"type":"put","key":"/c","value":"end "},
            {"type":"delete","key64":"/w=="}]}"#;
        assert_eq!(
            shown(message),
            "7\tput\t/a\t{\"x\": 1.10}\twas old\n7\tput\t/b\t\"two\\nlines \"\n7\tput\t/c\tend \n\
             7\tdelete\tbase64:/w==\n"
        );
        assert_eq!(
            shown(r#"{"event":"synced","revision":7,"items":2}"#),
            "7\tsynced\n"
        );
        assert_eq!(
            shown(r#"{"event":"state","revision":7,"key":"a","value":""}"#),
            "7\tstate\ta\n"
        );
    }
}
