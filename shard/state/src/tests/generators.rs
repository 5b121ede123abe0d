//! Request specs that proptest generates and shrinks. Small numbers refer to state that exists only when the request is
//! sent. [`RequestBuilder`] turns the specs into messages.

use std::sync::LazyLock;

use bytes::Bytes;
use caucus_api::TxnOp;
use caucus_api::range::prefix_end;
use caucus_api::shard::change::By;
use caucus_api::shard::compare::Target;
use caucus_api::shard::{
    Change, Compare, Filter, LeaseStep, Operation, Place, Put, RangeRead, Remove, Sequence, Span,
    Txn,
};
use caucus_planted::NameProfile;
use caucus_ring::VnodeSet;
use proptest::prelude::*;

use super::super::packing::SEPARATE_BYTES_MIN;
use super::model::GroupModel;

/// Keys in many vnodes, some of which the group does not own, under both the default rule and a custom rule. The parts that
/// decide a key's vnode and its place in the order are fixed, because the mutation tests need operations to collide.
pub(super) static KEYS: LazyLock<[&[u8]; 14]> = LazyLock::new(|| {
    let names = NameProfile::KEY
        .without_slashes()
        .bytes_max(200)
        .names(1, 8);
    let key = |start: &str, name: usize| -> &'static [u8] {
        [start.as_bytes(), &names[name][..]].concat().leak()
    };
    [
        key("/a/b/o", 0),
        key("/a/b/o", 1),
        b"/a/b/\x00\xff",
        key("/c/d/e/f", 0),
        key("/c/d/e/f", 2),
        b"/whole/x",
        b"/whole/y",
        b"plain",
        b"plainer",
        b"dir/",
        key("dir/x", 6),
        b"\xff\xff",
        b"/",
        key("/q/r/s", 7),
    ]
});

/// Mostly numbers, for arithmetic, and one value that is stored separately.
pub(super) const VALUES: [&[u8]; 8] = [
    b"0",
    b"1",
    b"-5",
    b"7",
    b"9223372036854775807",
    b"-9223372036854775808",
    &[b'x'; SEPARATE_BYTES_MIN],
    b"",
];
const NUMBERS: [i64; 6] = [0, 1, -5, 7, i64::MAX, i64::MIN];
/// Lease ids for a ring of 16 vnodes. The first three are homed in this group.
pub(super) const LEASES: [u64; 5] = [2, 3, 18, 4, 7];

/// A single key or a range between two keys.
#[derive(Clone, Debug)]
pub(super) struct SpanSpec {
    key: usize,
    /// `None` means a single key. The index after the last key means an unbounded end, and higher indices mean the
    /// key's whole directory.
    to: Option<usize>,
}

#[derive(Clone, Debug)]
pub(super) struct TxnSpec {
    compares: Vec<CompareSpec>,
    then: Vec<OpSpec>,
    otherwise: Vec<OpSpec>,
}

#[derive(Clone, Debug)]
struct CompareSpec {
    span: SpanSpec,
    relation: i32,
    target: u8,
    /// The offset from the stored value.
    off: i64,
    value: usize,
}

#[derive(Clone, Debug)]
struct Read {
    /// 0 reads the current state, a positive number reads that many revisions back, and a negative number is an invalid
    /// revision.
    back: i64,
    limit: u64,
    order: i32,
    target: i32,
    /// Bits: keys only, count only, uncounted, filtered.
    how: u8,
}

/// The lease of a put.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attach {
    lease: usize,
    /// Whether the put names the correct OPEN record of another group's lease.
    knows: bool,
}

#[derive(Clone, Debug)]
enum OpSpec {
    Range(SpanSpec, Read),
    Place {
        key: usize,
        value: usize,
        attach: Option<Attach>,
        keep_value: bool,
        keep_lease: bool,
        previous: bool,
    },
    /// Optionally removes only keys attached to a lease.
    Remove(SpanSpec, bool, Option<usize>),
    Change(usize, u8, usize, bool),
    Lease {
        kind: i32,
        lease: usize,
        /// Selects the correct grant, a wrong one, or none.
        grant: u8,
        group: u32,
    },
    Sequence(usize, u64),
    Txn(TxnSpec),
}

fn key() -> impl Strategy<Value = usize> + Clone {
    // Favor the first few keys, so that operations collide.
    prop_oneof![3 => 0..4_usize, 2 => 0..KEYS.len()]
}

fn lease() -> impl Strategy<Value = usize> + Clone {
    prop_oneof![2 => Just(0), 3 => 0..LEASES.len()]
}

fn stretch() -> impl Strategy<Value = SpanSpec> + Clone {
    let to = prop_oneof![2 => Just(None), 1 => (0..=KEYS.len() + 4).prop_map(Some)];
    (key(), to).prop_map(|(key, to)| SpanSpec { key, to })
}

fn look() -> impl Strategy<Value = CompareSpec> + Clone {
    (stretch(), 0..4_i32, 0..7_u8, -1..2_i64, 0..VALUES.len()).prop_map(
        |(span, relation, target, off, value)| CompareSpec {
            span,
            relation,
            target,
            off,
            value,
        },
    )
}

fn read() -> impl Strategy<Value = Read> + Clone {
    let back = prop_oneof![4 => Just(0_i64), 5 => 1..16_i64, 1 => -3..0_i64];
    (back, 0..4_u64, 0..3_i32, 0..5_i32, 0..16_u8).prop_map(|(back, limit, order, target, how)| {
        Read {
            back,
            limit,
            order,
            target,
            how,
        }
    })
}

pub(super) fn attach() -> impl Strategy<Value = Option<Attach>> + Clone {
    let attach = (lease(), prop::bool::weighted(0.8));
    let attach = attach.prop_map(|(lease, knows)| Attach { lease, knows });
    prop::option::weighted(0.4, attach)
}

fn op() -> impl Strategy<Value = OpSpec> + Clone {
    let place = (
        key(),
        0..VALUES.len(),
        attach(),
        (prop::bool::weighted(0.1), prop::bool::weighted(0.15)),
        any::<bool>(),
    )
        .prop_map(
            |(key, value, attach, (keep_value, keep_lease), previous)| OpSpec::Place {
                key,
                value,
                attach,
                keep_value,
                keep_lease,
                previous,
            },
        );
    let of = prop::option::weighted(0.3, lease());
    // Grant is the most frequent lease step.
    let kind = prop_oneof![2 => Just(1_i32), 1 => Just(2_i32), 3 => 1..10_i32];
    let lease =
        (kind, 0..LEASES.len(), 0..4_u8, 5..8_u32).prop_map(|(kind, lease, grant, group)| {
            OpSpec::Lease {
                kind,
                lease,
                grant,
                group,
            }
        });
    let change = (key(), 0..5_u8, 0..NUMBERS.len(), any::<bool>());
    prop_oneof![
        3 => (stretch(), read()).prop_map(|(span, read)| OpSpec::Range(span, read)),
        4 => place,
        2 => (stretch(), any::<bool>(), of).prop_map(|(span, previous, of)| OpSpec::Remove(span, previous, of)),
        2 => change.prop_map(|(key, by, number, previous)| OpSpec::Change(key, by, number, previous)),
        3 => lease,
        1 => (key(), 0..3_u64).prop_map(|(key, count)| OpSpec::Sequence(key, count)),
    ]
}

pub(super) fn tree() -> impl Strategy<Value = TxnSpec> + Clone {
    let leaf = op().boxed();
    let list = prop::collection::vec(leaf, 0..3);
    let some = prop::collection::vec(look(), 0..3);
    let flat = (some.clone(), list.clone(), list).prop_map(|(compares, then, otherwise)| TxnSpec {
        compares,
        then,
        otherwise,
    });
    flat.prop_recursive(2, 16, 3, move |inner| {
        let op = prop_oneof![3 => op(), 1 => inner.prop_map(OpSpec::Txn)].boxed();
        let list = prop::collection::vec(op, 1..4);
        (some.clone(), list.clone(), list).prop_map(|(compares, then, otherwise)| TxnSpec {
            compares,
            then,
            otherwise,
        })
    })
}

/// Turns request specs into messages for the model's current state.
pub(super) struct RequestBuilder<'m> {
    pub(super) model: &'m GroupModel,
    /// Whether to use only keys of this group.
    pub(super) alone: bool,
}

impl RequestBuilder<'_> {
    fn key(&self, pick: usize) -> Bytes {
        let mine = |key: &&&[u8]| self.model.owned.contains(self.model.vnode(key));
        let pool: Vec<&[u8]> = match self.alone {
            true => KEYS.iter().filter(mine).copied().collect(),
            false => KEYS.to_vec(),
        };
        Bytes::from_static(pool[pick % pool.len()])
    }

    fn span(&self, stretch: &SpanSpec) -> Span {
        let start = self.key(stretch.key);
        let Some(to) = stretch.to else {
            return Span {
                start,
                ..Span::default()
            };
        };
        if to > KEYS.len()
            && let Some(directory) = self.directory(&start)
        {
            return directory;
        }
        let end = match to {
            to if to >= KEYS.len() => Bytes::new(),
            to => self.key(to),
        };
        let (start, end) = match end.is_empty() || start < end {
            true => (start, end),
            false => (end, start),
        };
        // Avoid an empty range from a key to itself.
        let end = if start == end { Bytes::new() } else { end };
        Span {
            start,
            end,
            range: true,
            vnodes: self.vnodes().to_packed().into(),
        }
    }

    /// Returns the span of a key's directory as a router would send it, if all its keys are in one vnode.
    fn directory(&self, key: &Bytes) -> Option<Span> {
        let at = key.iter().rposition(|byte| *byte == b'/')?;
        let name = key.slice(..=at);
        let is_one = [&b"/a/b/"[..], b"/c/d/e/", b"/q/r/", b"dir/"].contains(&&name[..]);
        is_one.then(|| Span {
            end: prefix_end(&name).unwrap_or_default(),
            start: name,
            range: true,
            vnodes: VnodeSet::single(self.model.vnode(key)).to_packed().into(),
        })
    }

    fn vnodes(&self) -> VnodeSet {
        match self.alone {
            true => self.model.owned.clone(),
            false => VnodeSet::full(super::history::VNODES),
        }
    }

    pub(super) fn tree(&self, tree: &TxnSpec) -> Txn {
        let list = |all: &[OpSpec]| all.iter().map(|op| self.op(op)).collect();
        Txn {
            compares: tree.compares.iter().map(|look| self.look(look)).collect(),
            then: list(&tree.then),
            otherwise: list(&tree.otherwise),
        }
    }

    fn look(&self, look: &CompareSpec) -> Compare {
        let span = self.span(&look.span);
        let there = self.model.keys.get(&span.start).cloned();
        let there = there.unwrap_or_default();
        let beside = |value: u64| value as i64 + look.off;
        let target = match look.target {
            0 => Target::Version(beside(there.version)),
            1 => Target::CreateRevision(beside(there.create_revision)),
            2 => Target::ModRevision(beside(there.mod_revision)),
            3 => Target::Lease(beside(there.lease)),
            4 => Target::Value(Bytes::from_static(VALUES[look.value])),
            5 => Target::Number(NUMBERS[look.value % NUMBERS.len()]),
            _ => Target::Count(look.value as u64),
        };
        Compare {
            span: Some(span),
            relation: look.relation,
            target: Some(target),
        }
    }

    fn read(&self, span: &SpanSpec, read: &Read) -> RangeRead {
        let highest = self.model.highest as i64;
        let has = |bit: u8| read.how & bit != 0;
        RangeRead {
            span: Some(self.span(span)),
            revision: match read.back {
                0 => 0,
                -1 => -1,
                back => highest - back + 2,
            },
            limit: read.limit,
            order: read.order,
            target: read.target,
            keys_only: has(1),
            count_only: has(2) && has(1),
            uncounted: has(4),
            aside: has(4) && has(2),
            filter: (has(8) && has(1)).then(|| Filter {
                mod_min: (highest / 3) as u64,
                mod_max: (highest as u64).saturating_sub(read.limit),
                create_min: read.limit,
                create_max: 0,
            }),
        }
    }

    /// Adds the lease fields to a put.
    pub(super) fn attached(&self, attach: Option<Attach>, put: Put) -> Put {
        let Some(attach) = attach else {
            return put;
        };
        let lease = LEASES[attach.lease];
        let open = self.model.open.get(&lease).copied().unwrap_or(0);
        Put {
            lease,
            lease_grant: 77,
            lease_open: open + u64::from(!attach.knows),
            ..put
        }
    }

    fn op(&self, op: &OpSpec) -> Operation {
        let operation = match op {
            OpSpec::Range(span, read) => TxnOp::Range(self.read(span, read)),
            OpSpec::Place {
                key,
                value,
                attach,
                keep_value,
                keep_lease,
                previous,
            } => TxnOp::Place(Place {
                key: self.key(*key),
                put: Some(self.attached(
                    *attach,
                    Put {
                        value: Bytes::from_static(VALUES[*value]),
                        content_type: "text/plain".to_owned(),
                        ..Put::default()
                    },
                )),
                keep_value: *keep_value,
                keep_lease: *keep_lease,
                previous: *previous,
            }),
            OpSpec::Remove(span, previous, of) => {
                let lease = of.map_or(0, |of| LEASES[of]);
                let granted = self.model.leases.get(&lease).map(|lease| lease.grant);
                TxnOp::Remove(Remove {
                    span: Some(self.span(span)),
                    previous: *previous,
                    lease,
                    lease_grant: granted.unwrap_or(77),
                })
            }
            OpSpec::Change(key, by, number, previous) => TxnOp::Change(Change {
                key: self.key(*key),
                previous: *previous,
                by: Some(match by {
                    0 | 1 => By::Add(NUMBERS[*number]),
                    2 => By::Min(NUMBERS[*number]),
                    3 => By::Max(NUMBERS[*number]),
                    _ => By::Append(Bytes::from_static(VALUES[*number])),
                }),
            }),
            OpSpec::Lease {
                kind,
                lease,
                grant,
                group,
            } => TxnOp::Lease(self.step(*kind, *lease, *grant, *group)),
            OpSpec::Sequence(key, count) => {
                let key = self.key(*key);
                let directory = key.iter().rposition(|byte| *byte == b'/');
                let directory = &key[..directory.map_or(0, |last| last + 1)];
                TxnOp::Sequence(Sequence {
                    counter: [directory, b"#"].concat().into(),
                    prefix: [directory, b"n"].concat().into(),
                    count: *count,
                    put: Some(Put {
                        value: Bytes::from_static(b"numbered"),
                        ..Put::default()
                    }),
                })
            }
            OpSpec::Txn(tree) => TxnOp::Txn(self.tree(tree)),
        };
        operation.into()
    }

    fn step(&self, kind: i32, lease: usize, grant: u8, group: u32) -> LeaseStep {
        // In a single-group transaction, a lease homed elsewhere can only be opened and closed.
        let lease = match self.alone && !matches!(kind, 2 | 7) {
            true => lease % 3,
            false => lease,
        };
        let id = LEASES[lease];
        let granted = self.model.leases.get(&id).map_or(0, |lease| lease.grant);
        LeaseStep {
            kind,
            id,
            grant: match grant {
                0 | 1 => 0,
                2 => granted,
                _ => granted + 1,
            },
            ttl_s: 10,
            rest_ms: u64::from(group) * 100,
            group,
            ..LeaseStep::default()
        }
    }
}
