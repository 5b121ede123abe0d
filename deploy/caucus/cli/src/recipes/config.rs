//! `caucus config`: the configuration store for applications, and the configuration of a server.

use std::path::{Path, PathBuf};

use caucus_schema::formats::Format;
use caucus_sdk::encoded;
use hyper::Method;
use hyper::header::CONTENT_TYPE;
use serde_json::value::RawValue;

use super::config_delivery::{self, ExecArgs, PullArgs};
use super::config_push::{self, PushArgs};
use super::config_read::ConfigReadArgs;
use super::config_schema;
use super::request::RecipeArgs;
use crate::endpoints::ApiRequest;
use crate::fatal::Fatal;
use crate::json::checked_value_of;
use crate::request::{Query, delete, post};
use crate::text;

/// The subcommands of `caucus config`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show a value.
    #[command(after_help = "\
Examples:
  caucus config get app/limits --version 3
  caucus config get app/nginx.conf --raw > nginx.conf")]
    Get {
        /// The path of the value: `namespace/segment/…`.
        path: String,
        /// The version to show instead of the current one.
        #[arg(long)]
        version: Option<u64>,
        /// Print only the stored bytes, in any output format.
        #[arg(long)]
        raw: bool,
        /// The consistency.
        #[command(flatten)]
        read: ConfigReadArgs,
    },
    /// Publish a value.
    #[command(after_help = "\
Examples:
  caucus config set app/limits '{\"cpu\": 1.50}' --comment 'more for the sale'
  caucus config set app/nginx.conf --file nginx.conf
  caucus config set app/version 1.10 --if-version 3")]
    Set {
        /// The path of the value.
        path: String,
        /// The value: JSON if it is valid JSON, and text otherwise.
        #[arg(required_unless_present = "file")]
        value: Option<String>,
        /// A file with the value, or `-` for standard input. Text and JSON are stored as UTF-8. Other types, and types
        /// with another charset, are stored verbatim.
        #[arg(long, conflicts_with = "value")]
        file: Option<PathBuf>,
        /// The media type of --file [default: text/plain].
        #[arg(long, requires = "file")]
        content_type: Option<String>,
        /// The author, comment and precondition.
        #[command(flatten)]
        by: ChangeAuthorArgs,
    },
    /// Delete a value. Its versions are retained.
    Delete {
        /// The path of the value.
        path: String,
        /// The author, comment and precondition.
        #[command(flatten)]
        by: ChangeAuthorArgs,
    },
    /// List all values below a path.
    List {
        /// The path.
        path: String,
        /// The maximum number of values, up to 1000 [default: 100].
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// The path after which the listing starts.
        #[arg(long, value_name = "PATH")]
        after: Option<String>,
        /// The revision to read at. With that of the first page, all pages belong to one snapshot.
        #[arg(long)]
        revision: Option<u64>,
        /// The consistency.
        #[command(flatten)]
        read: ConfigReadArgs,
    },
    /// List the paths below a path that contain a text, without their values.
    #[command(after_help = "Example:\n  caucus config search app .yml")]
    Search {
        /// The namespace or prefix.
        path: String,
        /// The text, whose case is ignored. Without it, all paths are listed.
        text: Option<String>,
        /// The consistency.
        #[command(flatten)]
        read: ConfigReadArgs,
    },
    /// Show the versions of a value, newest first.
    History {
        /// The path of the value.
        path: String,
        /// The maximum number of versions, up to 1000 [default: 100].
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// The consistency.
        #[command(flatten)]
        read: ConfigReadArgs,
    },
    /// Show the differences between two versions.
    #[command(after_help = "Example:\n  caucus config diff app/limits 3 4")]
    Diff {
        /// The path of the value.
        path: String,
        /// The older version.
        from: u64,
        /// The newer version.
        to: u64,
        /// The consistency.
        #[command(flatten)]
        read: ConfigReadArgs,
    },
    /// Roll back a value by republishing an earlier version.
    #[command(
        after_help = "Example:\n  caucus config rollback app/limits 3 --comment 'as before the sale'"
    )]
    Rollback {
        /// The path of the value.
        path: String,
        /// The version to roll back to.
        version: u64,
        /// The author, comment and precondition.
        #[command(flatten)]
        by: ChangeAuthorArgs,
    },
    /// Publish several changes atomically.
    #[command(after_help = "\
Example:
  echo '{\"set\": [{\"path\": \"app/a\", \"value\": 1}], \"delete\": [{\"path\": \"app/b\"}]}' | caucus config publish -")]
    Publish {
        /// A JSON file, or `-` for standard input: {"author", "comment", "set": [{"path", "value"}], "delete":
        /// [{"path"}]}.
        file: PathBuf,
    },
    Push(PushArgs),
    Pull(PullArgs),
    Exec(ExecArgs),
    /// Show the result of merging layers. Later layers override earlier ones.
    #[command(after_help = "Example:\n  caucus config effective app/default app/europe app/host-7")]
    Effective {
        /// The paths of the layers.
        #[arg(required = true)]
        layers: Vec<String>,
        /// Print the current state, and then the effect of each publication.
        #[arg(long)]
        watch: bool,
        /// The consistency.
        #[command(flatten)]
        read: ConfigReadArgs,
    },
    /// Manage the JSON Schemas that published values must match.
    #[command(subcommand)]
    Schema(config_schema::Command),
    /// Watch a value, or all values below a path: print the current state and then each change.
    Watch {
        /// The path. A trailing `/` selects all values below it.
        path: String,
        /// The consistency.
        #[command(flatten)]
        read: ConfigReadArgs,
    },
}

/// The author, comment and precondition of a change.
#[derive(Debug, clap::Args)]
pub struct ChangeAuthorArgs {
    /// The author of the change.
    #[arg(long, env = "USER", default_value = "")]
    author: String,
    /// A comment that explains the change.
    #[arg(long, default_value = "")]
    comment: String,
    /// The version that the value must have for the change to apply; 0 if it must not exist.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

impl ChangeAuthorArgs {
    fn add(&self, query: Query) -> Query {
        let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        query
            .with("author", given(&self.author))
            .with("comment", given(&self.comment))
            .with("if_version", self.if_version)
    }
}

pub(super) fn at(path: &str) -> Query {
    let segments: Vec<String> = path.split('/').map(encoded).collect();
    Query(format!("/v1/config/{}", segments.join("/")))
}

pub(super) fn below(path: &str) -> Query {
    at(&format!("{}/", path.trim_end_matches('/')))
}

fn effective(layers: &[String]) -> Query {
    let layers: Vec<String> = layers.iter().map(|layer| encoded(layer)).collect();
    Query(format!("/v1/config?effective={}", layers.join(",")))
}

pub(crate) async fn run(command: Command, target: &RecipeArgs) -> Result<(), Fatal> {
    match command {
        Command::Get {
            path,
            version,
            raw,
            read,
        } => match at(&path).with("version", version) {
            query if raw => read.print_raw(query, target).await,
            query => read.print(query, target).await,
        },
        Command::List {
            path,
            limit,
            after,
            revision,
            read,
        } => {
            let query = below(&path).with("limit", limit).with("after", after);
            read.print(query.with("revision", revision), target).await
        }
        Command::Search { path, text, read } => {
            let text = text.unwrap_or_default();
            read.search(below(&path), &text, target).await
        }
        Command::History { path, limit, read } => {
            let query = at(&path).flag("history", true).with("limit", limit);
            read.print(query, target).await
        }
        Command::Diff {
            path,
            from,
            to,
            read,
        } => {
            let query = at(&path).with("diff", Some(format!("{from}..{to}")));
            read.print(query, target).await
        }
        Command::Effective {
            layers,
            watch,
            read,
        } => match watch {
            true => read.watch(effective(&layers), target).await,
            false => read.print(effective(&layers), target).await,
        },
        Command::Watch { path, read } => read.watch(at(&path), target).await,
        Command::Set {
            path,
            value,
            file,
            content_type,
            by,
        } => {
            let request = put_value(by.add(at(&path)), value, file, content_type.as_deref())?;
            target.change(request).await
        }
        Command::Delete { path, by } => target.change(delete(by.add(at(&path)).0)).await,
        Command::Rollback { path, version, by } => {
            let path = by.add(at(&path).with("rollback", Some(version)));
            target.change(ApiRequest::new(Method::POST, path.0)).await
        }
        Command::Publish { file } => publish(&file, target).await,
        Command::Push(args) => config_push::push(args, target).await,
        Command::Pull(args) => config_delivery::pull(args, target).await,
        Command::Exec(args) => config_delivery::exec(args, target).await,
        Command::Schema(command) => config_schema::run(command, target).await,
    }
}

async fn publish(file: &Path, target: &RecipeArgs) -> Result<(), Fatal> {
    let body: Box<RawValue> = serde_json::from_str(&text::read(file)?)
        .map_err(|error| Fatal::setup(format!("{}: {error}", text::name(file))))?;
    crate::request::check_size("the change", body.get().len())?;
    target.change(post("/v1/config", body)).await
}

/// Builds the request that sends a value. A text file is converted to UTF-8, and other media types are read verbatim.
pub(super) fn put_value(
    path: Query,
    typed: Option<String>,
    file: Option<PathBuf>,
    declared_type: Option<&str>,
) -> Result<ApiRequest, Fatal> {
    let content_type = declared_type.unwrap_or("text/plain");
    let typed_alone = file.is_none();
    let (value, content_type) = match file {
        Some(file) if text::is_kept_as_text(content_type) => {
            (read_text(&file, content_type)?, content_type)
        }
        Some(file) => (text::read_bytes(&file)?, content_type),
        None => as_typed(&typed.unwrap_or_default())?,
    };
    if typed_alone && declared_type.is_some_and(|declared| declared != content_type) {
        crate::notice!(
            "warning: --content-type applies only to --file; the value is {content_type}"
        );
    }
    crate::request::check_size("the value", value.len())?;
    let request = ApiRequest::new(Method::PUT, path.0).body(value);
    Ok(request.header(CONTENT_TYPE, content_type)?)
}

/// Returns a text file as UTF-8.
fn read_text(file: &Path, content_type: &str) -> Result<Vec<u8>, Fatal> {
    let bytes = text::read_bytes(file)?;
    let decoded = text::decode(&bytes, None).map_err(|error| {
        let name = text::name(file);
        let format = Format::of(content_type, &name);
        let verbatim = format.map_or("application/octet-stream", Format::content_type);
        Fatal::setup(format!(
            "{name}: {error}, or declare its charset, as in --content-type '{verbatim}; charset=iso-8859-1'"
        ))
    })?;
    Ok(decoded.into_owned().into_bytes())
}

/// Returns the bytes and the media type of a command-line value.
fn as_typed(typed: &str) -> Result<(Vec<u8>, &'static str), Fatal> {
    let json = checked_value_of(typed).map_err(Fatal::setup)?;
    // A string is text, with or without quotes.
    Ok(match serde_json::from_str::<String>(json.get()) {
        Ok(text) => (text.into_bytes(), "text/plain"),
        Err(_) => (json.get().as_bytes().to_vec(), "application/json"),
    })
}
