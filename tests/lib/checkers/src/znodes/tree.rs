//! The changes of each znode, according to the responses to its writes.

use std::collections::BTreeMap;

use super::{ZnodeCall, parent, text, zxid};
use crate::history::Line;

/// The writes to one path.
#[derive(Default)]
pub(super) struct PathHistory<'h> {
    /// The requests of the acknowledged writes, by zxid.
    pub(super) changes: BTreeMap<u64, &'h Line>,
    /// The requests without a response, each with a zxid that precedes its effect.
    unknown: Vec<(u64, &'h Line)>,
}

impl<'h> PathHistory<'h> {
    /// Returns the writes without a response that may have taken effect up to a zxid.
    pub(super) fn unknown_until(&self, zxid: u64) -> impl Iterator<Item = &'h Line> {
        let possible = self.unknown.iter().filter(move |(floor, _)| *floor < zxid);
        possible.map(|(_, request)| *request)
    }

    /// Returns the acknowledged changes above a zxid.
    pub(super) fn after(&self, zxid: u64) -> impl Iterator<Item = (u64, &'h Line)> {
        let later = self.changes.range(zxid + 1..);
        later.map(|(at, request)| (*at, *request))
    }
}

/// The writes to all paths.
#[derive(Default)]
pub(super) struct TreeHistory<'h> {
    paths: BTreeMap<&'h str, PathHistory<'h>>,
    unwritten: PathHistory<'h>,
}

impl<'h> TreeHistory<'h> {
    pub(super) fn new(calls: &[ZnodeCall<'h>]) -> TreeHistory<'h> {
        let mut tree = TreeHistory::default();
        for call in calls {
            if !matches!(text(call.request, "op"), "create" | "set" | "delete") {
                continue;
            }
            let path = tree.paths.entry(text(call.request, "path")).or_default();
            match call.response {
                None => path.unknown.push((call.floor, call.request)),
                Some(response) if text(response, "error").is_empty() => {
                    path.changes.insert(zxid(response), call.request);
                }
                Some(_) => {}
            }
        }
        tree
    }

    pub(super) fn of(&self, path: &str) -> &PathHistory<'h> {
        self.paths.get(path).unwrap_or(&self.unwritten)
    }

    /// Returns the written paths that start with a prefix, which include the subtree of that path.
    pub(super) fn with_prefix(
        &self,
        prefix: &'h str,
    ) -> impl Iterator<Item = (&'h str, &PathHistory<'h>)> {
        let later = self.paths.range(prefix..).map(|(path, all)| (*path, all));
        later.take_while(move |(path, _)| path.starts_with(prefix))
    }
}

/// Returns the events that a write causes, each as its type and path.
pub(super) fn events(request: &Line) -> impl Iterator<Item = (&str, &str)> {
    let (op, path) = (text(request, "op"), text(request, "path"));
    let of_parent = (op != "set").then(|| ("children", parent(path)));
    std::iter::once((op, path)).chain(of_parent)
}
