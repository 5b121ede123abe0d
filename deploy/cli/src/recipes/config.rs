//! `caucus config`: the configuration centre, and the configuration of a server.

use std::path::{Path, PathBuf};

use caucus_sdk::encoded;
use hyper::Method;
use hyper::header::CONTENT_TYPE;
use serde_json::value::RawValue;

use super::request::{Query, Request, Target};
use crate::endpoints::Ask;
use crate::fatal::Fatal;
use crate::json::json_of;
use crate::text;

/// What to do with configuration.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show a value.
    #[command(after_help = "Example:\n  caucus config get app/limits --version 3")]
    Get {
        /// Its path: `namespace/segment/…`.
        path: String,
        /// A version that it had.
        #[arg(long)]
        version: Option<u64>,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
    /// Publish a value.
    #[command(after_help = "\
Examples:
  caucus config set app/limits '{\"cpu\": 1.50}' --comment 'more for the sale'
  caucus config set app/nginx.conf --file nginx.conf
  caucus config set app/version 1.10 --if-version 3")]
    Set {
        /// Its path.
        path: String,
        /// JSON if it is some, else text.
        #[arg(required_unless_present = "file")]
        value: Option<String>,
        /// Take the value from a file, or `-` for standard input. Text and JSON are kept as UTF-8, all else as it is.
        #[arg(long, conflicts_with = "value")]
        file: Option<PathBuf>,
        /// The media type of a file.
        #[arg(long, requires = "file", default_value = "text/plain")]
        content_type: String,
        /// The author, comment and precondition.
        #[command(flatten)]
        by: By,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
    /// Remove a value; its versions stay.
    Delete {
        /// Its path.
        path: String,
        /// The author, comment and precondition.
        #[command(flatten)]
        by: By,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
    /// Show all values below a path.
    List {
        /// The path.
        path: String,
        /// At most so many, up to 1000 [default: 100].
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// Those after this path.
        #[arg(long, value_name = "PATH")]
        after: Option<String>,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
    /// Show the versions of a value, newest first.
    History {
        /// Its path.
        path: String,
        /// At most so many, up to 1000 [default: 100].
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
    /// Show what differs between two versions.
    #[command(after_help = "Example:\n  caucus config diff app/limits 3 4")]
    Diff {
        /// The path.
        path: String,
        /// The older one.
        from: u64,
        /// The newer one.
        to: u64,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
    /// Publish the value of an old version again.
    #[command(
        after_help = "Example:\n  caucus config rollback app/limits 3 --comment 'as before the sale'"
    )]
    Rollback {
        /// The path.
        path: String,
        /// The version.
        version: u64,
        /// The author, comment and precondition.
        #[command(flatten)]
        by: By,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
    /// Publish several values at once, or none of them.
    #[command(after_help = "\
Example:
  echo '{\"set\": [{\"path\": \"app/a\", \"value\": 1}], \"delete\": [{\"path\": \"app/b\"}]}' | caucus config publish -")]
    Publish {
        /// A file of JSON, or `-`: {"author", "comment", "set": [{"path", "value"}], "delete": [{"path"}]}.
        file: PathBuf,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
    /// Show what holds when layers lie over each other, the last on top.
    #[command(after_help = "Example:\n  caucus config effective app/default app/europe app/host-7")]
    Effective {
        /// Paths of the layers.
        #[arg(required = true)]
        layers: Vec<String>,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
    /// Show a value, or all below a path, as they are and as they change.
    Watch {
        /// The path; with a `/` at the end all below it.
        path: String,
        /// The cluster and the output format.
        #[command(flatten)]
        target: Target,
    },
}

/// Who publishes, and why.
#[derive(Debug, clap::Args)]
pub struct By {
    /// Who.
    #[arg(long, env = "USER", default_value = "")]
    author: String,
    /// Why.
    #[arg(long, default_value = "")]
    comment: String,
    /// Only if it is at this version; 0: if there is no value.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

impl By {
    fn add(&self, query: Query) -> Query {
        let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        query
            .with("author", given(&self.author))
            .with("comment", given(&self.comment))
            .with("if_version", self.if_version)
    }
}

fn at(path: &str) -> Query {
    let segments: Vec<String> = path.split('/').map(encoded).collect();
    Query::of(format!("/v1/config/{}", segments.join("/")))
}

fn below(path: &str) -> Query {
    at(&format!("{}/", path.trim_end_matches('/')))
}

pub(crate) async fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Set {
            path,
            value,
            file,
            content_type,
            by,
            target,
        } => {
            let (value, content_type) = match (&value, &file) {
                (_, Some(file)) => (of_file(file, &content_type)?, content_type.as_str()),
                (Some(typed), None) => as_typed(typed),
                (None, None) => return Err(Fatal::setup("a value or --file is wanted")),
            };
            let ask = Ask::new(Method::PUT, by.add(at(&path)).0);
            let ask = ask.header(CONTENT_TYPE, content_type)?.body(value);
            target.change_by(ask).await
        }
        Command::Delete { path, by, target } => {
            let path = by.add(at(&path));
            target.change(Request::new(Method::DELETE, path.0)).await
        }
        Command::Rollback {
            path,
            version,
            by,
            target,
        } => {
            let path = by.add(at(&path).with("rollback", Some(version)));
            target.change(Request::new(Method::POST, path.0)).await
        }
        Command::Publish { file, target } => {
            let body: Box<RawValue> = serde_json::from_str(&text::read(&file)?)
                .map_err(|error| Fatal::setup(format!("{}: {error}", text::name(&file))))?;
            let request = Request::new(Method::POST, "/v1/config".to_owned());
            target.change(request.with(body)).await
        }
        other => look(other).await,
    }
}

/// A value from a file: text as UTF-8, however it was saved, and all else as it is.
fn of_file(file: &Path, content_type: &str) -> Result<Vec<u8>, Fatal> {
    match text::is_kept_as_text(content_type) {
        true => Ok(text::read(file)?.into_bytes()),
        false => text::read_bytes(file),
    }
}

/// A value from the command line, and its media type.
fn as_typed(typed: &str) -> (Vec<u8>, &'static str) {
    match json_of(typed) {
        // A string is text, with or without quotes.
        Some(json) => match serde_json::from_str::<String>(json.get()) {
            Ok(text) => (text.into_bytes(), "text/plain"),
            Err(_) => (json.get().as_bytes().to_vec(), "application/json"),
        },
        None => (typed.as_bytes().to_vec(), "text/plain"),
    }
}

/// Runs a command that only reads.
async fn look(command: Command) -> Result<(), Fatal> {
    let (path, target) = match command {
        Command::Get {
            path,
            version,
            target,
        } => (at(&path).with("version", version), target),
        Command::List {
            path,
            limit,
            after,
            target,
        } => {
            let path = below(&path).with("limit", limit).with("after", after);
            (path, target)
        }
        Command::History {
            path,
            limit,
            target,
        } => (at(&path).flag("history", true).with("limit", limit), target),
        Command::Diff {
            path,
            from,
            to,
            target,
        } => (
            at(&path).with("diff", Some(format!("{from}..{to}"))),
            target,
        ),
        Command::Effective { layers, target } => {
            let layers: Vec<String> = layers.iter().map(|layer| encoded(layer)).collect();
            let path = format!("/v1/config?effective={}", layers.join(","));
            (Query::of(path), target)
        }
        Command::Watch { path, target } => {
            let path = at(&path).flag("watch", true);
            return target.follow(&path.0, Some("revision")).await;
        }
        // They are done where they are told from these.
        Command::Set { .. }
        | Command::Delete { .. }
        | Command::Rollback { .. }
        | Command::Publish { .. } => return Ok(()),
    };
    target.ask(Request::get(path.0)).await
}
