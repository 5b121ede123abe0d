//! Computes the vnodes that a key range can touch. Only this module decides whether an operation involves one vnode or
//! many.

use std::ops::ControlFlow;

use crate::rules::{Rule, RuleEntry, settled};
use crate::{Ring, RoutingKey, Rules, VnodeSet};

/// Ranges with at most this many possible keys are routed key by key.
const KEYS_COUNTED_MAX: usize = 64;

/// Returns the vnodes that keys in `[start, end)` can map to, taking rules inside the range into account. An empty
/// `end` means unbounded. The range of the single key `k` ends at `k` followed by a zero byte. A range that ends before
/// it starts touches no vnode.
///
/// The result never omits a vnode. It is exact if all keys in the range share a routing key or if the range has few
/// keys. Otherwise the result is all vnodes, because hashing scatters the keys.
pub fn route_range(rules: &Rules, ring: &Ring, start: &[u8], end: &[u8]) -> VnodeSet {
    if !end.is_empty() && start >= end {
        return VnodeSet::new();
    }
    match touched(rules, ring, start, end) {
        ControlFlow::Continue(vnodes) => vnodes,
        ControlFlow::Break(()) => VnodeSet::full(ring.vnodes()),
    }
}

/// Returns `Break` as soon as any part of the range spans the whole ring.
fn touched(rules: &Rules, ring: &Ring, start: &[u8], end: &[u8]) -> ControlFlow<(), VnodeSet> {
    if let Some(count) = countable(start, end) {
        return ControlFlow::Continue(key_by_key(rules, ring, start, count));
    }
    let prefix = shared_prefix(start, end);
    let mut vnodes = under(rules.longest(prefix), ring, prefix)?;
    for entry in rules.inside(prefix) {
        // The keys with `entry.prefix` sort before `after`: the prefix ends with '/', and '0' is the next byte.
        let mut after = entry.prefix.clone();
        after.pop();
        after.push(b'/' + 1);
        let from = start.max(entry.prefix.as_slice());
        let to = if end.is_empty() {
            &after[..]
        } else {
            end.min(after.as_slice())
        };
        if from >= to {
            continue;
        }
        match countable(from, to) {
            Some(count) => vnodes.union_with(&key_by_key(rules, ring, from, count)),
            None => vnodes.union_with(&under(Some(entry), ring, shared_prefix(from, to))?),
        }
    }
    ControlFlow::Continue(vnodes)
}

/// Returns the vnode that all keys with `prefix` share under one rule, or `Break` if they share none.
fn under(entry: Option<&RuleEntry>, ring: &Ring, prefix: &[u8]) -> ControlFlow<(), VnodeSet> {
    match settled(entry, prefix) {
        Some(key) => ControlFlow::Continue(VnodeSet::single(ring.vnode(RoutingKey(key)))),
        None => ControlFlow::Break(()),
    }
}

/// Returns the number of keys in the range, if it is small. A range is finite only if its end is its start followed by
/// zero bytes.
fn countable(start: &[u8], end: &[u8]) -> Option<usize> {
    let rest = end.strip_prefix(start)?;
    let few = (1..=KEYS_COUNTED_MAX).contains(&rest.len());
    (few && rest.iter().all(|&b| b == 0)).then_some(rest.len())
}

fn key_by_key(rules: &Rules, ring: &Ring, start: &[u8], count: usize) -> VnodeSet {
    let mut vnodes = VnodeSet::single(ring.vnode(rules.routing_key(start)));
    // Appending zero bytes changes neither the directory nor the matching rule. The routing key can vary only under
    // `WholeKey`, `Tag` or the default rule.
    let varies = match rules.longest(start).map(|entry| entry.rule) {
        Some(Rule::WholeKey | Rule::Tag) | None => count > 1,
        Some(Rule::Segments(_) | Rule::Directory) => false,
    };
    if varies {
        let mut key = start.to_vec();
        for _ in 1..count {
            key.push(0);
            vnodes.insert(ring.vnode(rules.routing_key(&key)));
        }
    }
    vnodes
}

/// Returns the longest prefix shared by all keys in `[start, end)`.
fn shared_prefix<'k>(start: &'k [u8], end: &[u8]) -> &'k [u8] {
    // Keys with prefix p sort below p with its last byte incremented (after dropping trailing 0xff bytes). If `end` is
    // exactly that bound, p can extend over the following 0xff bytes of `start`.
    let same = start.iter().zip(end).take_while(|(a, b)| a == b).count();
    if !end.is_empty() && same == start.len() {
        return start;
    }
    let stops_at_next =
        end.is_empty() || (end.len() == same + 1 && start[same].checked_add(1) == Some(end[same]));
    if !stops_at_next {
        return &start[..same];
    }
    let base = if end.is_empty() { 0 } else { same + 1 };
    let full = start[base..].iter().take_while(|b| **b == 0xff).count();
    &start[..base + full]
}

impl Rules {
    /// Returns the vnodes that hold keys that `others` may route differently.
    pub fn affected(&self, others: &Rules, ring: &Ring) -> VnodeSet {
        let mut vnodes = VnodeSet::new();
        for prefix in self.changed(others) {
            // A prefix ends with '/', and '0' is the next byte.
            let end = [&prefix[..prefix.len() - 1], b"0"].concat();
            vnodes.union_with(&route_range(self, ring, prefix, &end));
        }
        vnodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_prefixes() {
        for (start, end, expected) in [
            (&b"/a/"[..], &b"/a0"[..], &b"/a/"[..]),
            (b"/a/b", b"/a/c", b"/a/b"),
            (b"/a/b", b"/a/d", b"/a/"),
            (b"/a/b", b"/a/b/c", b"/a/b"),
            (b"/a/b", b"/b", b"/a"),
            (b"", b"", b""),
            (b"a", b"", b""),
            (b"\xff\xffa", b"", b"\xff\xff"),
            (b"a\xff\xffb", b"b", b"a\xff\xff"),
        ] {
            let got = shared_prefix(start, end);
            assert_eq!(
                got,
                expected,
                "{} to {}",
                start.escape_ascii(),
                end.escape_ascii()
            );
        }
    }

    #[test]
    fn finite_ranges() {
        assert_eq!(countable(b"a", b"a\0"), Some(1));
        assert_eq!(countable(b"", b"\0\0"), Some(2));
        assert_eq!(countable(b"a", b"a\x01"), None);
        assert_eq!(countable(b"a", b"b"), None);
        assert_eq!(countable(b"a", b""), None);
        assert_eq!(countable(b"", b""), None);
    }
}
