//! `caucus split`, `merge` and `pin`: the key ranges of a directory, and their groups.

use std::time::Duration;

use clap::ValueEnum;
use serde_json::{Value, json};

use super::{poll, print, show};
use crate::client_args::ClientArgs;
use crate::endpoints::Ask;
use crate::fatal::Fatal;
use crate::request::post;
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
    let request = match (&args.prefix, args.auto) {
        (None, None) => return print(args.target, PATH.to_owned()).await,
        (_, Some(AutoSplits::On)) => post(PATH, json!({ "action": "enable_auto" })),
        (_, Some(AutoSplits::Off)) => post(PATH, json!({ "action": "disable_auto" })),
        (Some(prefix), None) if args.release => post(PATH, action("release", prefix)),
        (Some(prefix), None) if args.at.is_empty() => {
            let path = format!("{PATH}?timeout={}", SCAN_TIMEOUT.as_secs());
            post(path, action("split", prefix)).wait(SCAN_TIMEOUT)
        }
        (Some(prefix), None) => {
            let body = json!({ "action": "split", "prefix": prefix, "at": args.at, "to": args.to });
            post(PATH, body)
        }
    };
    let awaited = args.prefix.as_deref().filter(|_| args.wait);
    send(&args.target, request, awaited, None).await
}

pub(crate) async fn merge(args: MergeArgs) -> Result<(), Fatal> {
    let request = post(PATH, action("merge", &args.prefix));
    let awaited = args.wait.then_some(args.prefix.as_str());
    send(&args.target, request, awaited, Some(Vec::new())).await
}

pub(crate) async fn pin(args: PinArgs) -> Result<(), Fatal> {
    let verb = if args.undo { "release" } else { "pin" };
    let request = post(PATH, action(verb, &args.prefix));
    let awaited = args.wait.then_some(args.prefix.as_str());
    send(&args.target, request, awaited, (!args.undo).then(Vec::new)).await
}

fn action(verb: &str, prefix: &str) -> Value {
    json!({ "action": verb, "prefix": prefix })
}

/// Sends a change and prints the response. Then waits until the directory `awaited` has no keys left to move. `wanted`
/// has the [`boundaries`] that the change must produce, unless the cluster chooses them.
async fn send(
    target: &ClientArgs,
    request: Ask,
    awaited: Option<&str>,
    wanted: Option<Vec<Value>>,
) -> Result<(), Fatal> {
    let request = request.repeatable();
    let mut response = progress::during("planning the ranges", target.fetch(&request)).await?;
    let epoch = response["epoch"].as_u64();
    // Scripts rely on the fields of the output.
    let planned = response.as_object_mut().and_then(|it| it.remove("target"));
    show(response, target.output)?;
    let Some(prefix) = awaited else {
        return Ok(());
    };
    // A user without read permission on the directory cannot compare its ranges.
    let planned = planned.filter(|ranges| ranges[0]["start"] == prefix);
    let mut wanted = wanted.or_else(|| planned.as_ref().map(boundaries));
    let mut reached = Vec::new();
    let left = |splits: &Value| {
        let directories = crate::terminal::items(&splits["directories"]);
        let found = directories.iter().find(|it| it["prefix"] == prefix);
        if wanted.is_none() && splits["epoch"].as_u64() >= epoch {
            let changing = found.filter(|it| it["changing"] == true);
            wanted = changing.map(|it| boundaries(&it["target"]));
        }
        reached = found
            .map(|it| boundaries(&it["ranges"]))
            .unwrap_or_default();
        ranges_left(splits, prefix, epoch).ok_or_else(|| super::unexpected_response(PATH))
    };
    poll("ranges", target, PATH, left).await?;
    match wanted.is_none_or(|wanted| wanted == reached) {
        true => Ok(()),
        false => Err(Fatal::failed(
            "the change was aborted or superseded: `caucus split` shows the current ranges",
        )),
    }
}

/// Returns the keys at which the owner changes.
fn boundaries(ranges: &Value) -> Vec<Value> {
    let pairs = crate::terminal::items(ranges).windows(2);
    let changes = pairs.filter(|pair| pair[0]["group"] != pair[1]["group"]);
    changes.map(|pair| pair[1]["start"].clone()).collect()
}

/// Estimates the number of ranges that must still move. Returns 0 only if the change at `epoch` is complete.
fn ranges_left(splits: &Value, prefix: &str, epoch: Option<u64>) -> Option<u64> {
    // The responding node may not have learned of the change yet.
    if Some(splits["epoch"].as_u64()?) < epoch {
        return Some(1);
    }
    let directories = splits["directories"].as_array()?;
    let is_named = directories.iter().any(|it| it["prefix"] == prefix);
    // For a user without read permission on the directory, any hidden directory can be the awaited one.
    let is_awaited =
        |it: &Value| it["prefix"] == prefix || !is_named && it["prefix_hidden"] == true;
    let found = directories
        .iter()
        .find(|it| is_awaited(it) && it["changing"] == true);
    Some(found.map_or(0, |directory| {
        let ranges = |name: &str| directory[name].as_array().cloned().unwrap_or_default();
        let (current, target) = (ranges("ranges"), ranges("target"));
        let added = target.iter().filter(|range| !current.contains(range));
        let removed = current.iter().filter(|range| !target.contains(range));
        added.count().max(removed.count()).max(1) as u64
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_owner_is_a_boundary() {
        let range = |start: &str, group: u32| json!({ "start": start, "group": group });
        let ranges = json!([range("/a/", 1), range("/a/h", 1), range("/a/q", 3)]);
        assert_eq!(boundaries(&ranges), [json!("/a/q")]);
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
        for (prefix, epoch, left) in [
            ("/a/", 9, 2),
            ("/b/", 9, 0),
            ("/b/", 10, 1),
            // The source group is still deleting its copy.
            ("/c/", 9, 1),
            ("/merged/", 9, 0),
        ] {
            assert_eq!(
                ranges_left(&splits, prefix, Some(epoch)),
                Some(left),
                "{prefix}"
            );
        }
        let hidden =
            json!({"epoch": 1, "directories": [{"prefix_hidden": true, "changing": true}]});
        assert_eq!(ranges_left(&hidden, "/a/", Some(1)), Some(1));
        assert_eq!(ranges_left(&json!({}), "/a/", None), None);
    }
}
