//! `caucus split`, `merge` and `pin`: the key ranges of a directory, and their groups.

use std::time::Duration;

use caucus_http_types::ring::{
    ReportedStart, SplitAction, SplitChange, SplitChanged, SplitDirectory, SplitRange, Splits,
};
use clap::ValueEnum;

use super::table::field;
use super::{parsed, poll, print, show, unexpected_response};
use crate::client_args::ClientArgs;
use crate::endpoints::ApiRequest;
use crate::fatal::Fatal;
use crate::request::{body, post};
use crate::terminal::progress;

const PATH: &str = "/v1/splits";
/// The time for which a node may scan a directory for split points. It is the longest timeout that a node accepts.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `caucus split`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The keys stay available while they move. The cluster keeps the ranges of a manual split until --release or a merge.

Examples:
  caucus split                                   list the split and pinned directories
  caucus split /registry/pods/ --wait            spread the keys evenly over all groups
  caucus split /jobs/ --at /jobs/m --to 3        move the keys from /jobs/m onward to group 3
  caucus split /jobs/ --release                  let the cluster change the ranges again
  caucus split --auto on                         enable automatic splits after an upgrade")]
pub struct SplitArgs {
    /// The directory: a routing key that ends with `/`, as `caucus ring show --key` prints it. Without --at, the
    /// directory is spread over all groups by key count, and its earlier split points are discarded.
    prefix: Option<String>,
    /// Start an additional range at this key. The option can be repeated.
    #[arg(long, value_name = "KEY", requires = "prefix")]
    at: Vec<String>,
    /// The group for the ranges of --at. By default, the cluster chooses a group for each range.
    #[arg(long, value_name = "GROUP", requires = "at")]
    to: Option<u32>,
    /// Keep the current ranges, but allow automatic splits and merges of the directory again.
    #[arg(long, requires = "prefix", conflicts_with_all = ["at", "to", "wait"])]
    release: bool,
    /// Enable or disable automatic splits and merges in the whole cluster.
    #[arg(long, value_enum, conflicts_with_all = ["prefix", "at", "to", "release", "wait"])]
    auto: Option<AutoSplits>,
    /// Wait until the keys have moved. No keys move while rebalancing is paused.
    #[arg(long, requires = "prefix")]
    wait: bool,
    #[command(flatten)]
    target: ClientArgs,
}

/// The values of `--auto`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum AutoSplits {
    /// Split hot or large directories, and merge cold ones.
    On,
    /// Keep the current ranges.
    Off,
}

/// Options of `caucus merge`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The cluster may split the directory again if it is hot or large. Use `caucus pin` to prevent that.

Example:
  caucus merge /registry/pods/ --wait")]
pub struct MergeArgs {
    /// The directory, as `caucus split` lists it.
    prefix: String,
    /// Wait until the keys have moved. No keys move while rebalancing is paused.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    target: ClientArgs,
}

/// Options of `caucus pin`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A split directory is merged first. Rebalancing can still move a pinned directory as a whole.

Examples:
  caucus pin /accounts/ --wait
  caucus pin /accounts/ --undo")]
pub struct PinArgs {
    /// The directory: a routing key that ends with `/`, as `caucus ring show --key` prints it.
    prefix: String,
    /// Allow splits of the directory again.
    #[arg(long)]
    undo: bool,
    /// Wait until the keys have moved. No keys move while rebalancing is paused.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    target: ClientArgs,
}

pub(crate) async fn split(args: SplitArgs) -> Result<(), Fatal> {
    let prefix = args.prefix.as_deref();
    let plain = |action| body(&change(action, prefix));
    let request = match (prefix, args.auto) {
        (None, None) => return print(args.target, PATH.to_owned()).await,
        (_, Some(AutoSplits::On)) => post(PATH, plain(SplitAction::EnableAuto)),
        (_, Some(AutoSplits::Off)) => post(PATH, plain(SplitAction::DisableAuto)),
        (Some(_), None) if args.release => post(PATH, plain(SplitAction::Release)),
        (Some(_), None) if args.at.is_empty() => {
            let path = format!("{PATH}?timeout={}", SCAN_TIMEOUT.as_secs());
            post(path, plain(SplitAction::Split)).wait(SCAN_TIMEOUT)
        }
        (Some(_), None) => {
            let mut split = change(SplitAction::Split, prefix);
            (split.at, split.to) = (Some(args.at), args.to);
            post(PATH, body(&split))
        }
    };
    send(&args.target, request, prefix.filter(|_| args.wait), None).await
}

pub(crate) async fn merge(args: MergeArgs) -> Result<(), Fatal> {
    let request = post(PATH, body(&change(SplitAction::Merge, Some(&args.prefix))));
    let awaited = args.wait.then_some(args.prefix.as_str());
    send(&args.target, request, awaited, Some(Vec::new())).await
}

pub(crate) async fn pin(args: PinArgs) -> Result<(), Fatal> {
    let action = match args.undo {
        true => SplitAction::Release,
        false => SplitAction::Pin,
    };
    let request = post(PATH, body(&change(action, Some(&args.prefix))));
    let awaited = args.wait.then_some(args.prefix.as_str());
    send(&args.target, request, awaited, (!args.undo).then(Vec::new)).await
}

fn change(action: SplitAction, prefix: Option<&str>) -> SplitChange {
    SplitChange {
        action,
        prefix: prefix.map(str::to_owned),
        prefix64: None,
        at: None,
        at64: None,
        to: None,
    }
}

/// Sends a change and prints the response. Then waits until the directory `awaited` has no keys left to move. `wanted`
/// has the [`boundaries`] that the change must produce, unless the cluster chooses them.
async fn send(
    target: &ClientArgs,
    request: ApiRequest,
    awaited: Option<&str>,
    wanted: Option<Vec<ReportedStart>>,
) -> Result<(), Fatal> {
    let request = request.repeatable();
    let mut response = progress::during("planning the ranges", target.fetch(&request)).await?;
    let SplitChanged {
        epoch,
        target: planned,
        ..
    } = parsed(&response)?;
    // Scripts rely on the fields of the output.
    if let Some(fields) = response.as_object_mut() {
        fields.remove(field!(SplitChanged.target));
    }
    show(response, target.output)?;
    let Some(prefix) = awaited else {
        return Ok(());
    };
    // A user without read permission on the directory cannot compare its ranges.
    let first = ReportedStart::of(prefix.as_bytes());
    let planned = planned.filter(|ranges| ranges.first().is_some_and(|it| it.start == first));
    let mut wanted = wanted.or_else(|| planned.as_deref().map(boundaries));
    let mut reached = Vec::new();
    let left = |splits: &Splits| {
        let found = splits.directories.iter().find(|it| has_prefix(it, prefix));
        if wanted.is_none() && splits.epoch >= epoch {
            let changing = found.filter(|it| it.changing);
            wanted = changing.map(|it| boundaries(&it.target));
        }
        reached = found.map(|it| boundaries(&it.ranges)).unwrap_or_default();
        ranges_left(splits, prefix, epoch).ok_or_else(|| unexpected_response(PATH))
    };
    poll("ranges", target, PATH, left).await?;
    match wanted.is_none_or(|wanted| wanted == reached) {
        true => Ok(()),
        false => Err(Fatal::failed(
            "the change was aborted or superseded: `caucus split` shows the current ranges",
        )),
    }
}

fn has_prefix(directory: &SplitDirectory, prefix: &str) -> bool {
    directory.prefix.prefix.as_deref() == Some(prefix)
}

/// Returns the keys at which the owner changes.
fn boundaries(ranges: &[SplitRange]) -> Vec<ReportedStart> {
    let changes = ranges
        .windows(2)
        .filter(|pair| pair[0].group != pair[1].group);
    changes.map(|pair| pair[1].start.clone()).collect()
}

/// Estimates the number of ranges that must still move. Returns 0 only if the change at `epoch` is complete, and `None`
/// for a response without an epoch.
fn ranges_left(splits: &Splits, prefix: &str, epoch: u64) -> Option<u64> {
    match splits.epoch {
        0 => return None,
        // The responding node may not have learned of the change yet.
        known if known < epoch => return Some(1),
        _ => {}
    }
    let mut directories = splits.directories.iter();
    let is_named = directories.clone().any(|it| has_prefix(it, prefix));
    // For a user without read permission on the directory, any hidden directory can be the awaited one.
    let is_awaited =
        |it: &SplitDirectory| has_prefix(it, prefix) || !is_named && it.prefix.prefix_hidden;
    let found = directories.find(|it| is_awaited(it) && it.changing);
    Some(found.map_or(0, |SplitDirectory { ranges, target, .. }| {
        let added = target.iter().filter(|range| !ranges.contains(range));
        let removed = ranges.iter().filter(|range| !target.contains(range));
        added.count().max(removed.count()).max(1) as u64
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_change_of_owner_is_a_boundary() {
        let range = |start: &str, group: u32| json!({ "start": start, "group": group });
        let ranges = json!([range("/a/", 1), range("/a/h", 1), range("/a/q", 3)]);
        let ranges: Vec<SplitRange> = from_value(ranges).unwrap();
        assert_eq!(boundaries(&ranges), [ReportedStart::of(b"/a/q")]);
    }

    #[test]
    fn the_wait_ends_when_a_current_map_shows_no_change() {
        let range = |start: &str, group: u32| json!({ "start": start, "group": group });
        let ranges = [range("/a/", 1), range("/a/h", 2), range("/a/q", 3)];
        let splits = json!({"epoch": 9, "directories": [
            {"prefix": "/a/", "changing": true, "ranges": ranges, "target": [range("/a/", 1)]},
            {"prefix": "/b/", "changing": false, "ranges": [range("/b/", 1)]},
            {"prefix": "/c/", "changing": true, "ranges": [range("/c/", 1)], "target": [range("/c/", 1)]},
        ]});
        let splits: Splits = from_value(splits).unwrap();
        for (prefix, epoch, left) in [
            ("/a/", 9, 2),
            ("/b/", 9, 0),
            ("/b/", 10, 1),
            // The source group is still deleting its copy.
            ("/c/", 9, 1),
            ("/merged/", 9, 0),
        ] {
            assert_eq!(ranges_left(&splits, prefix, epoch), Some(left), "{prefix}");
        }
        let hidden =
            json!({"epoch": 1, "directories": [{"prefix_hidden": true, "changing": true}]});
        assert_eq!(ranges_left(&from_value(hidden).unwrap(), "/a/", 1), Some(1));
        assert_eq!(ranges_left(&Splits::default(), "/a/", 0), None);
    }
}
