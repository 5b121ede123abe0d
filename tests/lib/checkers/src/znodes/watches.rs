//! Follows the watches of one connection through its responses and events.

use super::tree::{TreeHistory, events};
use super::{text, zxid};
use crate::history::Line;

/// A watch that has been set.
struct ArmedWatch<'h> {
    /// `data`, `absence`, `children`, `persistent` or `recursive`.
    kind: &'h str,
    path: &'h str,
    /// The zxid above which changes trigger the watch.
    after: u64,
    /// The line before which a write may miss the watch, because no response names the start of a persistent watch.
    /// Likewise, a restored watch misses a znode that came and went while its client was disconnected.
    certain_from: u64,
}

impl<'h> ArmedWatch<'h> {
    fn matches(&self, (event, path): (&str, &str)) -> bool {
        let Some(rest) = path.strip_prefix(self.path) else {
            return false;
        };
        match self.kind {
            "recursive" => event != "children" && (rest.is_empty() || rest.starts_with('/')),
            "persistent" => rest.is_empty(),
            "children" => rest.is_empty() && matches!(event, "children" | "delete"),
            _ => rest.is_empty() && event != "children",
        }
    }

    /// Returns the first acknowledged change up to a zxid that must trigger the watch.
    fn due(&self, tree: &TreeHistory<'h>, until: u64) -> Option<u64> {
        let firsts = tree.with_prefix(self.path).filter_map(|(_, writes)| {
            let mut changes = writes.after(self.after).take_while(|(at, _)| *at <= until);
            changes.find(|(_, request)| {
                request.index >= self.certain_from && events(request).any(|it| self.matches(it))
            })
        });
        firsts.map(|(at, _)| at).min()
    }
}

/// The state of one connection.
#[derive(Default)]
pub(super) struct ExpectedEvents<'h> {
    watches: Vec<ArmedWatch<'h>>,
    last_response: u64,
    last_event: u64,
    /// Whether `setWatches` is running. Its events summarize the missed changes, so their zxids name no single change.
    is_restoring: bool,
}

impl<'h> ExpectedEvents<'h> {
    pub(super) fn request(&mut self, request: &'h Line) {
        if text(request, "op") != "restore" {
            return;
        }
        self.is_restoring = true;
        self.last_response = request.value["seen"].as_u64().unwrap_or(0);
        for (path, kind) in request.value["watches"].as_object().into_iter().flatten() {
            self.watches.push(ArmedWatch {
                kind: kind.as_str().unwrap_or_default(),
                path,
                after: self.last_response,
                certain_from: 0,
            });
        }
    }

    /// Handles a response, and returns the violations.
    pub(super) fn response(
        &mut self,
        tree: &TreeHistory<'h>,
        request: &'h Line,
        response: &Line,
    ) -> Vec<String> {
        if std::mem::take(&mut self.is_restoring) {
            let absences = self.watches.iter_mut().filter(|it| it.kind == "absence");
            absences.for_each(|watch| watch.certain_from = response.index);
        }
        let at = zxid(response);
        let mut found = self.take_overdue(tree, at);
        let last = std::mem::replace(&mut self.last_response, at);
        if at < last {
            found.push(format!("a response with zxid {at} follows zxid {last}"));
        }
        let is_watched = request.value["watch"] == true;
        let (kind, certain_from) = match (text(request, "op"), text(response, "error")) {
            (op @ ("persistent" | "recursive"), "") => (op, response.index),
            ("exists" | "get", "") if is_watched => ("data", 0),
            ("exists", "no_node") if is_watched => ("absence", 0),
            ("children", "") if is_watched => ("children", 0),
            _ => return found,
        };
        self.watches.push(ArmedWatch {
            kind,
            path: text(request, "path"),
            after: at,
            certain_from,
        });
        found
    }

    /// Handles an event, and returns the violations.
    pub(super) fn event(&mut self, tree: &TreeHistory<'h>, line: &'h Line) -> Vec<String> {
        let (at, event) = (zxid(line), (text(line, "event"), text(line, "path")));
        let shown = format!("the {} event of {} at zxid {at}", event.0, event.1);
        let mut found = Vec::new();
        if !self.is_restoring {
            found = self.take_overdue(tree, at.saturating_sub(1));
            if !has_cause(tree, event, at) {
                found.push(format!("{shown} matches no change"));
            }
        }
        let last = std::mem::replace(&mut self.last_event, at);
        if at < last {
            found.push(format!("{shown} follows an event at zxid {last}"));
        }
        let mut is_watched = false;
        self.watches.retain_mut(|watch| {
            if watch.after >= at || !watch.matches(event) {
                return true;
            }
            is_watched = true;
            if watch.due(tree, at).is_some() {
                watch.certain_from = 0;
            }
            watch.after = at;
            matches!(watch.kind, "persistent" | "recursive")
        });
        if !is_watched {
            found.push(format!("{shown} matches no watch"));
        }
        found
    }

    /// Reports the watches that should have fired up to a zxid. Each is removed, so that it is reported once.
    fn take_overdue(&mut self, tree: &TreeHistory<'h>, until: u64) -> Vec<String> {
        let mut found = Vec::new();
        self.watches.retain(|watch| {
            let Some(due) = watch.due(tree, until) else {
                return true;
            };
            let (kind, path) = (watch.kind, watch.path);
            found.push(format!(
                "the {kind} watch of {path} did not fire for the change at zxid {due}"
            ));
            false
        });
        found
    }
}

fn has_cause<'h>(tree: &TreeHistory<'h>, event: (&str, &'h str), at: u64) -> bool {
    tree.with_prefix(event.1).any(|(_, writes)| {
        let known = writes.changes.get(&at).copied();
        let possible = known.into_iter().chain(writes.unknown_until(at));
        possible.flat_map(events).any(|caused| caused == event)
    })
}
