//! Split and pinned directories.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::set_split::Action;
use caucus_api::placement::{SetSplit, TargetRange};
use caucus_ring::{ClusterMap, Epoch, GroupId, SplitDirectory, SplitMode, SplitRange, Vnode};
use http::StatusCode;
use serde_json::{Value, json};

use super::change::{REFUSALS, done};
use super::{KeyNames, seen, split_points};
use crate::call::{HttpCall, TIMEOUT};
use crate::openapi::{self, fields, word};
use crate::problem::{Problem, invalid};
use crate::reply::{self, Answer};
use crate::{body, key};

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct SplitChange {
    action: SplitAction,
    /// The directory: a routing key that ends with `/`. `enable_auto` and `disable_auto` take none.
    prefix: Option<String>,
    /// The directory in base64, instead of `prefix`.
    prefix64: Option<String>,
    /// For `split`: the first keys of additional ranges. Without any, the directory is spread evenly over all groups.
    at: Option<Vec<String>>,
    /// Like `at`, in base64.
    at64: Option<Vec<String>>,
    /// The group for the ranges of `at`. By default, the placement leader chooses a group for each range.
    #[schemars(range(min = 1))]
    to: Option<u32>,
}

#[derive(Clone, Copy, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum SplitAction {
    Split,
    Merge,
    Pin,
    Release,
    EnableAuto,
    DisableAuto,
}

impl SplitChange {
    /// Validates the combination of fields. A split without points becomes a `Replace` whose points are still missing.
    fn request(self) -> Result<SetSplit, Problem> {
        let mut points: Vec<Bytes> = self.at.into_iter().flatten().map(Bytes::from).collect();
        for encoded in self.at64.iter().flatten() {
            points.push(key::base64(encoded.as_bytes())?);
        }
        let action = match self.action {
            SplitAction::Split if points.is_empty() => Action::Replace,
            SplitAction::Split => Action::Add,
            SplitAction::Merge => Action::Merge,
            SplitAction::Pin => Action::Pin,
            SplitAction::Release => Action::Release,
            SplitAction::EnableAuto => Action::EnableAuto,
            SplitAction::DisableAuto => Action::DisableAuto,
        };
        if action != Action::Add && (self.to.is_some() || !points.is_empty()) {
            return Err(invalid("only `split` takes `at`, and `to` requires `at`"));
        }
        if self.to == Some(0) {
            return Err(invalid("data group ids start at 1"));
        }
        let is_global = matches!(action, Action::EnableAuto | Action::DisableAuto);
        let prefix = match (is_global, self.prefix, self.prefix64) {
            (true, None, None) => Bytes::new(),
            (true, _, _) => return Err(invalid("`enable_auto` and `disable_auto` take no prefix")),
            (false, Some(prefix), None) => Bytes::from(prefix),
            (false, None, Some(encoded)) => key::base64(encoded.as_bytes())?,
            (false, _, _) => return Err(invalid("specify exactly one of `prefix` and `prefix64`")),
        };
        Ok(SetSplit {
            action: action.into(),
            prefix,
            points,
            to: self.to.unwrap_or(0),
        })
    }
}

pub(super) fn operations() -> [openapi::Operation; 2] {
    const SPLITS: &str = "/v1/splits";
    let listed = fields().booleans("auto").numbers("epoch");
    let listed = listed.list("directories", directory_schema());
    let changed = fields().numbers("level epoch");
    let changed = changed
        .list("target?", range_schema())
        .named("SplitChanged");
    let list = "Lists the split and pinned directories";
    let change = "Splits, merges or pins a directory";
    let more = "Status 202 means that keys are moving to the ranges of `target`. The change has ended when \
                `GET /v1/splits` has at least the returned `epoch` and no longer shows the directory as `changing`. \
                A split without `at` scans the directory's keys, and may need a longer `timeout`.";
    [
        openapi::get("list_splits", SPLITS, list)
            .shows(splits)
            .gives(200, listed.named("Splits")),
        openapi::post("change_split", SPLITS, change)
            .handler(self::change)
            .more(more)
            .query(TIMEOUT)
            .takes::<SplitChange>()
            .example(json!({ "action": "merge", "prefix": "/jobs/" }))
            .gives(200, changed.clone())
            .gives(202, changed)
            .fails(REFUSALS),
    ]
}

/// Returns the schema of an item of [`directories`].
pub(super) fn directory_schema() -> Value {
    fields()
        .key_names("prefix")
        .numbers("vnode")
        .has("mode", word(MODES))
        .booleans("changing")
        .list("ranges target?", range_schema())
        .named("SplitDirectory")
}

fn range_schema() -> Value {
    let range = fields().key_names("start").numbers("group");
    range.named("SplitRange")
}

/// Returns the schema of an item of [`range_moves`].
pub(super) fn range_move_schema() -> Value {
    let keys = fields().key_names("prefix start end");
    keys.numbers("from to").named("RangeMove")
}

async fn splits(call: HttpCall<'_>) -> Result<Value, Problem> {
    let map = call.views.system.map().ok_or_else(seen::no_map)?;
    Ok(json!({
        "auto": map.splits().is_auto,
        "epoch": map.epoch().0,
        "directories": directories(&map, &KeyNames::of(call.frontend)),
    }))
}

async fn change(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let body = call.payload.read().await?;
    let mut request = body::parse::<SplitChange>(&body)?.request()?;
    let prefix = request.prefix.clone();
    let is_split = matches!(request.action(), Action::Add | Action::Replace);
    if request.action() == Action::Replace {
        request.points = split_points::choose(frontend, &prefix, deadline).await?;
    }
    let operation = Operation::SetSplit(request);
    let operated = done(frontend.operate(operation, deadline).await)?;
    // After this wait, a read through this node shows the change.
    let before = Epoch(operated.epoch.saturating_sub(1));
    let map = frontend.map_after(before, deadline).await;
    let mut response = json!({ "level": operated.level, "epoch": operated.epoch });
    let changing = map.as_ref().and_then(|map| map.splits().directory(&prefix));
    let changing = changing.and_then(|directory| directory.target.clone());
    let status = match map.is_none() || changing.is_some() {
        true => StatusCode::ACCEPTED,
        false => StatusCode::OK,
    };
    // The map may already show an abort or a later change, so the leader's target takes precedence.
    let accepted = Vec::from_iter(operated.split_target.iter().map(split_range));
    let accepted = Some(accepted).filter(|ranges| is_split && !ranges.is_empty());
    if let (Some(ranges), Some(map)) = (accepted.or(changing), map.or_else(|| frontend.map())) {
        let vnode = map.splits().directory(&prefix).map(|it| it.vnode);
        let planned = SplitDirectory {
            vnode: vnode.unwrap_or_else(|| map.vnode(&prefix)),
            prefix: prefix.to_vec(),
            mode: SplitMode::Manual,
            ranges,
            target: None,
        };
        let layout = planned.layout(map.owner(planned.vnode));
        response["target"] = describe_ranges(&layout, &KeyNames::of(frontend));
    }
    Ok(reply::value(status, &response))
}

fn split_range(range: &TargetRange) -> SplitRange {
    SplitRange {
        start: range.start.to_vec(),
        group: GroupId(range.group),
    }
}

/// The results of [`mode_name`].
pub(super) const MODES: &str = "auto manual pinned";

fn mode_name(mode: SplitMode) -> &'static str {
    match mode {
        SplitMode::Auto => "auto",
        SplitMode::Manual => "manual",
        SplitMode::Pinned => "pinned",
    }
}

/// Describes the split and pinned directories, ordered by prefix.
pub(super) fn directories(map: &ClusterMap, names: &KeyNames) -> Vec<Value> {
    let mut all: Vec<&SplitDirectory> = map.splits().directories.iter().collect();
    all.sort_by_key(|directory| &directory.prefix);
    let describe =
        |known: &SplitDirectory| describe_directory(known, map.owner(known.vnode), names);
    all.into_iter().map(describe).collect()
}

fn describe_directory(directory: &SplitDirectory, owner: GroupId, names: &KeyNames) -> Value {
    let mut described = json!({
        "vnode": directory.vnode.0,
        "mode": mode_name(directory.mode),
        "changing": directory.target.is_some(),
        "ranges": describe_ranges(&directory.layout(owner), names),
    });
    names.write(&mut described, "prefix", &directory.prefix);
    if let Some(target) = &directory.target {
        let planned = SplitDirectory {
            ranges: target.clone(),
            ..directory.clone()
        };
        described["target"] = describe_ranges(&planned.layout(owner), names);
    }
    described
}

fn describe_ranges(ranges: &[SplitRange], names: &KeyNames) -> Value {
    let described = ranges.iter().map(|range| {
        let mut described = json!({ "group": range.group.0 });
        names.write(&mut described, "start", &range.start);
        described
    });
    described.collect()
}

/// Describes the key ranges that have not reached their target group, including those that are being copied.
pub(super) fn range_moves(map: &ClusterMap, names: &KeyNames) -> Vec<Value> {
    let mut moves = Vec::new();
    for directory in &map.splits().directories {
        for ((from, to), keys) in directory.remaining_moves(map.owner(directory.vnode)) {
            for (start, end) in keys.ranges(directory.vnode) {
                let mut described = json!({ "from": from.0, "to": to.0 });
                names.write(&mut described, "prefix", &directory.prefix);
                names.write(&mut described, "start", start);
                write_end(&mut described, "end", end, directory, names);
                moves.push(described);
            }
        }
    }
    moves
}

/// Returns the split or pinned directory that contains a key of `vnode`.
pub(super) fn directory_of<'a>(
    map: &'a ClusterMap,
    vnode: Vnode,
    key: &[u8],
) -> Option<&'a SplitDirectory> {
    let mut directories = map.splits().in_vnode(vnode).iter();
    directories.find(|directory| key.starts_with(&directory.prefix))
}

/// Adds a key's range to the description of its location, if its directory is split or pinned.
pub(super) fn add_range(
    described: &mut Value,
    map: &ClusterMap,
    vnode: Vnode,
    key: &[u8],
    names: &KeyNames,
) {
    let Some(directory) = directory_of(map, vnode, key) else {
        return;
    };
    let ranges = directory.layout(map.owner(vnode));
    // The first range starts at the prefix, so `next` is at least 1.
    let next = ranges.partition_point(|range| &range.start[..] <= key);
    let end = ranges.get(next).map(|range| range.start.clone());
    let end = end.unwrap_or_else(|| directory.end());
    described["split_mode"] = mode_name(directory.mode).into();
    names.write(described, "range_start", &ranges[next - 1].start);
    write_end(described, "range_end", &end, directory, names);
}

/// Writes the end of a range. The end of the last range lies outside the directory, and follows from its prefix.
fn write_end(
    row: &mut Value,
    field: &str,
    end: &[u8],
    directory: &SplitDirectory,
    names: &KeyNames,
) {
    match end == directory.end() {
        true => names.write_derived(row, field, end, &directory.prefix),
        false => names.write(row, field, end),
    }
}

/// Returns the groups that own keys of a vnode.
pub(super) fn groups_of(map: &ClusterMap, vnode: Vnode) -> BTreeSet<u32> {
    let directories = map.splits().in_vnode(vnode).iter();
    let ranges = directories.flat_map(|directory| &directory.ranges);
    let groups = ranges.map(|range| range.group).chain([map.owner(vnode)]);
    groups.map(|group| group.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::Code;

    fn request(json: &str) -> Result<SetSplit, Code> {
        let change = body::parse::<SplitChange>(json.as_bytes());
        let request = change.and_then(SplitChange::request);
        request.map_err(|problem| problem.code)
    }

    #[test]
    fn a_split_adds_its_points_or_replaces_all_points() {
        let even = request(r#"{"action": "split", "prefix": "/a/"}"#).unwrap();
        assert_eq!(even.action(), Action::Replace);
        let json = r#"{"action": "split", "prefix64": "L2Ev", "at": ["/a/m"], "at64": ["L2Ev/w=="], "to": 2}"#;
        let added = request(json).unwrap();
        assert_eq!((added.action(), added.to), (Action::Add, 2));
        assert_eq!(added.prefix, &b"/a/"[..]);
        assert_eq!(added.points, [&b"/a/m"[..], &b"/a/\xff"[..]]);
    }

    #[test]
    fn fields_that_do_not_apply_are_rejected() {
        for json in [
            r#"{"action": "merge"}"#,
            r#"{"action": "merge", "prefix": "/a/", "prefix64": "L2Ev"}"#,
            r#"{"action": "pin", "prefix": "/a/", "at": ["/a/m"]}"#,
            r#"{"action": "split", "prefix": "/a/", "to": 2}"#,
            r#"{"action": "split", "prefix": "/a/", "at": ["/a/m"], "to": 0}"#,
            r#"{"action": "enable_auto", "prefix": "/a/"}"#,
        ] {
            assert_eq!(request(json).err(), Some(Code::InvalidRequest), "{json}");
        }
    }

    #[test]
    fn ranges_and_targets_begin_at_the_prefix() {
        let merging = SplitDirectory {
            prefix: b"/a/".to_vec(),
            vnode: Vnode(7),
            mode: SplitMode::Auto,
            ranges: vec![SplitRange {
                start: b"/a/\xff".to_vec(),
                group: GroupId(2),
            }],
            target: Some(Vec::new()),
        };
        let expected = json!({
            "prefix": "/a/", "vnode": 7, "mode": "auto", "changing": true,
            "ranges": [{"start": "/a/", "group": 1}, {"start64": "L2Ev/w==", "group": 2}],
            "target": [{"start": "/a/", "group": 1}],
        });
        let describe =
            |readable| describe_directory(&merging, GroupId(1), &KeyNames::under(readable));
        assert_eq!(describe("/a/"), expected);
        let hidden = json!({
            "prefix_hidden": true, "vnode": 7, "mode": "auto", "changing": true,
            "ranges": [{"start_hidden": true, "group": 1}, {"start_hidden": true, "group": 2}],
            "target": [{"start_hidden": true, "group": 1}],
        });
        assert_eq!(describe("/b/"), hidden);
    }
}
