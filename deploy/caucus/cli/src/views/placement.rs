//! Views of the ring, vnodes, routing rules and splits.

use caucus_http_types::ring::{
    Home, PrefixGroups, Ring, Route, Routes, Share as RingShare, SplitDirectory, SplitRange,
    Splits, Vnode,
};

use super::cluster::{FOLLOW_MOVES, replica_nodes};
use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Bytes, Count, Name, Rate, Share};
use crate::terminal::{Column, cell, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("vnode list", |v| {
        v.show(|v, all: &Vec<_>| v.list(all, VNODE, "The group owns no vnodes."))
    }),
    ("vnode show", |v| v.show(|v, it| v.screen.fields(it, VNODE))),
    ("vnode move", |v| {
        v.started(
            "These vnodes are moving to group {$to}: {$vnodes}.",
            FOLLOW_MOVES,
        )
    }),
    ("ring show", ring),
    ("route list", |v| v.show(routes)),
    ("route set", |v| {
        v.say("The routing rule of {$prefix} was set.")
    }),
    ("route remove", |v| {
        v.say("The prefix {$prefix} now has no routing rule.")
    }),
    ("split", split),
    ("merge", |v| {
        v.started(
            "Directory {$prefix} is merging into one group.",
            FOLLOW_MOVES,
        )
    }),
    ("pin", pin),
];

const VNODE: &[Column<Vnode>] = &[
    ("Vnode", |it| cell(it.vnode), Name),
    ("Group", |it| cell(it.group), Name),
    ("Share", |it| cell(it.arc_share), Share),
    ("Size", |it| cell(it.bytes), Bytes),
    ("Reads/s", |it| cell(it.reads_per_s), Rate),
    ("Writes/s", |it| cell(it.writes_per_s), Rate),
    ("Split over", |it| cell(&it.split_groups), Name),
];

pub(super) const SHARES: &[Column<RingShare>] = &[
    ("Group", |it| cell(it.group), Name),
    ("Vnodes", |it| cell(it.vnodes), Count),
    ("Share", |it| cell(it.arc_share), Share),
];

const HOME: &[Column<Home>] = &[
    ("Key", |it| cell(it.key.to_string()), Name),
    ("Routing key", |it| cell(it.routing_key.to_string()), Name),
    ("Position", |it| cell(&it.position), Name),
    ("Vnode", |it| cell(it.vnode), Name),
    ("Split mode", |it| cell(&it.split_mode), Name),
    ("Range start", |it| cell(it.range_start.to_string()), Name),
    ("Range end", |it| cell(it.range_end.to_string()), Name),
    ("Group", |it| cell(it.group), Name),
    (
        "Nodes",
        |it| cell(it.replicas.as_deref().map(replica_nodes)),
        Name,
    ),
    (
        "Leader",
        |it| cell(it.leader.as_ref().map(|it| it.node)),
        Name,
    ),
    (
        "Leader address",
        |it| cell(it.leader.as_ref().map(|it| &it.client_address)),
        Name,
    ),
];

const ROUTE: &[Column<Route>] = &[
    ("Prefix", |it| cell(it.prefix.to_string()), Name),
    ("Rule", |it| cell(&it.rule), Name),
    ("Segments", |it| cell(it.segments), Count),
];

const RANGE: &[Column<SplitRange>] = &[
    ("Group", |it| cell(it.group), Name),
    ("First key", |it| cell(it.start.to_string()), Name),
];

fn ring(v: &mut CommandView<'_>) {
    if v.has("key") {
        v.show(|v, home| v.screen.fields(home, HOME));
    } else if v.has("prefix") {
        v.show(prefix_groups);
    } else {
        v.show(shares);
    }
}

fn prefix_groups(v: &mut CommandView<'_>, prefix: &PrefixGroups) {
    let all = units::counted(prefix.cluster_group_count as u64, "group");
    v.say_text(format!(
        "The prefix involves {} of {all}.",
        prefix.group_count
    ));
    match prefix.groups[..] {
        [group] => v.hint_text(format!("Group {group} serves all of its keys.")),
        _ => v.hint("A listing, a watch or a deletion of the prefix needs each of these groups."),
    }
}

fn shares(v: &mut CommandView<'_>, ring: &Ring) {
    v.screen.table(&ring.groups, SHARES);
    let vnodes = units::counted(ring.vnodes.into(), "vnode");
    v.hint_text(format!("The ring has {vnodes} at epoch {}.", ring.epoch));
    directories(v, &ring.splits);
}

fn routes(v: &mut CommandView<'_>, rules: &Routes) {
    v.list(&rules.routes, ROUTE, "No routing rules are set.");
    v.hint_text(format!("The rules are at version {}.", rules.version));
}

fn split(v: &mut CommandView<'_>) {
    if v.has("auto") {
        v.say("Automatic splits are {$auto}.");
    } else if v.has("release") {
        v.say("The cluster may split and merge {$prefix} again.");
    } else if v.has("prefix") {
        v.started("Directory {$prefix} is splitting.", FOLLOW_MOVES);
    } else {
        v.show(splits);
    }
}

fn splits(v: &mut CommandView<'_>, splits: &Splits) {
    match splits.auto {
        true => v.say("Automatic splits are on."),
        false => v.say("Automatic splits are off."),
    }
    if splits.directories.is_empty() {
        v.say("No directories are split or pinned.");
    }
    directories(v, &splits.directories);
}

fn pin(v: &mut CommandView<'_>) {
    match v.has("undo") {
        true => v.say("Directory {$prefix} is no longer pinned."),
        false => v.say("Directory {$prefix} is pinned to one group."),
    }
}

fn directories(v: &mut CommandView<'_>, directories: &[SplitDirectory]) {
    for directory in directories {
        let caption = format!("{} ({})", directory.prefix, directory.mode);
        v.screen.section(&caption, &directory.ranges, RANGE);
        let caption = format!("{} after the pending moves", directory.prefix);
        v.screen.section(&caption, &directory.target, RANGE);
    }
}
