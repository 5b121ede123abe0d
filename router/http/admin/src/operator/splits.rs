//! Split and pinned directories.

use bytes::Bytes;
use caucus_access::SplitPointsError;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::set_split::Action;
use caucus_api::placement::{SetSplit, TargetRange};
use caucus_http_types::ring::{
    self as shown, Home, HomeRangeEnd, HomeRangeStart, RangeMove, ReportedEnd, ReportedStart,
    SplitAction, SplitChange, SplitChanged, Splits,
};
use caucus_ring::{ClusterMap, Epoch, GroupId, SplitDirectory, SplitMode, SplitRange, Vnode};
use http::StatusCode;
use serde_json::json;

use super::change::{REFUSALS, done};
use super::{KeyNames, seen};
use crate::call::{HttpCall, TIMEOUT};
use crate::problem::{Code, Problem, invalid};
use crate::reply::Reply;
use crate::{body, key, openapi};

/// Validates the combination of fields. A split without points becomes a `Replace` whose points are still missing.
fn requested(change: SplitChange) -> Result<SetSplit, Problem> {
    let mut points: Vec<Bytes> = change.at.into_iter().flatten().map(Bytes::from).collect();
    for encoded in change.at64.iter().flatten() {
        points.push(key::base64(encoded.as_bytes())?);
    }
    let action = match change.action {
        SplitAction::Split if points.is_empty() => Action::Replace,
        SplitAction::Split => Action::Add,
        SplitAction::Merge => Action::Merge,
        SplitAction::Pin => Action::Pin,
        SplitAction::Release => Action::Release,
        SplitAction::EnableAuto => Action::EnableAuto,
        SplitAction::DisableAuto => Action::DisableAuto,
    };
    if action != Action::Add && (change.to.is_some() || !points.is_empty()) {
        return Err(invalid("only `split` takes `at`, and `to` requires `at`"));
    }
    if change.to == Some(0) {
        return Err(invalid("data group ids start at 1"));
    }
    let is_global = matches!(action, Action::EnableAuto | Action::DisableAuto);
    let prefix = match (is_global, change.prefix, change.prefix64) {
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
        to: change.to.unwrap_or(0),
    })
}

pub(super) fn operations() -> [openapi::Operation; 2] {
    const SPLITS: &str = "/v1/splits";
    let list = "Lists the split and pinned directories";
    let change = "Splits, merges or pins a directory";
    let more = "Status 202 means that keys are moving to the ranges of `target`. The change has ended when \
                `GET /v1/splits` has at least the returned `epoch` and no longer shows the directory as `changing`. \
                A split without `at` scans the directory's keys, and may need a longer `timeout`.";
    [
        openapi::get("list_splits", SPLITS, list).shows(splits),
        openapi::post("change_split", SPLITS, change)
            .handler(self::change)
            .more(more)
            .query(TIMEOUT)
            .takes::<SplitChange>()
            .example(json!({ "action": "merge", "prefix": "/jobs/" }))
            .returns::<SplitChanged>(202)
            .fails(REFUSALS),
    ]
}

async fn splits(call: HttpCall<'_>) -> Result<Reply<Splits>, Problem> {
    let map = call.views.system.map().ok_or_else(seen::no_map)?;
    Ok(Reply::ok(&Splits {
        auto: map.splits().is_auto,
        directories: directories(&map, &KeyNames::of(call.accessor)),
        epoch: map.epoch().0,
    }))
}

async fn change(call: HttpCall<'_>) -> Result<Reply<SplitChanged>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let body = call.payload.read().await?;
    let mut request = requested(body::parse(&body)?)?;
    let prefix = request.prefix.clone();
    let is_split = matches!(request.action(), Action::Add | Action::Replace);
    if request.action() == Action::Replace {
        // The dispatcher has checked the `rebalance` privilege, so the scan needs no read permission on the keys.
        let (system, map) = (
            accessor.as_system(),
            accessor.map().ok_or_else(seen::no_map)?,
        );
        let chosen = system.choose_split_points(map, &prefix, deadline).await;
        request.points = chosen.map_err(no_points)?;
    }
    let operation = Operation::SetSplit(request);
    let operated = done(accessor.operate(operation, deadline).await)?;
    // After this wait, a read through this node shows the change.
    let before = Epoch(operated.epoch.saturating_sub(1));
    let map = accessor.map_after(before, deadline).await;
    let mut response = SplitChanged {
        epoch: operated.epoch,
        level: operated.level,
        target: None,
    };
    let changing = map.as_ref().and_then(|map| map.splits().directory(&prefix));
    let changing = changing.and_then(|directory| directory.target.clone());
    let status = match map.is_none() || changing.is_some() {
        true => StatusCode::ACCEPTED,
        false => StatusCode::OK,
    };
    // The map may already show an abort or a later change, so the leader's target takes precedence.
    let accepted = Vec::from_iter(operated.split_target.iter().map(split_range));
    let accepted = Some(accepted).filter(|ranges| is_split && !ranges.is_empty());
    if let (Some(ranges), Some(map)) = (accepted.or(changing), map.or_else(|| accessor.map())) {
        let vnode = map.splits().directory(&prefix).map(|it| it.vnode);
        let planned = SplitDirectory {
            vnode: vnode.unwrap_or_else(|| map.vnode(&prefix)),
            prefix: prefix.to_vec(),
            mode: SplitMode::Manual,
            ranges,
            target: None,
        };
        let layout = planned.layout(map.owner(planned.vnode));
        response.target = Some(describe_ranges(&layout, &KeyNames::of(accessor)));
    }
    Ok(Reply::ok(&response).with_status(status))
}

fn no_points(error: SplitPointsError) -> Problem {
    let code = match error {
        SplitPointsError::InvalidDirectory(_) | SplitPointsError::TooFewKeys(_) => {
            Code::InvalidRequest
        }
        SplitPointsError::TooFewGroups => Code::BadTarget,
        SplitPointsError::Deadline(_) => Code::Deadline,
        SplitPointsError::Compacted => Code::Busy,
        SplitPointsError::Failed(error) => return error.into(),
    };
    Problem::new(code, error.to_string())
}

fn split_range(range: &TargetRange) -> SplitRange {
    SplitRange {
        start: range.start.to_vec(),
        group: GroupId(range.group),
    }
}

fn describe_mode(mode: SplitMode) -> shown::SplitMode {
    match mode {
        SplitMode::Auto => shown::SplitMode::Auto,
        SplitMode::Manual => shown::SplitMode::Manual,
        SplitMode::Pinned => shown::SplitMode::Pinned,
    }
}

/// Describes the split and pinned directories, ordered by prefix.
pub(super) fn directories(map: &ClusterMap, names: &KeyNames) -> Vec<shown::SplitDirectory> {
    let mut all: Vec<&SplitDirectory> = map.splits().directories.iter().collect();
    all.sort_by_key(|directory| &directory.prefix);
    let describe =
        |known: &SplitDirectory| describe_directory(known, map.owner(known.vnode), names);
    all.into_iter().map(describe).collect()
}

fn describe_directory(
    directory: &SplitDirectory,
    owner: GroupId,
    names: &KeyNames,
) -> shown::SplitDirectory {
    let target = directory.target.clone().map(|ranges| {
        let planned = SplitDirectory {
            ranges,
            ..directory.clone()
        };
        describe_ranges(&planned.layout(owner), names)
    });
    shown::SplitDirectory {
        changing: target.is_some(),
        mode: describe_mode(directory.mode),
        prefix: names.prefix(&directory.prefix),
        ranges: describe_ranges(&directory.layout(owner), names),
        target: target.unwrap_or_default(),
        vnode: directory.vnode.0.into(),
    }
}

fn describe_ranges(ranges: &[SplitRange], names: &KeyNames) -> Vec<shown::SplitRange> {
    let described = ranges.iter().map(|range| shown::SplitRange {
        group: range.group.0,
        start: describe_start(&range.start, names),
    });
    described.collect()
}

fn describe_start(start: &[u8], names: &KeyNames) -> ReportedStart {
    names
        .visible(start)
        .map_or_else(ReportedStart::hidden, ReportedStart::of)
}

/// Describes the key ranges that have not reached their target group, including those that are being copied.
pub(super) fn range_moves(map: &ClusterMap, names: &KeyNames) -> Vec<RangeMove> {
    let mut moves = Vec::new();
    for directory in &map.splits().directories {
        for ((from, to), keys) in directory.remaining_moves(map.owner(directory.vnode)) {
            for (start, end) in keys.ranges(directory.vnode) {
                moves.push(RangeMove {
                    end: visible_end(end, directory, names)
                        .map_or_else(ReportedEnd::hidden, ReportedEnd::of),
                    from: from.0,
                    prefix: names.prefix(&directory.prefix),
                    start: describe_start(start, names),
                    to: to.0,
                });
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
    home: &mut Home,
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
    let start = names.visible(&ranges[next - 1].start);
    let end = visible_end(&end, directory, names);
    home.range_start = start.map_or_else(HomeRangeStart::hidden, HomeRangeStart::of);
    home.range_end = end.map_or_else(HomeRangeEnd::hidden, HomeRangeEnd::of);
    home.split_mode = Some(describe_mode(directory.mode));
}

/// Returns the end of a range if the caller may see it. The end of the last range lies outside the directory, and
/// reveals no more than its prefix.
fn visible_end<'k>(
    end: &'k [u8],
    directory: &SplitDirectory,
    names: &KeyNames,
) -> Option<&'k [u8]> {
    match end == directory.end() {
        true => names.is_visible(&directory.prefix).then_some(end),
        false => names.visible(end),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(json: &str) -> Result<SetSplit, Code> {
        let change = body::parse::<SplitChange>(json.as_bytes());
        let request = change.and_then(requested);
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
        let describe = |readable| {
            json!(describe_directory(
                &merging,
                GroupId(1),
                &KeyNames::under(readable)
            ))
        };
        assert_eq!(describe("/a/"), expected);
        let hidden = json!({
            "prefix_hidden": true, "vnode": 7, "mode": "auto", "changing": true,
            "ranges": [{"start_hidden": true, "group": 1}, {"start_hidden": true, "group": 2}],
            "target": [{"start_hidden": true, "group": 1}],
        });
        assert_eq!(describe("/b/"), hidden);
    }
}
