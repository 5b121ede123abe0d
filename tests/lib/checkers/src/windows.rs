//! The per-key linearizability checker, which ignores revisions. It runs Wing and Gong's search with Lowe's memoization
//! (each set of linearized calls and resulting value is visited once) on windows between quiescent points.
//!
//! The cost grows quickly with concurrency. A key that exceeds the budget is checked only up to that window. [`check`]
//! reports this only if no part of any key could be checked, because `replay` covers the same operations.

use std::collections::{BTreeMap, HashMap, VecDeque};

use rustc_hash::{FxHashMap, FxHashSet};
use serde_json::Value;

use crate::Violation;
use crate::history::{History, HistoryStep, Operation, Outcome};

const NAME: &str = "windows";
/// The maximum number of operations in a window. Checking of a key stops at a longer window.
const WINDOW_CALLS_MAX: usize = 300;
/// The maximum number of states explored per window.
const STATES_MAX: usize = 1_000_000;

/// The id of a value in [`ValueInterner`].
type ValueId = u32;
/// The id that represents a missing key.
const NULL: ValueId = 0;

/// Interns values as integers, because the search compares and stores many of them.
#[derive(Debug, Default)]
struct ValueInterner(HashMap<String, ValueId>);

impl ValueInterner {
    fn of(&mut self, value: &Value) -> ValueId {
        if value.is_null() {
            return NULL;
        }
        let next = self.0.len() as ValueId + 1;
        *self.0.entry(value.to_string()).or_insert(next)
    }
}

/// The effect of an operation on one register.
#[derive(Debug, Clone)]
struct RegisterCall {
    index: u64,
    begun: u64,
    ended: u64,
    does: RegisterEffect,
}

#[derive(Debug, Clone)]
enum RegisterEffect {
    Read(ValueId),
    /// Writes `value` if the register equals `if_is`, or unconditionally if that is `None`.
    Write {
        if_is: Option<ValueId>,
        value: ValueId,
    },
    /// A failed compare: the register differs from this value.
    Differs(ValueId),
}

impl RegisterCall {
    /// Returns the register's value after the call, or `None` if the call is impossible in this state.
    fn applied(&self, register: ValueId) -> Option<ValueId> {
        match self.does {
            RegisterEffect::Read(value) => (value == register).then_some(register),
            RegisterEffect::Write { if_is, value } => match if_is {
                Some(wanted) if wanted != register => None,
                _ => Some(value),
            },
            RegisterEffect::Differs(value) => (value != register).then_some(register),
        }
    }

    fn is_read_only(&self) -> bool {
        match self.does {
            RegisterEffect::Read(_) | RegisterEffect::Differs(_) => true,
            RegisterEffect::Write { .. } => false,
        }
    }

    fn never_ends(&self) -> bool {
        self.ended == u64::MAX
    }
}

/// The result of a search.
#[derive(Debug, PartialEq, Eq)]
enum Linearizability {
    Fine,
    Wrong,
    /// The search exceeded its budget after checking this many calls.
    TooLarge(usize),
}

/// Checks each key independently.
pub fn check(history: &History) -> Vec<Violation> {
    let mut keys: BTreeMap<String, Vec<RegisterCall>> = BTreeMap::new();
    let mut numbers = ValueInterner::default();
    for operation in history.operations() {
        for (key, call) in calls(operation, &mut numbers) {
            keys.entry(key).or_default().push(call);
        }
    }
    let mut found = Vec::new();
    let mut unchecked = 0;
    for (key, calls) in &keys {
        let last = calls.last().map_or(0, |call| call.index);
        match linearizable(calls) {
            Linearizability::Fine => {}
            Linearizability::Wrong => {
                found.push(Violation::new(
                    NAME,
                    last,
                    format!("{key} is not linearizable"),
                ));
            }
            // The calls before the oversized window were checked.
            Linearizability::TooLarge(checked) => unchecked += usize::from(checked == 0),
        }
    }
    if unchecked > 0 && unchecked == keys.len() {
        found.push(Violation::new(
            NAME,
            0,
            "no key could be checked: too many concurrent operations",
        ));
    }
    found
}

/// Splits an operation into one independent call per register that it accesses.
fn calls(operation: &Operation, numbers: &mut ValueInterner) -> Vec<(String, RegisterCall)> {
    let known = operation.outcome == Outcome::Ok;
    if operation.outcome == Outcome::Fail || operation.stale {
        return Vec::new();
    }
    let call = |key: &str, does| {
        let call = RegisterCall {
            index: operation.index,
            begun: operation.begun,
            ended: operation.ended,
            does,
        };
        (key.to_owned(), call)
    };
    if known && !operation.held {
        return match &operation.compares[..] {
            [(key, value)] => vec![call(key, RegisterEffect::Differs(numbers.of(value)))],
            // With several compares, the one that failed is unknown.
            _ => Vec::new(),
        };
    }
    let mut keys: BTreeMap<&str, (Option<ValueId>, Option<ValueId>)> = BTreeMap::new();
    for (key, value) in &operation.compares {
        keys.insert(key, (Some(numbers.of(value)), None));
    }
    for step in &operation.steps {
        let (if_is, written) = keys.entry(step.key()).or_default();
        match step {
            HistoryStep::Read(_, value) if known && written.is_none() && !value.is_array() => {
                *if_is = Some(numbers.of(value));
            }
            HistoryStep::Read(..) => {}
            HistoryStep::Write(_, value) => *written = Some(numbers.of(value)),
            HistoryStep::Delete(_) => *written = Some(NULL),
            // Lists are not registers.
            HistoryStep::Append(..) => {}
        }
    }
    let calls = keys.into_iter().filter_map(|(key, does)| match does {
        (if_is, Some(value)) => Some(call(key, RegisterEffect::Write { if_is, value })),
        (Some(value), None) if known => Some(call(key, RegisterEffect::Read(value))),
        (_, None) => None,
    });
    calls.collect()
}

/// The possible values of a register, each with the indeterminate calls that are still pending.
type WindowEndStates = FxHashSet<(ValueId, Vec<usize>)>;

fn linearizable(calls: &[RegisterCall]) -> Linearizability {
    let mut calls: Vec<&RegisterCall> = relevant_calls(calls).collect();
    calls.sort_by_key(|call| call.begun);
    // The possible states after the windows checked so far.
    let mut possible = WindowEndStates::from_iter([(NULL, Vec::new())]);
    let mut at = 0;
    while at < calls.len() {
        let window_len = window_len(&calls[at..]);
        if window_len > WINDOW_CALLS_MAX {
            return Linearizability::TooLarge(at);
        }
        let mut after = WindowEndStates::default();
        let mut budget = STATES_MAX;
        for (register, open) in &possible {
            let all = open.iter().copied().chain(at..at + window_len);
            let all: Vec<(usize, &RegisterCall)> = all.map(|at| (at, calls[at])).collect();
            match search(&all, *register, &mut budget) {
                Some(ends) => after.extend(ends),
                None => return Linearizability::TooLarge(at),
            }
        }
        if after.is_empty() {
            return Linearizability::Wrong;
        }
        possible = after;
        at += window_len;
    }
    Linearizability::Fine
}

/// Filters out the indeterminate writes that cannot explain any result, because their value was never read and no
/// compare failed.
fn relevant_calls(calls: &[RegisterCall]) -> impl Iterator<Item = &RegisterCall> {
    let mut wanted = FxHashSet::default();
    let mut explains_all = false;
    for call in calls {
        match call.does {
            RegisterEffect::Read(value) => _ = wanted.insert(value),
            RegisterEffect::Write { if_is, .. } => wanted.extend(if_is),
            RegisterEffect::Differs(_) => explains_all = true,
        }
    }
    calls.iter().filter(move |call| match call.does {
        RegisterEffect::Write { value, .. } => {
            !call.never_ends() || explains_all || wanted.contains(&value)
        }
        RegisterEffect::Read(_) | RegisterEffect::Differs(_) => true,
    })
}

/// Returns the length of the first window: the calls up to the first quiescent point. Calls that never complete do not
/// extend a window.
fn window_len(calls: &[&RegisterCall]) -> usize {
    let mut until = 0;
    for (at, call) in calls.iter().enumerate() {
        if at > 0 && call.begun > until {
            return at;
        }
        if !call.never_ends() {
            until = until.max(call.ended);
        } else {
            until = until.max(call.begun);
        }
    }
    calls.len()
}

/// A bit set of call indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Set([u64; Set::CAPACITY / 64]);

impl Set {
    /// The capacity: one window, plus room for pending calls from earlier windows.
    const CAPACITY: usize = 512;

    fn has(&self, at: usize) -> bool {
        self.0[at / 64] >> (at % 64) & 1 == 1
    }

    fn with(mut self, at: usize) -> Set {
        self.0[at / 64] |= 1 << (at % 64);
        self
    }

    fn is_part_of(&self, other: &Set) -> bool {
        self.0
            .iter()
            .zip(&other.0)
            .all(|(one, other)| one & !other == 0)
    }
}

/// The calls linearized so far, and the resulting register value.
#[derive(Clone, Copy)]
struct SearchPosition {
    /// The linearized calls that have a completion.
    ending: Set,
    /// The linearized indeterminate calls.
    open: Set,
    register: ValueId,
}

/// The calls of a window in invocation order, and the pending calls from earlier windows.
struct WindowSearch<'c> {
    open: Vec<(usize, &'c RegisterCall)>,
    ending: Vec<&'c RegisterCall>,
}

impl WindowSearch<'_> {
    /// Returns the earliest completion time of the remaining calls, or `None` if none remains. Only a call that starts
    /// by then can be linearized next.
    fn first_end(&self, position: &SearchPosition) -> Option<u64> {
        let mut first = None;
        for (at, call) in self.ending.iter().enumerate() {
            if first.is_some_and(|end| call.begun > end) {
                break;
            }
            if !position.ending.has(at) {
                first = Some(first.map_or(call.ended, |end: u64| end.min(call.ended)));
            }
        }
        first
    }

    /// Returns the states reached by linearizing one more indeterminate call.
    fn open_ones(
        &self,
        from: SearchPosition,
        first_end: u64,
    ) -> impl Iterator<Item = SearchPosition> {
        let open = self.open.iter().enumerate();
        let may_be_next =
            open.filter(move |(at, (_, call))| !from.open.has(*at) && call.begun <= first_end);
        may_be_next.filter_map(move |(at, (_, call))| {
            Some(SearchPosition {
                register: call.applied(from.register)?,
                open: from.open.with(at),
                ..from
            })
        })
    }

    /// Returns the states reached by linearizing one more completed call.
    fn ending_ones(
        &self,
        from: SearchPosition,
        first_end: u64,
    ) -> impl Iterator<Item = SearchPosition> {
        let may_be_next = self.may_be_next(from, first_end);
        may_be_next.filter_map(move |(at, call)| {
            Some(SearchPosition {
                register: call.applied(from.register)?,
                ending: from.ending.with(at),
                ..from
            })
        })
    }

    fn may_be_next(
        &self,
        from: SearchPosition,
        first_end: u64,
    ) -> impl Iterator<Item = (usize, &RegisterCall)> {
        let begun = self.ending.iter().copied();
        let begun = begun.take_while(move |call| call.begun <= first_end);
        begun
            .enumerate()
            .filter(move |(at, _)| !from.ending.has(*at))
    }

    /// Linearizes all read-only calls that are currently possible, since delaying them gains nothing. Also returns the
    /// earliest completion time of the remaining calls.
    fn settled(&self, mut position: SearchPosition) -> (SearchPosition, Option<u64>) {
        loop {
            let Some(first_end) = self.first_end(&position) else {
                return (position, None);
            };
            let mut next = self.may_be_next(position, first_end);
            let looks = next
                .find(|(_, call)| call.is_read_only() && call.applied(position.register).is_some());
            let Some((at, _)) = looks else {
                return (position, Some(first_end));
            };
            position.ending = position.ending.with(at);
        }
    }
}

/// Returns the possible register values after all completed calls are linearized, each with the indeterminate calls
/// that remain. Returns `None` if the budget is exhausted.
fn search(
    calls: &[(usize, &RegisterCall)],
    register: ValueId,
    budget: &mut usize,
) -> Option<WindowEndStates> {
    let (open, ending): (Vec<_>, Vec<_>) = calls.iter().partition(|(_, call)| call.never_ends());
    let ending: Vec<&RegisterCall> = ending.into_iter().map(|(_, call)| call).collect();
    if open.len().max(ending.len()) > Set::CAPACITY {
        return None;
    }
    let search = WindowSearch { open, ending };
    let mut ends = WindowEndStates::default();
    // The sets of indeterminate calls used to reach each state. A path that used a subset dominates one that used more.
    let mut seen: FxHashMap<(Set, ValueId), Vec<Set>> = FxHashMap::default();
    let mut stack = vec![SearchPosition {
        ending: Set::default(),
        open: Set::default(),
        register,
    }];
    // The states whose indeterminate calls are still to be tried. In this order, states that used fewer are explored first.
    let mut deferred = VecDeque::new();
    loop {
        let Some(position) = stack.pop() else {
            let Some((position, first_end)) = deferred.pop_front() else {
                break;
            };
            stack.extend(search.open_ones(position, first_end));
            continue;
        };
        let (position, first_end) = search.settled(position);
        let reached = (position.ending, position.register);
        let before = seen.entry(reached).or_default();
        if before.iter().any(|fewer| fewer.is_part_of(&position.open)) {
            continue;
        }
        before.push(position.open);
        *budget = budget.checked_sub(1)?;
        let Some(first_end) = first_end else {
            // The remaining indeterminate calls can be linearized in a later window.
            let left = search.open.iter().enumerate();
            let left = left.filter(|(at, _)| !position.open.has(*at));
            let left = left.map(|(_, (at, _))| *at).collect();
            ends.insert((position.register, left));
            continue;
        };
        deferred.push_back((position, first_end));
        stack.extend(search.ending_ones(position, first_end));
    }
    Some(ends)
}

#[cfg(test)]
#[path = "windows_tests.rs"]
mod tests;
