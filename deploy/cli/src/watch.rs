//! `caucus watch`: changes as they happen, through nodes that go and come.

use std::time::Duration;

use serde_json::value::RawValue;

use crate::endpoints::{Cluster, Endpoints, Error};
use crate::fatal::Fatal;
use crate::json::{self, Shape};
use crate::kv::encoded;
use crate::output::{self, cell, print_bytes};
use crate::stream::{Message, Messages};

/// Before a stream that ended is asked for again.
const PAUSE: Duration = Duration::from_millis(200);
/// Between marks of progress that nobody asked for, in seconds.
const PROGRESS_S: u64 = 60;

/// Options of `caucus watch`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
It goes on at another node if one fails, and misses nothing.

Examples:
  caucus watch --prefix /config/ --initial
  caucus watch --glob '/app/*/port' --changed --previous
  caucus watch /jobs/next --count 1 -o json")]
pub struct Args {
    /// The key; without one, and without --prefix, all keys.
    #[arg(conflicts_with = "prefix")]
    key: Option<String>,

    /// All keys that begin so.
    #[arg(long)]
    prefix: Option<String>,

    /// The first revision whose changes are shown; without it, what happens from now on.
    #[arg(long, value_name = "REVISION", conflicts_with = "initial")]
    from: Option<u64>,

    /// First the keys as they are.
    #[arg(long)]
    initial: bool,

    /// With what was there before.
    #[arg(long)]
    previous: bool,

    /// Without values.
    #[arg(long)]
    keys_only: bool,

    /// Only changes of this kind.
    #[arg(long, value_parser = ["put", "delete"])]
    only: Option<String>,

    /// Only keys that match, as in `/app/*/port` or `/app/**`.
    #[arg(long, value_name = "PATTERN")]
    glob: Option<String>,

    /// Only keys with at most so many segments after the prefix.
    #[arg(long)]
    depth: Option<u64>,

    /// Only changes of the value.
    #[arg(long)]
    changed: bool,

    /// A line with the revision reached, about every so many seconds.
    #[arg(long, value_name = "SECONDS")]
    progress: Option<u64>,

    /// End after so many changes.
    #[arg(long, value_name = "N")]
    count: Option<u64>,

    #[command(flatten)]
    cluster: Cluster,

    /// Form of the changes.
    #[arg(short, long, value_enum, default_value = "text")]
    output: Form,
}

/// Form of the changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Form {
    /// A line a change: revision, what happened, key, value; `table` means the same.
    #[value(alias = "table")]
    Text,
    /// A line of JSON a revision, as the API gives it.
    Json,
    /// A document of YAML a revision.
    Yaml,
}

/// Watches until it is stopped, has shown enough, or can't go on.
pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let endpoints = args.cluster.connect()?;
    let path = path(&args);
    let mut shown = Shown {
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
                eprintln!("{error}; trying another node");
                endpoints.leave(at);
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn path(args: &Args) -> String {
    let mut path = "/v1/watch?".to_owned();
    let mut add = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            path.push_str(&format!("{name}={}&", encoded(&value)));
        }
    };
    let flag = |on: bool| on.then(|| "true".to_owned());
    add("key", args.key.clone());
    add("prefix", args.prefix.clone());
    add("from", args.from.map(|from| from.to_string()));
    add("initial", flag(args.initial));
    add("previous", flag(args.previous));
    add("keys_only", flag(args.keys_only));
    add("only", args.only.clone());
    add("glob", args.glob.clone());
    add("depth", args.depth.map(|depth| depth.to_string()));
    add("changed", flag(args.changed));
    // Also unasked: what nothing happens to for long would else be asked for again from a past that is gone.
    add(
        "progress",
        Some(args.progress.unwrap_or(PROGRESS_S).to_string()),
    );
    path.pop();
    path
}

/// One stream, to its end; whether all that was asked for is shown.
async fn attempt(endpoints: &Endpoints, path: &str, shown: &mut Shown) -> Result<bool, Error> {
    let mut messages = Messages::open(endpoints, path, shown.last).await?;
    // So that nothing is missed if it is cut before the first message. The keys as they are come whole or anew.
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

/// The lines that were shown so far.
struct Shown {
    form: Form,
    /// Also how far the watch has got.
    progress: bool,
    initial: bool,
    /// Changes still to show.
    left: u64,
    /// The revision up to which all was shown.
    last: Option<u64>,
}

impl Shown {
    /// Shows a message; whether that is enough.
    fn show(&mut self, message: &Message) -> bool {
        if message.event != "state" {
            self.last = message.number("revision").or(self.last);
        }
        if message.event == "progress" && !self.progress {
            return false;
        }
        let text = match self.form {
            Form::Json => output::Form::Json.message(&message.text),
            Form::Yaml => output::Form::Yaml.message(&message.text),
            Form::Text => text(message),
        };
        if print_bytes(text.as_bytes()).is_err() {
            // Nobody reads any more.
            return true;
        }
        self.left = self.left.saturating_sub(changes(message).len() as u64);
        self.left == 0
    }
}

/// The fields of an object.
type Fields<'a> = Vec<(String, &'a RawValue)>;

fn fields(object: &RawValue) -> Fields<'_> {
    match Shape::of(object) {
        Shape::Object(fields) => fields,
        Shape::Array(_) | Shape::Text(_) | Shape::Plain(_) => Vec::new(),
    }
}

fn changes(message: &Message) -> Vec<Fields<'_>> {
    let fields = fields(&message.text);
    match json::field(&fields, "changes").map(Shape::of) {
        Some(Shape::Array(changes)) => changes.into_iter().map(self::fields).collect(),
        _ => Vec::new(),
    }
}

/// A field for eyes; what is no text is shown in base64.
fn column(fields: &Fields<'_>, name: &str) -> String {
    let encoded = || {
        Some(format!(
            "base64:{}",
            cell(json::field(fields, &format!("{name}64"))?)
        ))
    };
    let plain = json::field(fields, name).map(cell);
    plain.or_else(encoded).unwrap_or_default()
}

/// A message as lines for eyes.
fn text(message: &Message) -> String {
    let revision = message.number("revision").unwrap_or(0);
    let line = |event: &str, of: &Fields<'_>| {
        let columns = [event.to_owned(), column(of, "key"), column(of, "value")];
        let previous = json::field(of, "previous").map(fields);
        let previous = previous.map(|previous| format!("\twas {}", column(&previous, "value")));
        let line = format!(
            "{revision}\t{}{}",
            columns.join("\t"),
            previous.unwrap_or_default()
        );
        // A tab in a value is escaped: these are columns that are empty.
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
    fn changes_are_a_line_each() {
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
