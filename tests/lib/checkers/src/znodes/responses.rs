//! Compares a response with the state at its zxid. Reads are linearizable, so that state must also last up to every
//! zxid that a client had received before the request.

use std::collections::BTreeSet;

use super::tree::TreeHistory;
use super::{ZnodeCall, parent, text, zxid};
use crate::history::Line;

pub(super) fn check<'h>(
    tree: &TreeHistory<'h>,
    call: &ZnodeCall<'h>,
    response: &Line,
) -> Result<(), String> {
    let (op, path) = (text(call.request, "op"), text(call.request, "path"));
    let (at, floor) = (zxid(response), call.floor);
    let span = (at, at.max(floor));
    match (op, text(response, "error")) {
        ("create", "no_node") => existence(tree, parent(path), false, span),
        (_, "no_node") => existence(tree, path, false, span),
        (_, "node_exists") => existence(tree, path, true, span),
        ("create" | "set" | "delete", "") if at <= floor => Err(format!(
            "the write to {path} has zxid {at}, but started after a response with zxid {floor}"
        )),
        ("create" | "set" | "delete", "") => {
            existence(tree, path, op != "create", (at - 1, at - 1))
        }
        ("exists" | "get", "") => version(tree, path, response, span),
        ("children", "") => {
            existence(tree, path, true, span)?;
            children(tree, path, response, span)
        }
        ("persistent" | "recursive" | "restore", "") => Ok(()),
        (_, error) => Err(format!("unknown operation {op:?} or error {error:?}")),
    }
}

/// Checks that a znode exists, or is absent, at all zxids from `at` to `until`.
fn existence(
    tree: &TreeHistory<'_>,
    path: &str,
    exists: bool,
    (at, until): (u64, u64),
) -> Result<(), String> {
    let writes = tree.of(path);
    let (shown, cause) = match exists {
        true => ("present", "create"),
        false => ("absent", "delete"),
    };
    let contradicts = |request: &Line| (text(request, "op") == "delete") == exists;
    let is_excused = writes.unknown_until(at).any(|it| text(it, "op") == cause);
    let last = writes.changes.range(..=at).next_back();
    if exists && last.is_none() && !is_excused {
        return Err(format!(
            "{path} is present at zxid {at}, before its creation"
        ));
    }
    let last = last.filter(|_| !is_excused).map(|(at, it)| (*at, *it));
    let later = writes.after(at).take_while(|(at, _)| *at <= until);
    match last
        .into_iter()
        .chain(later)
        .find(|(_, it)| contradicts(it))
    {
        None => Ok(()),
        Some((changed, request)) => Err(format!(
            "{path} is {shown} at zxid {at}, despite the {} at zxid {changed}",
            text(request, "op")
        )),
    }
}

/// Checks the `mzxid` and the data of a znode.
fn version(
    tree: &TreeHistory<'_>,
    path: &str,
    response: &Line,
    (at, until): (u64, u64),
) -> Result<(), String> {
    let writes = tree.of(path);
    let mzxid = response.value["mzxid"].as_u64().unwrap_or(0);
    let data = response.value.get("data");
    let is_source = |request: &Line| {
        text(request, "op") != "delete" && data.is_none_or(|it| *it == request.value["data"])
    };
    let is_written = match writes.changes.get(&mzxid) {
        Some(request) => is_source(request),
        None => writes.unknown_until(mzxid).any(is_source),
    };
    let shown = format!("{path} has mzxid {mzxid} at zxid {at}");
    if mzxid > at || !is_written {
        return Err(format!("{shown}, which no write explains"));
    }
    let missed = || writes.after(mzxid).take_while(|(at, _)| *at <= until);
    if let Some((deleted, _)) = missed().find(|(_, it)| text(it, "op") == "delete") {
        return Err(format!(
            "a deleted znode returned: {shown}, but was deleted at zxid {deleted}"
        ));
    }
    match missed().next() {
        None => Ok(()),
        Some((changed, _)) => Err(format!("{shown}, but was overwritten at zxid {changed}")),
    }
}

fn children<'h>(
    tree: &TreeHistory<'h>,
    path: &'h str,
    response: &Line,
    span: (u64, u64),
) -> Result<(), String> {
    let mut listed = BTreeSet::new();
    for name in response.value["children"].as_array().into_iter().flatten() {
        let child = format!("{path}/{}", name.as_str().unwrap_or_default());
        existence(tree, &child, true, span)?;
        if !listed.insert(child) {
            return Err(format!("{path} has the child {name} twice"));
        }
    }
    tree.with_prefix(path)
        .filter(|(child, _)| parent(child) == path && !listed.contains(*child))
        .try_for_each(|(child, _)| existence(tree, child, false, span))
}
