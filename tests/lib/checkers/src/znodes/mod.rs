//! The ZooKeeper checker: each response is the current state at its zxid, and each watch fires in the order of the
//! changes, before a response shows its change.
//!
//! Each connection is one process of `znode` lines, in the order of its messages. `rev` holds the zxid.
//!
//! | type | value |
//! |---|---|
//! | `invoke` | `op` and `path`; `data` for a write; `watch` for a read |
//! | `ok` | the response to the oldest open request: `error`, or any of `mzxid`, `data` and `children` |
//! | `info` | an event: `event` (`create`, `set`, `delete` or `children`) and `path` |
//!
//! The operations are `create`, `set`, `delete`, `exists`, `get`, `children`, `persistent`, `recursive` and `restore`.
//! The last one is `setWatches`, with the zxid `seen` and `watches`, which maps paths to `data`, `absence` or `children`.
//! The errors are `no_node` and `node_exists`. A write without a response may take effect at any later revision.

mod responses;
#[cfg(test)]
mod tests;
mod tree;
mod watches;

use std::collections::{HashMap, VecDeque};

use self::tree::TreeHistory;
use self::watches::ExpectedEvents;
use crate::Violation;
use crate::history::{History, Line, Process, Type};

const NAME: &str = "znodes";

/// A request with its response, if one arrived.
struct ZnodeCall<'h> {
    request: &'h Line,
    response: Option<&'h Line>,
    /// The highest zxid of any response before the request.
    floor: u64,
}

/// Checks the ZooKeeper connections of a history.
pub fn check(history: &History) -> Vec<Violation> {
    let calls = calls(history);
    let tree = TreeHistory::new(&calls);
    let answered = calls.iter().filter_map(|it| Some((it.response?.index, it)));
    let answered: HashMap<u64, &ZnodeCall<'_>> = answered.collect();
    let mut connections: HashMap<&Process, ExpectedEvents<'_>> = HashMap::new();
    let mut found = Vec::new();
    for line in history.of("znode") {
        let expected = connections.entry(&line.process).or_default();
        let mut problems = Vec::new();
        match (line.kind, answered.get(&line.index)) {
            (Type::Invoke, _) => expected.request(line),
            (Type::Info, _) => problems = expected.event(&tree, line),
            (Type::Ok, Some(call)) => {
                problems = expected.response(&tree, call.request, line);
                problems.extend(responses::check(&tree, call, line).err());
            }
            (Type::Ok | Type::Fail, _) => problems.push("the response has no request".to_owned()),
        }
        let problems = problems.into_iter();
        found.extend(problems.map(|why| Violation::new(NAME, line.index, why)));
    }
    found
}

fn calls(history: &History) -> Vec<ZnodeCall<'_>> {
    let mut open: HashMap<&Process, VecDeque<usize>> = HashMap::new();
    let (mut calls, mut floor) = (Vec::new(), 0);
    for line in history.of("znode") {
        let open = open.entry(&line.process).or_default();
        if line.kind == Type::Invoke {
            open.push_back(calls.len());
            calls.push(ZnodeCall {
                request: line,
                response: None,
                floor,
            });
        } else if line.kind == Type::Ok
            && let Some(at) = open.pop_front()
        {
            calls[at].response = Some(line);
            floor = floor.max(zxid(line));
        }
    }
    calls
}

fn text<'h>(line: &'h Line, field: &str) -> &'h str {
    line.value[field].as_str().unwrap_or_default()
}

fn zxid(line: &Line) -> u64 {
    line.rev.unwrap_or(0)
}

/// Returns the path of the parent, which is empty for the root.
fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}
