//! Checks leases from the holder's point of view: a lease lives for at least its TTL after the last acknowledged
//! keepalive, its keys are deleted atomically, and neither reappears.
//!
//! A call is a pair of `lessee` lines, from `invoke` to `ok`, `fail` (lease not found) or `info`. `do` is the
//! operation: `grant` with the `ttl` in seconds, `attach` with the `keys` and the `value` written to all of them
//! atomically, `keepalive`, `revoke`, or `look` with the `keys` read atomically and the values `seen`. Revisions are
//! ignored.
//!
//! The history uses the client's clock, while expiry uses the server's. If the header lists the `clock-rate` fault,
//! which skews clock rates by a tenth, a lease may expire that much earlier.

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;

use crate::Violation;
use crate::history::{History, Line, Process, Type};

const NAME: &str = "lessees";
const SECOND_NS: u64 = 1_000_000_000;

/// An operation on a lease.
#[derive(Debug)]
struct LeaseCall<'h> {
    line: &'h Line,
    begun: u64,
    /// The completion time, or `u64::MAX` if the outcome is unknown.
    ended: u64,
}

impl LeaseCall<'_> {
    fn does(&self, what: &str) -> bool {
        self.line.value["do"] == what
    }

    fn is_ok(&self) -> bool {
        self.line.kind == Type::Ok
    }

    /// Whether the call is a successful grant or keepalive, which proves that the lease was alive.
    fn renews(&self) -> bool {
        self.is_ok() && (self.does("grant") || self.does("keepalive"))
    }
}

/// Checks all leases and their attached keys in a history.
pub fn check(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    let header = history.of("header").next();
    let faults = header.map_or(&Value::Null, |header| &header.value["nemesis"]);
    let is_off = faults
        .as_array()
        .is_some_and(|f| f.contains(&"clock-rate".into()));
    for (lease, calls) in calls(history) {
        let ttl = calls
            .iter()
            .filter_map(|call| call.line.value["ttl"].as_u64());
        let ttl = ttl.max().unwrap_or(0) * SECOND_NS;
        let ttl = if is_off { ttl / 10 * 9 } else { ttl };
        LeaseCalls { lease, ttl, calls }.check(&mut found);
    }
    found
}

fn calls(history: &History) -> BTreeMap<&str, Vec<LeaseCall<'_>>> {
    let mut open: HashMap<&Process, &Line> = HashMap::new();
    let mut calls: BTreeMap<&str, Vec<LeaseCall<'_>>> = BTreeMap::new();
    for line in history.of("lessee") {
        if line.kind == Type::Invoke {
            open.insert(&line.process, line);
            continue;
        }
        let begun = open
            .remove(&line.process)
            .map_or(line.time, |line| line.time);
        let ended = if line.kind == Type::Info {
            u64::MAX
        } else {
            line.time
        };
        let lease = line.value["lease"].as_str().unwrap_or_default();
        calls
            .entry(lease)
            .or_default()
            .push(LeaseCall { line, begun, ended });
    }
    calls
}

struct LeaseCalls<'h> {
    lease: &'h str,
    ttl: u64,
    calls: Vec<LeaseCall<'h>>,
}

impl LeaseCalls<'_> {
    fn check(&self, found: &mut Vec<Violation>) {
        self.check_reads(found);
        self.check_failed_keepalives(found);
        self.check_no_resurrection(found);
    }

    fn of<'l>(&'l self, what: &'l str) -> impl Iterator<Item = &'l LeaseCall<'l>> {
        self.calls.iter().filter(move |call| call.does(what))
    }

    /// Returns the last grant or keepalive, if it guarantees that the lease is alive after `moment`.
    fn lives_beyond(&self, moment: u64) -> Option<&LeaseCall<'_>> {
        let renewed = self.calls.iter().filter(|call| call.renews());
        let last = renewed.max_by_key(|call| call.begun);
        last.filter(|call| moment < call.begun + self.ttl)
    }

    /// Whether a revocation started before `moment`.
    fn may_be_revoked(&self, moment: u64) -> bool {
        self.of("revoke").any(|revoke| revoke.begun < moment)
    }

    /// Checks that each read sees all keys or none, and all of them while the lease is guaranteed to be alive.
    fn check_reads(&self, found: &mut Vec<Violation>) {
        for look in self.of("look").filter(|look| look.is_ok()) {
            let mut violation = |why: String| {
                let why = format!("lease {}: {why}", self.lease);
                found.push(Violation::new(NAME, look.line.index, why));
            };
            let seen = look.line.value["seen"]
                .as_array()
                .map_or(&[][..], |seen| seen);
            let there = seen.iter().filter(|value| !value.is_null()).count();
            if there != 0 && there != seen.len() {
                violation(format!("only {there} of {} keys exist", seen.len()));
            }
            let attached = self.of("attach").find(|attach| attach.ended < look.begun);
            let revoked = self.may_be_revoked(look.ended);
            let Some(attached) = attached.filter(|attached| attached.is_ok() && !revoked) else {
                continue;
            };
            let value = &attached.line.value["value"];
            if let Some(other) = seen.iter().find(|seen| !seen.is_null() && *seen != value) {
                violation(format!(
                    "a key has the value {other}, but was set to {value}"
                ));
            }
            if let Some(renewed) = self.lives_beyond(look.ended)
                && there == 0
            {
                violation(format!(
                    "its keys were deleted before the TTL from line {} expired",
                    renewed.line.index
                ));
            }
        }
    }

    /// Checks that no keepalive fails with "not found" while the lease is guaranteed to be alive. A revocation may fail
    /// that way if an earlier attempt succeeded.
    fn check_failed_keepalives(&self, found: &mut Vec<Violation>) {
        let refused = self.of("keepalive");
        for refused in refused.filter(|call| call.line.kind == Type::Fail) {
            if let Some(renewed) = self.lives_beyond(refused.ended)
                && !self.may_be_revoked(refused.ended)
            {
                let why = format!(
                    "lease {}: not found before the TTL from line {} expired",
                    self.lease, renewed.line.index
                );
                found.push(Violation::new(NAME, refused.line.index, why));
            }
        }
    }

    /// Checks that the lease is never observed alive after it was observed to have ended.
    fn check_no_resurrection(&self, found: &mut Vec<Violation>) {
        let mut over: Option<&LeaseCall<'_>> = None;
        let attached = self.of("attach").find(|attach| attach.is_ok());
        for call in &self.calls {
            let sees_nothing = call.is_ok()
                && call.line.value["seen"]
                    .as_array()
                    .is_some_and(|seen| seen.iter().all(Value::is_null))
                && attached.is_some_and(|attached| attached.ended < call.begun);
            let revoked = call.is_ok() && call.does("revoke");
            // A lease first stops being renewable, then loses its keys, and is then removed.
            if (sees_nothing || revoked) && over.is_none_or(|over| call.ended < over.ended) {
                over = Some(call);
            }
        }
        let refused = self
            .of("keepalive")
            .filter(|call| call.line.kind == Type::Fail);
        let refused = refused.min_by_key(|call| call.ended);
        for call in &self.calls {
            let mut violation = |what: &str, over: &LeaseCall<'_>| {
                let why = format!(
                    "lease {}: {what}, but the lease had ended in line {}",
                    self.lease, over.line.index
                );
                found.push(Violation::new(NAME, call.line.index, why));
            };
            if let Some(over) = over.filter(|over| over.ended < call.begun && call.is_ok()) {
                let seen = call.line.value["seen"].as_array().into_iter().flatten();
                if seen.into_iter().any(|value| !value.is_null()) {
                    violation("its keys exist", over);
                }
                if call.does("keepalive") || call.does("attach") || call.does("revoke") {
                    violation("an operation on it succeeded", over);
                }
            }
            if let Some(refused) = refused.filter(|refused| refused.ended < call.begun)
                && call.does("keepalive")
                && call.is_ok()
            {
                violation("a keepalive succeeded", refused);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synthetic::HistoryBuilder;

    const KEYS: &str = r#""keys":["a","b"]"#;

    /// Builds a history from a compact notation. `g`, `a`, `k` and `r` are grant, attach, keepalive and revoke. `l11`,
    /// `l00` and `l10` are reads, with a 1 for each existing key. Upper case marks a failure, `?` marks an unknown
    /// outcome, and `-N` lets N seconds pass.
    fn history(calls: &str) -> History {
        let mut made = HistoryBuilder::new();
        let mut times = Vec::new();
        let mut now = 0;
        for (at, call) in calls.split_whitespace().enumerate() {
            if let Some(seconds) = call.strip_prefix('-') {
                now += SECOND_NS * seconds.parse::<u64>().expect("seconds");
                continue;
            }
            let seen = |digit| if digit == '1' { "7" } else { "null" };
            let what = match call.to_lowercase().chars().next() {
                Some('g') => r#""do":"grant","ttl":3"#.to_owned(),
                Some('a') => format!(r#""do":"attach",{KEYS},"value":7"#),
                Some('k') => r#""do":"keepalive""#.to_owned(),
                Some('r') => r#""do":"revoke""#.to_owned(),
                _ => {
                    let seen: Vec<&str> = call[1..].chars().map(seen).collect();
                    format!(r#""do":"look",{KEYS},"seen":[{}]"#, seen.join(","))
                }
            };
            let value = format!(r#"{{"lease":"x",{what}}}"#);
            let kind = match call {
                _ if call.ends_with('?') => Type::Info,
                _ if call.to_lowercase() != call => Type::Fail,
                _ => Type::Ok,
            };
            let by = format!("client {at}");
            made = made
                .record_event(Type::Invoke, &by, "lessee", &value)
                .record_event(kind, &by, "lessee", &value);
            times.extend([now, now + 10]);
            now += 20;
        }
        let mut history = made.history();
        for (line, time) in history.lines.iter_mut().zip(times) {
            line.time = time;
        }
        history
    }

    #[test]
    fn lease_and_key_lifetimes_are_checked() {
        for good in [
            "g a l11 -2 l11 -2 l00 K",
            "g a -2 k -2 l11 k -2 l11 r l00 K",
            "g l00 a l11 -9 l11 k l11 -4 l00",
            "g a r? l00 l00",
            "g a? l00 -9 l00",
            "g a -2 k? -2 l00 K",
            "g a -4 K l11 l00",
            "g a r? K l00",
        ] {
            assert_eq!(check(&history(good)), [], "{good}");
        }
        for bad in [
            "g a l00",
            "g a -2 l00",
            "g a -2 k -2 l00",
            "g a l10",
            "g a -9 l01",
            "g a r l11",
            "g a -4 l00 l11",
            "g a -4 l00 k",
            "g a r k",
            "g a r? l00 l11",
            "g a r a",
            "g a -4 K k",
            "g a -2 K",
            "g a -2 k -2 K",
        ] {
            assert_ne!(check(&history(bad)), [], "{bad}");
        }
    }

    #[test]
    fn clock_rate_fault_permits_earlier_expiry() {
        let mut history = history("g a -2 l11 -1 l00");
        for line in &mut history.lines[6..] {
            line.time -= SECOND_NS / 5;
        }
        assert_eq!(check(&history).len(), 1, "a fifth of a second too early");
        let mut header = HistoryBuilder::new()
            .record_event(
                Type::Info,
                "harness",
                "header",
                r#"{"nemesis":["clock-rate"]}"#,
            )
            .history();
        header.lines.append(&mut history.lines);
        assert_eq!(check(&header), []);
    }
}
