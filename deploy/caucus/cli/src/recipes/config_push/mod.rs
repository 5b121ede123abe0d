//! `caucus config push`: publishes the changed files of a directory.

mod charsets;
mod files;
mod plan;

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, stderr};
use std::path::PathBuf;

use caucus_schema::formats::{self, Format};
use caucus_sdk::Client;
use caucus_sdk::config::ConfigEdits;
use hyper::Method;
use hyper::header::CONTENT_TYPE;
use serde::{Deserialize, Serialize};

use self::charsets::CharsetRule;
use self::files::NamePattern;
use self::plan::FileChange;
use super::config::at;
use super::request::RecipeArgs;
use crate::endpoints::ApiRequest;
use crate::fatal::Fatal;
use crate::notice;
use crate::terminal::{self, Screen, Tone};

/// Publish the changed files of a directory atomically.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Files that git ignores are neither published nor pruned. Nothing is published if a file has a syntax error or violates a
schema, or if another client changes one of the values meanwhile.

Examples:
  caucus config push config/prod shop/prod --dry-run
  caucus config push config/prod shop/prod --prune --exclude '*.md' --comment \"$(git rev-parse HEAD)\"")]
pub struct PushArgs {
    /// The directory.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The path below which the files are published.
    prefix: String,
    /// Show the changes, and publish nothing.
    #[arg(long)]
    dry_run: bool,
    /// Delete the values below the prefix that have no file.
    #[arg(long)]
    prune: bool,
    /// Use several publications if one cannot hold all changes. Programs can then see a part of the changes.
    #[arg(long)]
    in_parts: bool,
    /// Neither publish nor prune the names that match this pattern, such as '*.md' or 'secrets/'.
    #[arg(long, value_name = "PATTERN", value_parser = NamePattern::parse)]
    exclude: Vec<NamePattern>,
    /// Also publish and prune the names that git ignores.
    #[arg(long)]
    no_ignore: bool,
    /// Declare the charset of the files that match a pattern, such as '*.properties=iso-8859-1'. The last match applies.
    #[arg(long, value_name = "PATTERN=CHARSET", value_parser = CharsetRule::parse)]
    charset: Vec<CharsetRule>,
    /// Publish files with syntax errors.
    #[arg(long)]
    allow_syntax_errors: bool,
    /// Print a diff, which shows the contents of the files, to standard error [default: only to a terminal, unless CI is set].
    #[arg(long, overrides_with = "no_diff")]
    diff: bool,
    /// Omit the diff on a terminal too.
    #[arg(long)]
    no_diff: bool,
    /// The author of the change.
    #[arg(long, env = "USER", default_value = "")]
    author: String,
    /// A comment that explains the change.
    #[arg(long, default_value = "")]
    comment: String,
}

/// The output of a push.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PushResult {
    pub(crate) dry_run: bool,
    pub(crate) changes: Vec<PushedPath>,
    /// The revision of the last publication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revision: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PushedPath {
    pub(crate) path: String,
    pub(crate) action: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<u64>,
}

pub(super) async fn push(args: PushArgs, target: &RecipeArgs) -> Result<(), Fatal> {
    let client = Client::of(target.cluster.connect()?.on_warning(warn_unless_syntax));
    let changes = find_changes(&args, &client).await?;
    check_syntax(&args, &changes)?;
    // Some CI systems record the output of a pseudo-terminal.
    let is_interactive = stderr().is_terminal() && !caucus_process::stdout::is_set("CI");
    if args.diff || (is_interactive && !args.no_diff) {
        changes.iter().for_each(|change| print_diff(&change.diff()));
    }
    let empty = ConfigEdits::new().author(&args.author);
    let parts = plan::publications(&changes, &empty.comment(&args.comment));
    if parts.len() > 1 && !args.in_parts {
        return Err(Fatal::setup(format!(
            "nothing was published: {} changes need {} publications, each of at most {} paths and about {} MiB; add --in-parts",
            changes.len(),
            parts.len(),
            ConfigEdits::PATHS_MAX,
            ConfigEdits::BODY_BYTES_MAX >> 20,
        )));
    }
    if args.dry_run || parts.len() > 1 {
        check_schemas(&client, &changes).await?;
    }
    let (mut versions, mut revision) = (BTreeMap::new(), None);
    for part in parts.iter().filter(|_| !args.dry_run) {
        let published = client.config().publish(part).await;
        let published = published.map_err(|error| failure(&error, versions.len(), &changes))?;
        revision = Some(published.revision);
        let published = published.published.into_iter();
        versions.extend(published.map(|it| (it.path, it.version)));
    }
    let pushed = |change: FileChange| PushedPath {
        action: change.action().to_owned(),
        version: versions.get(&change.path).copied(),
        path: change.path,
    };
    target.output.print(&PushResult {
        dry_run: args.dry_run,
        changes: changes.into_iter().map(pushed).collect(),
        revision,
    })
}

/// Returns the changes, with the deletions last, so that no part removes a file before its replacement exists.
async fn find_changes(args: &PushArgs, client: &Client) -> Result<Vec<FileChange>, Fatal> {
    let prefix = args.prefix.trim_end_matches('/');
    if prefix.split('/').any(str::is_empty) {
        let form = "the prefix must have the form NAMESPACE or NAMESPACE/SEGMENT/…";
        return Err(Fatal::setup(form));
    }
    let obeys_git = !args.no_ignore && files::obeys_git(&args.directory)?;
    let files = files::read(&args.directory, &args.exclude, obeys_git)?;
    if files.is_empty() {
        let directory = args.directory.display();
        return Err(Fatal::setup(format!("{directory} has no files to publish")));
    }
    let mut values = client.config().list(prefix).await?;
    values.retain(|value| !files::is_excluded(relative(&value.path, prefix), &args.exclude));
    let (mut changes, mut deletions) = plan::compare(prefix, files, values, &args.charset);
    if obeys_git {
        let names = deletions
            .iter()
            .map(|deletion| relative(&deletion.path, prefix));
        let ignored = caucus_process::git::ignored(&args.directory, names);
        let ignored = ignored.map_err(files::git_failure)?;
        deletions.retain(|deletion| !ignored.contains(relative(&deletion.path, prefix)));
    }
    match &deletions[..] {
        _ if args.prune => changes.extend(deletions),
        [] => {}
        [only] => notice!("{} has no file; --prune deletes it", only.path),
        [first, rest @ ..] => {
            let (first, count) = (&first.path, rest.len());
            notice!("{first} and {count} more have no file; --prune deletes them");
        }
    }
    Ok(changes)
}

/// Returns the name of a value's file.
fn relative<'a>(path: &'a str, prefix: &str) -> &'a str {
    path.get(prefix.len() + 1..).unwrap_or_default()
}

/// Omits the cluster's warnings about syntax, because [`check_syntax`] has already checked every file.
fn warn_unless_syntax(warning: &str) {
    let counts = ["further malformed files: ", "files whose syntax "];
    let names_file = warning.starts_with('`') && warning.contains("` has invalid ");
    if !names_file && !counts.iter().any(|count| warning.starts_with(count)) {
        notice!("warning: {warning}");
    }
}

fn check_syntax(args: &PushArgs, changes: &[FileChange]) -> Result<(), Fatal> {
    let mut is_refused = false;
    let mut has_undecodable = false;
    for change in changes {
        let Some((content_type, bytes)) = &change.new else {
            continue;
        };
        if let Some(format) = Format::of(content_type, &change.path)
            && let Err(error) = formats::check(format, content_type, bytes)
        {
            has_undecodable |= plan::readable(content_type, bytes).is_none();
            let name = &change.path[args.prefix.trim_end_matches('/').len() + 1..];
            let file = args.directory.join(name);
            is_refused = !args.allow_syntax_errors;
            let severity = if is_refused { "error" } else { "warning" };
            notice!("{severity}: {}: {error}", file.display());
        }
    }
    if has_undecodable {
        notice!("--charset PATTERN=CHARSET declares the charset of files that are not UTF-8");
    }
    match is_refused {
        true => Err(Fatal::setup(
            "nothing was published: correct the syntax errors, or add --allow-syntax-errors",
        )),
        false => Ok(()),
    }
}

/// Validates each file against its schemas. A single publication needs no such step, because it fails as a whole.
async fn check_schemas(client: &Client, changes: &[FileChange]) -> Result<(), Fatal> {
    for change in changes {
        let Some((content_type, bytes)) = &change.new else {
            continue;
        };
        let path = at(&change.path).flag("validate", true);
        let request = ApiRequest::new(Method::PUT, path.0).body(bytes.clone());
        let request = request.header(CONTENT_TYPE, content_type)?;
        if let Err(error) = client.endpoints().send_for_text(&request).await {
            let path = &change.path;
            return Err(Fatal::failed(format!(
                "nothing was published: {path}: {error}"
            )));
        }
    }
    Ok(())
}

fn print_diff(diff: &str) {
    if !terminal::stderr_is_active() {
        return crate::stderr::write(&terminal::escape_bytes(diff.as_bytes()));
    }
    let mut screen = Screen::new();
    for (at, line) in diff.lines().enumerate() {
        let tone = match at {
            0 | 1 => Tone::Title,
            _ => Tone::of_diff_line(line),
        };
        screen.line(tone, line);
    }
    crate::stderr::write_line(screen.text());
}

fn failure(error: &caucus_sdk::Error, published: usize, changes: &[FileChange]) -> Fatal {
    let cause = match error.code() {
        Some("other_version" | "key_not_found") => {
            format!("another client has changed a value since the comparison: {error}")
        }
        _ => error.to_string(),
    };
    Fatal::failed(match published {
        0 => cause,
        _ => format!(
            "the push stopped after {published} of {} changes, and can be run again: {cause}",
            changes.len()
        ),
    })
}
