//! Parses `operations.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The checks that must stop a request, in the order of their trials.
pub(super) const REFUSING: &str = "login permission readonly requests watches leases bytes scanned expensive connections quota acl";

/// One request of one protocol.
#[derive(Clone, Default)]
pub(super) struct GuardedOperation {
    pub(super) line: usize,
    pub(super) setup: Vec<&'static str>,
    pub(super) request: String,
    pub(super) exempt: BTreeSet<&'static str>,
    /// A part of the error that the control receives.
    pub(super) fails: Option<&'static str>,
    /// A part of the control's audit lines.
    pub(super) logs: &'static str,
    /// The number of requests that the user is charged.
    pub(super) counts: u64,
}

impl GuardedOperation {
    pub(super) fn has(&self, check: &str) -> bool {
        !self.exempt.contains(check)
    }

    /// The weakest role that may send the request.
    pub(super) fn role(&self) -> &'static str {
        match (self.has("readonly"), self.has("permission")) {
            (true, _) => "full",
            (false, true) => "reader",
            (false, false) => "bare",
        }
    }

    /// Divides an etcd call into its gRPC method and its gateway routes.
    fn by_protocol(mut self) -> Vec<GuardedOperation> {
        let request = self.request.clone();
        let Some(call) = request.strip_prefix("etcd ") else {
            return vec![self];
        };
        let [method, routes, body] = fields(call);
        self.request = format!("grpc {method} {body}");
        let mut all = vec![self.clone()];
        self.exempt.remove("connections");
        for route in routes.split(',').filter(|route| *route != "-") {
            self.request = format!("POST /v3/{route} {body}");
            all.push(self.clone());
        }
        all
    }
}

/// Returns the first two words of a line, and the rest.
pub(super) fn fields(line: &str) -> [&str; 3] {
    let mut words = line.splitn(3, ' ');
    [(); 3].map(|()| words.next().unwrap_or_default())
}

/// Reads a file whose path is relative to this crate.
pub(super) fn source(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

pub(super) fn read() -> Vec<GuardedOperation> {
    let text: &'static str = source("tests/frontend/guards/operations.txt").leak();
    let (mut exemptions, mut defaults) = (BTreeMap::from([("-", "")]), Vec::new());
    let (mut all, mut setup) = (Vec::new(), Vec::new());
    for (at, line) in text.lines().enumerate() {
        match fields(line) {
            ["", ..] => setup.clear(),
            ["#", ..] => {}
            ["run", ..] => setup.push(&line["run ".len()..]),
            [kind @ ("default" | "exempt"), name, rest] => {
                let (checks, _) = rest.split_once(": ").expect("an exemption has a reason");
                let known = Vec::from_iter(REFUSING.split(' ').chain(["audit", "charge"]));
                assert!(checks.split(' ').all(|it| known.contains(&it)), "{line}");
                exemptions.insert(name, checks);
                defaults.extend((kind == "default").then_some(name));
            }
            _ => {
                let mut row = parse_row(line, &exemptions, defaults.clone());
                (row.line, row.setup) = (at + 1, setup.clone());
                all.extend(row.by_protocol());
            }
        }
    }
    all
}

fn parse_row(
    line: &'static str,
    exemptions: &BTreeMap<&'static str, &'static str>,
    mut names: Vec<&'static str>,
) -> GuardedOperation {
    let mut columns = line.split(" | ");
    for name in columns.next().expect(line).split(' ') {
        assert!(
            exemptions.contains_key(name.trim_start_matches('+')),
            "{line}"
        );
        match name.strip_prefix('+') {
            Some(lifted) => names.retain(|it| *it != lifted),
            None => names.push(name),
        }
    }
    let mut row = GuardedOperation {
        request: columns.next().expect(line).to_owned(),
        ..GuardedOperation::default()
    };
    for name in names {
        let checks: &'static str = exemptions[name];
        row.exempt.extend(checks.split_whitespace());
    }
    row.counts = row.has("charge").into();
    for column in columns {
        match column.split_once(' ') {
            Some(("fails", text)) => row.fails = Some(text),
            Some(("logs", text)) => row.logs = text,
            Some(("counts", number)) => row.counts = number.parse().expect(line),
            _ => panic!("unknown column in `{line}`"),
        }
    }
    row
}
