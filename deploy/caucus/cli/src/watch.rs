//! `caucus watch`: streams changes, with failover between nodes.

use std::sync::Arc;

use caucus_http_types::watch::{WatchMessage, WatchedChange};
use caucus_http_types::{Json, Key};
use caucus_sdk::ResumingStream;

use crate::endpoints::Cluster;
use crate::fatal::Fatal;
use crate::json;
use crate::output::{self, cell, print_bytes};
use crate::request::Query;
use crate::stdout::has_reader;
use crate::stream::Message;

/// The size up to which an initial state is printed only when it is complete.
const STATE_BYTES_MAX: usize = 64 << 20;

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
    #[arg(long, value_name = "DURATION", value_parser = crate::times::seconds)]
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
    let mut left = args.count.unwrap_or(u64::MAX);
    let endpoints = Arc::new(args.cluster.connect()?);
    let mut stream =
        ResumingStream::new(endpoints, path(&args), !args.initial).with_heartbeat_positions();
    let mut state = InitialStateBuffer::default();
    loop {
        let message = Message::read(&stream.next_line().await?)?;
        if let Some(revision) = message.revision.filter(|_| message.event != "state") {
            stream.resume_after(revision);
        }
        for message in state.push(message, stream.connections(), STATE_BYTES_MAX) {
            let parsed = WatchMessage::parse(message.text.get());
            let parsed = parsed.map_err(|why| {
                Fatal::failed(format!("the message is not that of a watch: {why}"))
            })?;
            if let WatchMessage::Changes(revision) = &parsed {
                left = left.saturating_sub(revision.changes.len() as u64);
            }
            if !has_reader(print(&message, &parsed, args.output))? || left == 0 {
                return Ok(());
            }
        }
    }
}

/// Delays the initial state until `synced`, because a new connection sends it again from a newer revision.
#[derive(Default)]
struct InitialStateBuffer {
    connection: u64,
    messages: Vec<Message>,
    /// The size of the incomplete state, including the printed part.
    bytes: usize,
}

impl InitialStateBuffer {
    /// Returns the messages to print. A state above `bytes_max` is not delayed, so `reset` precedes its repetition.
    fn push(&mut self, message: Message, connection: u64, bytes_max: usize) -> Vec<Message> {
        let mut ready = Vec::new();
        if connection != self.connection {
            if self.bytes > bytes_max {
                ready.extend(Message::of(r#"{"event":"reset"}"#));
            }
            self.messages.clear();
            (self.connection, self.bytes) = (connection, 0);
        }
        let is_state = message.event == "state";
        self.bytes = match is_state {
            true => self.bytes + message.text.get().len(),
            false => 0,
        };
        self.messages.push(message);
        if !is_state || self.bytes > bytes_max {
            ready.extend(std::mem::take(&mut self.messages));
        }
        ready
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
        .flag("changed=true", args.changed)
        .with("progress", args.progress);
    path.0
}

fn print(message: &Message, parsed: &WatchMessage, form: OutputFormat) -> Result<(), Fatal> {
    let form = match form {
        OutputFormat::Json => output::OutputFormat::Json,
        OutputFormat::Yaml => output::OutputFormat::Yaml,
        OutputFormat::Text if crate::terminal::is_active() => output::OutputFormat::Table,
        OutputFormat::Text => return print_bytes(text(message, parsed).as_bytes()),
    };
    form.print_message(&message.text)
}

/// Formats a value for display. Binary data is shown in base64.
fn value_column(value: &Json, base64: &Option<String>) -> String {
    let binary = || Some(format!("base64:{}", base64.as_ref()?));
    value
        .0
        .as_deref()
        .map(cell)
        .or_else(binary)
        .unwrap_or_default()
}

/// Formats a message as human-readable lines.
fn text(message: &Message, parsed: &WatchMessage) -> String {
    let (event, revision) = (&message.event, message.revision.unwrap_or(0));
    let line = |kind: &str, key: &Key, values: &str| {
        let key = cell(&json::string(&key.to_string()));
        // Tabs in values are escaped, so trailing tabs are only empty columns.
        let line = format!("{revision}\t{kind}\t{key}\t{values}");
        line.trim_end_matches('\t').to_owned() + "\n"
    };
    let change = |change: &WatchedChange| {
        let mut values = value_column(&change.value, &change.value64);
        if let Some(previous) = &change.previous {
            values += "\twas ";
            values += &value_column(&previous.value, &previous.value64);
        }
        line(change.kind.as_str(), &change.key, &values)
    };
    match parsed {
        WatchMessage::Changes(revision) => revision.changes.iter().map(change).collect(),
        WatchMessage::State { record } => line(
            event,
            &record.key,
            &value_column(&record.value, &record.value64),
        ),
        WatchMessage::Synced(_) | WatchMessage::Progress { .. } | WatchMessage::Other(_) => {
            format!("{revision}\t{event}\n")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(message: &str) -> String {
        text(
            &Message::of(message).unwrap(),
            &WatchMessage::parse(message).unwrap(),
        )
    }

    #[test]
    fn an_interrupted_state_is_discarded_or_reset() {
        for (bytes_max, expected) in [
            (STATE_BYTES_MAX, "state synced changes"),
            (20, "state state reset state synced changes"),
            (0, "state state reset state synced changes"),
        ] {
            let (mut state, mut printed) = (InitialStateBuffer::default(), Vec::new());
            let events = ["state", "state", "state", "synced", "changes"];
            for (event, connection) in events.into_iter().zip([1, 1, 2, 2, 3]) {
                let message = Message::of(&format!(r#"{{"event":"{event}"}}"#)).unwrap();
                let ready = state.push(message, connection, bytes_max);
                printed.extend(ready.into_iter().map(|message| message.event));
            }
            assert_eq!(printed.join(" "), expected);
        }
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
