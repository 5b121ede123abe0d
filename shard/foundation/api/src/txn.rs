//! A transaction builder, and pure predicates on transactions that routers and groups share.

use bytes::Bytes;

use crate::range::prefix_end;
use crate::shard::change::By;
use crate::shard::compare::{Relation, Target};
use crate::shard::operation::Operation;
use crate::shard::{
    self, Change, Compare, LeaseStep, Place, Put, RangeRead, Remove, Sequence, Span, Txn,
};
use crate::{ConditionKind, LeaseStepKind, TxnOpResponse};

/// A transaction builder. Operations go into the `then` branch until [`otherwise`](Self::otherwise) is called.
#[derive(Debug, Clone, Default)]
pub struct TxnBuilder {
    txn: Txn,
    otherwise: bool,
}

impl TxnBuilder {
    /// Creates an empty transaction.
    pub fn new() -> TxnBuilder {
        TxnBuilder::default()
    }

    /// Requires that the key exists with this create revision. Revision 0 requires that the key does not exist.
    pub fn if_created(self, key: &Bytes, revision: u64) -> TxnBuilder {
        self.if_equal(key, Target::CreateRevision(signed(revision)))
    }

    /// Requires that the key exists.
    pub fn if_there(self, key: &Bytes) -> TxnBuilder {
        self.compare(only(key), Relation::Greater, Target::Version(0))
    }

    /// Requires that the key has this modification revision.
    pub fn if_changed(self, key: &Bytes, revision: u64) -> TxnBuilder {
        self.if_equal(key, Target::ModRevision(signed(revision)))
    }

    /// Requires that no key has this prefix.
    pub fn if_none(self, prefix: &Bytes) -> TxnBuilder {
        self.compare(below(prefix), Relation::Equal, Target::Count(0))
    }

    /// Requires that at least `count` keys have this prefix, and that none was created after `revision`.
    pub fn if_remaining(self, prefix: &Bytes, count: u64, revision: u64) -> TxnBuilder {
        let later = Target::CreateRevision(signed(revision.saturating_add(1)));
        let built = self.compare(below(prefix), Relation::Less, later);
        match count.checked_sub(1) {
            Some(fewer) => built.compare(below(prefix), Relation::Greater, Target::Count(fewer)),
            None => built,
        }
    }

    /// Requires that a field of the key equals `target`.
    pub fn if_equal(self, key: &Bytes, target: Target) -> TxnBuilder {
        self.compare(only(key), Relation::Equal, target)
    }

    /// Requires that a field of the key differs from `target`. A missing key fails every comparison of its value.
    pub fn if_not_equal(self, key: &Bytes, target: Target) -> TxnBuilder {
        self.compare(only(key), Relation::NotEqual, target)
    }

    /// Makes a list of operations without compares depend on a key's condition. If the condition is false, the
    /// transaction only reads the key, without its value, so that the result is small enough to be stored for retries.
    pub fn provided(self, key: &Bytes, condition: Option<shard::Condition>) -> TxnBuilder {
        // Compares form a conjunction, so each condition becomes "the key is at none of these revisions", or its negation.
        let existing = |listed: shard::Revisions| {
            Vec::from_iter(listed.revisions.into_iter().filter(|at| *at != 0))
        };
        let (revisions, is_negated) = match condition.and_then(|condition| condition.kind) {
            None => return self,
            Some(ConditionKind::Present(_)) => (vec![0], false),
            Some(ConditionKind::Absent(_)) => (vec![0], true),
            Some(ConditionKind::RevisionIsNot(listed)) => (existing(listed), false),
            Some(ConditionKind::RevisionIs(listed)) => (existing(listed), true),
        };
        let mut built = self.otherwise().range(RangeRead {
            span: Some(only(key)),
            keys_only: true,
            ..RangeRead::default()
        });
        for at in revisions {
            let target = Target::ModRevision(signed(at));
            built = built.compare(only(key), Relation::NotEqual, target);
        }
        if is_negated {
            std::mem::swap(&mut built.txn.then, &mut built.txn.otherwise);
        }
        built
    }

    fn compare(mut self, span: Span, relation: Relation, target: Target) -> TxnBuilder {
        self.txn.compares.push(Compare {
            span: Some(span),
            relation: relation as i32,
            target: Some(target),
        });
        self
    }

    /// Adds the following operations to the branch that runs if a compare fails.
    pub fn otherwise(mut self) -> TxnBuilder {
        self.otherwise = true;
        self
    }

    /// Puts a record.
    pub fn put(self, key: &Bytes, put: Put) -> TxnBuilder {
        self.operation(Operation::Place(Place {
            key: key.clone(),
            put: Some(put),
            ..Place::default()
        }))
    }

    /// Replaces a key's value and keeps its lease.
    pub fn put_under_same_lease(self, key: &Bytes, put: Put) -> TxnBuilder {
        self.operation(Operation::Place(Place {
            key: key.clone(),
            put: Some(put),
            keep_lease: true,
            ..Place::default()
        }))
    }

    /// Updates a key's revision without changing its value or lease.
    pub fn touch(self, key: &Bytes) -> TxnBuilder {
        self.operation(Operation::Place(Place {
            key: key.clone(),
            put: Some(Put::default()),
            keep_value: true,
            keep_lease: true,
            ..Place::default()
        }))
    }

    /// Adds to a decimal integer value. A missing key counts as 0.
    pub fn add(self, key: &Bytes, number: i64) -> TxnBuilder {
        self.change(key, By::Add(number))
    }

    /// Applies a read-modify-write operation to a value.
    pub fn change(self, key: &Bytes, by: By) -> TxnBuilder {
        self.operation(Operation::Change(Change {
            key: key.clone(),
            previous: false,
            by: Some(by),
        }))
    }

    /// Puts a record at the next key of a sequence.
    pub fn sequence(self, sequence: Sequence) -> TxnBuilder {
        self.operation(Operation::Sequence(sequence))
    }

    /// Grants a lease.
    pub fn grant(self, lease: u64, ttl_s: u64) -> TxnBuilder {
        self.lease(LeaseStep {
            ttl_s,
            ..lease_step(LeaseStepKind::Grant, lease)
        })
    }

    /// Adds a lease lifecycle step.
    pub fn lease(self, step: LeaseStep) -> TxnBuilder {
        self.operation(Operation::Lease(step))
    }

    /// Ends a lease whose remaining keys are all in its home group and are deleted by the preceding operations.
    pub fn drop(self, lease: u64) -> TxnBuilder {
        self.lease(lease_step(LeaseStepKind::Drop, lease))
    }

    /// Removes a key.
    pub fn remove(self, key: &Bytes) -> TxnBuilder {
        self.operation(Operation::Remove(Remove {
            span: Some(only(key)),
            previous: false,
            ..Remove::default()
        }))
    }

    /// Removes all keys with this prefix.
    pub fn remove_below(self, prefix: &Bytes) -> TxnBuilder {
        self.operation(Operation::Remove(Remove {
            span: Some(below(prefix)),
            previous: false,
            ..Remove::default()
        }))
    }

    /// Reads a key.
    pub fn read(self, key: &Bytes) -> TxnBuilder {
        self.operation(Operation::Range(RangeRead {
            span: Some(only(key)),
            ..RangeRead::default()
        }))
    }

    /// Reads a range. [`below`] builds the span of a prefix.
    pub fn range(self, range: RangeRead) -> TxnBuilder {
        self.operation(Operation::Range(range))
    }

    /// Adds an arbitrary operation to the current branch.
    pub fn operation(mut self, operation: Operation) -> TxnBuilder {
        let list = match self.otherwise {
            false => &mut self.txn.then,
            true => &mut self.txn.otherwise,
        };
        list.push(operation.into());
        self
    }

    /// Returns the transaction.
    pub fn build(self) -> Txn {
        self.txn
    }
}

impl shard::CrossGroupCommit {
    /// Describes the commit of an attempt.
    pub fn new(prepare: &shard::Prepare, attempt: u64, revision: u64, path: &[bool]) -> Self {
        Self {
            revision,
            attempt,
            path: path.to_vec(),
            groups: prepare.participants.iter().map(|one| one.group).collect(),
        }
    }

    /// Adds the groups that are not listed yet, and returns whether there were any.
    pub fn add_groups(&mut self, groups: &[u32]) -> bool {
        let listed = self.groups.len();
        for group in groups {
            if !self.groups.contains(group) {
                self.groups.push(*group);
            }
        }
        self.groups.len() > listed
    }
}

impl From<Operation> for shard::Operation {
    fn from(operation: Operation) -> shard::Operation {
        shard::Operation {
            operation: Some(operation),
            event_order: 0,
        }
    }
}

/// Returns a lease step with only its kind and id set.
pub fn lease_step(kind: LeaseStepKind, id: u64) -> LeaseStep {
    LeaseStep {
        kind: kind as i32,
        id,
        ..LeaseStep::default()
    }
}

/// Returns the span of a single key.
pub fn only(key: &Bytes) -> Span {
    Span {
        start: key.clone(),
        ..Span::default()
    }
}

/// Returns the span of all keys with this prefix.
pub fn below(prefix: &Bytes) -> Span {
    Span {
        start: prefix.clone(),
        end: prefix_end(prefix).unwrap_or_default(),
        range: true,
        ..Span::default()
    }
}

/// Converts a revision to the signed form that compares use, as in etcd.
fn signed(revision: u64) -> i64 {
    i64::try_from(revision).unwrap_or(i64::MAX)
}

/// Visits the operations in both branches of a tree, and those of a nested transaction in its place.
pub fn for_each_operation<'t>(txn: &'t mut Txn, visit: &mut dyn FnMut(&'t mut Operation)) {
    for operation in txn.then.iter_mut().chain(&mut txn.otherwise) {
        match &mut operation.operation {
            Some(Operation::Txn(inner)) => for_each_operation(inner, visit),
            Some(operation) => visit(operation),
            None => {}
        }
    }
}

/// Returns whether an operation always modifies state when it succeeds. If it cannot modify state, it fails.
pub fn always_changes(operation: &shard::Operation) -> bool {
    match &operation.operation {
        Some(
            Operation::Place(_)
            | Operation::Change(_)
            | Operation::Lease(_)
            | Operation::Sequence(_)
            | Operation::Znodes(_),
        ) => true,
        Some(Operation::Range(_) | Operation::Remove(_) | Operation::Txn(_)) | None => false,
    }
}

/// Returns whether no branch writes, in which case the transaction needs no log entry.
pub fn reads_only(txn: &Txn) -> bool {
    all_read(txn.then.iter().chain(&txn.otherwise))
}

/// Returns whether the transaction modifies state exactly when all of its compares hold.
pub fn changes_if_all_hold(txn: &Txn) -> bool {
    !txn.compares.is_empty() && txn.then.iter().any(always_changes) && all_read(&txn.otherwise)
}

/// Whether a transaction changed anything, judging by its responses.
pub fn has_changed(responses: &[shard::OpResponse]) -> bool {
    responses.iter().any(|response| match &response.response {
        Some(
            TxnOpResponse::Placed(_)
            | TxnOpResponse::Changed(_)
            | TxnOpResponse::Sequenced(_)
            | TxnOpResponse::Znodes(_)
            | TxnOpResponse::Lease(_),
        ) => true,
        Some(TxnOpResponse::Removed(removed)) => removed.count > 0,
        Some(TxnOpResponse::Ranged(_)) | None => false,
    })
}

fn all_read<'o>(operations: impl IntoIterator<Item = &'o shard::Operation>) -> bool {
    let mut operations = operations.into_iter();
    operations.all(|operation| match &operation.operation {
        Some(Operation::Range(_)) => true,
        Some(Operation::Txn(inner)) => reads_only(inner),
        Some(
            Operation::Place(_)
            | Operation::Remove(_)
            | Operation::Change(_)
            | Operation::Lease(_)
            | Operation::Sequence(_)
            | Operation::Znodes(_),
        )
        | None => false,
    })
}
