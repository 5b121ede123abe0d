//! Gives a relative `--to-time` the meaning that it had in the preview.
//!
//! A preview writes nothing to the cluster, so its revision only bounds its time. The command therefore keeps the
//! times of its last previews in a local file, and falls back to those bounds.

use std::io;
use std::path::PathBuf;

use caucus_http_types::kv::TimeMarks;
use caucus_http_types::undo::Undo;

use super::{UndoArgs, pages};
use crate::clock::unix_ms;
use crate::endpoints::Endpoints;
use crate::fatal::Fatal;
use crate::request::get;
use crate::times::TimeArgument;

const PREVIEWS_MAX: usize = 100;

pub(super) fn ago_s(args: &UndoArgs) -> Option<u64> {
    args.to_time.as_ref()?.ago_s
}

/// Returns `--to-time` in RFC 3339.
pub(super) async fn target_time(
    args: &UndoArgs,
    endpoints: &Endpoints,
) -> Result<Option<String>, Fatal> {
    let (Some(ago_s), Some(revision)) = (ago_s(args), args.preview_revision) else {
        return Ok(args.to_time.as_ref().map(TimeArgument::to_string));
    };
    let name = preview_name(args, endpoints, ago_s, revision);
    let (earliest, latest, cause) = match load().into_iter().find(|(it, ..)| *it == name) {
        Some((_, earliest, latest)) if earliest == latest => return Ok(Some(latest)),
        Some((_, earliest, latest)) => (earliest, latest, "several previews have this revision"),
        None => {
            let (earliest_s, latest_s) = preview_span(endpoints, revision).await?;
            let time = |second: u64| {
                let parsed = TimeArgument::parse(&format!("@{}", second.saturating_sub(ago_s)));
                parsed.map(|time| time.to_string()).map_err(Fatal::setup)
            };
            let cause = "this machine has no record of the preview";
            (time(earliest_s)?, time(latest_s)?, cause)
        }
    };
    let first = resolve(args, endpoints, &earliest).await?;
    let last = resolve(args, endpoints, &latest).await?;
    match first == last {
        true => Ok(Some(latest)),
        false => Err(Fatal::setup(format!(
            "{cause}, so the relative time can mean any revision from {first} to {last}; pass the preview's \
             `to_revision` as --to-revision"
        ))),
    }
}

/// Records the time that a new preview has used.
pub(super) fn remember(args: &UndoArgs, endpoints: &Endpoints, revision: u64, time: &str) {
    if let (Some(ago_s), None) = (ago_s(args), args.preview_revision) {
        let mut previews = load();
        let name = preview_name(args, endpoints, ago_s, revision);
        let (mut earliest, mut latest) = (time.to_owned(), time.to_owned());
        if let Some(index) = previews.iter().position(|(it, ..)| *it == name) {
            let (_, first, last) = previews.remove(index);
            // These times are in UTC, so they sort as text.
            (earliest, latest) = (earliest.min(first), latest.max(last));
        }
        previews.push((name, earliest, latest));
        // Without the record, the next command uses the bounds or refuses.
        _ = store(&previews[previews.len().saturating_sub(PREVIEWS_MAX)..]);
    }
}

/// Returns the first and the last second in which a revision can have been the newest one.
async fn preview_span(endpoints: &Endpoints, revision: u64) -> Result<(u64, u64), Fatal> {
    let now_s = unix_ms() / 1000;
    let first_after = |after: u64| async move {
        let request = get(format!("/v1/times?after={after}&limit=1"));
        let page = endpoints.send_for::<TimeMarks>(&request).await;
        page.map(|page| page.marks.into_iter().next())
    };
    let since_s = first_after(revision - 1).await?.map(|mark| mark.since_s);
    let until_s = first_after(revision).await?.map(|mark| mark.until_s);
    Ok((since_s.unwrap_or(now_s), until_s.unwrap_or(now_s)))
}

/// Returns the revision of a time.
async fn resolve(args: &UndoArgs, endpoints: &Endpoints, time: &str) -> Result<u64, Fatal> {
    let mut request = Undo {
        prefix: args.prefix.clone().unwrap_or_default(),
        to_time: Some(time.to_owned()),
        limit: Some(1),
        dry_run: true,
        ..Undo::default()
    };
    let page = pages::send(&mut request, endpoints).await?;
    Ok(page.to_revision)
}

fn preview_name(args: &UndoArgs, endpoints: &Endpoints, ago_s: u64, revision: u64) -> String {
    let bases = (0..endpoints.len()).map(|index| endpoints.base(index));
    let cluster = bases.min().unwrap_or_default();
    let prefix = args.prefix.as_deref().unwrap_or_default();
    format!("{cluster} {revision} {ago_s} {prefix}")
}

fn location() -> Option<PathBuf> {
    let path = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|it| it.is_absolute())
    };
    let base = path("XDG_STATE_HOME").or_else(|| Some(path("HOME")?.join(".local/state")))?;
    Some(base.join("caucus/undo-previews.json"))
}

/// Returns the names of the previews, oldest first, each with its earliest and latest time. An unreadable file has none.
fn load() -> Vec<(String, String, String)> {
    let text = location().and_then(|file| std::fs::read(file).ok());
    serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default()
}

fn store(previews: &[(String, String, String)]) -> io::Result<()> {
    let file = location().ok_or(io::ErrorKind::NotFound)?;
    caucus_process::private::directories()
        .recursive(true)
        .create(file.with_file_name(""))?;
    let beside = file.with_extension(std::process::id().to_string());
    caucus_process::private::write(&beside, &serde_json::to_vec(previews)?)?;
    std::fs::rename(beside, file)
}
