//! The ACL checks of transactions. A comparison or a deletion has an effect, so it is checked before the execution.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_api::range::successor;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::range_read::Target as SortTarget;
use caucus_api::shard::{Compare, Item, Record, Span, Txn, TxnDone};
use caucus_api::txn::reads_only;
use caucus_api::znode::{TREES, permission};
use caucus_api::{TxnOp, TxnOpResponse};
use caucus_ring::Revision;
use caucus_router::{Error, Listing, Outcome, Reason, Transacted};
use tokio::time::Instant;

use super::{AclReader, covers_trees, heads_of, keys_with_znode_data, within_trees};
use crate::{Accessor, not_applied};

/// The number of executions of a transaction whose compared znodes keep changing.
const ATTEMPTS_MAX: u32 = 8;

/// What a transaction does with the znodes of a span.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ZnodeUse {
    /// Returns the data of one key.
    Get,
    /// Returns the data of a range. The result omits protected znodes.
    List,
    /// Depends on the data, through a comparison or a sort order.
    Compare,
    /// Deletes a range.
    Delete,
}

/// A use of the keys `[start, end)` at a revision, where 0 is the current one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct UsedRange {
    usage: ZnodeUse,
    start: Bytes,
    end: Bytes,
    revision: u64,
}

impl UsedRange {
    fn span(&self) -> Span {
        Span {
            start: self.start.clone(),
            end: self.end.clone(),
            range: true,
            ..Span::default()
        }
    }
}

/// The uses of znodes in all branches of a transaction.
#[derive(Debug, Default)]
struct ZnodeUses(BTreeSet<UsedRange>);

impl ZnodeUses {
    fn add_txn(&mut self, txn: &Txn) {
        for compare in &txn.compares {
            if let Some(Target::Value(_) | Target::Number(_) | Target::Json(_)) = compare.target {
                self.add_span(ZnodeUse::Compare, compare.span.as_ref(), 0);
            }
        }
        let operations = txn.then.iter().chain(&txn.otherwise);
        for operation in operations.filter_map(|operation| operation.operation.as_ref()) {
            self.add_operation(operation);
        }
    }

    fn add_operation(&mut self, operation: &TxnOp) {
        match operation {
            TxnOp::Txn(inner) => self.add_txn(inner),
            // No such revision is ever granted, so the read cannot succeed.
            TxnOp::Range(read) if read.count_only || read.revision == i64::MAX => {}
            TxnOp::Range(read) => {
                let revision = u64::try_from(read.revision).unwrap_or(0);
                if read.target() == SortTarget::Value {
                    self.add_span(ZnodeUse::Compare, read.span.as_ref(), revision);
                }
                if !read.keys_only {
                    self.add_span(ZnodeUse::List, read.span.as_ref(), revision);
                }
            }
            TxnOp::Remove(remove) => {
                // A group refuses the deletion of a single znode, and a lease takes only its own keys.
                let range = remove.span.as_ref().filter(|span| span.range);
                self.add_span(ZnodeUse::Delete, range.filter(|_| remove.lease == 0), 0);
                if remove.previous {
                    self.add_span(ZnodeUse::List, remove.span.as_ref(), 0);
                }
            }
            TxnOp::Place(place) if place.previous => self.add_key(ZnodeUse::Get, &place.key, 0),
            // The result of an update in place reveals the data.
            TxnOp::Change(change) => self.add_key(ZnodeUse::Get, &change.key, 0),
            TxnOp::Sequence(sequence) => self.add_key(ZnodeUse::Get, &sequence.counter, 0),
            TxnOp::Place(_) | TxnOp::Lease(_) | TxnOp::Znodes(_) => {}
        }
    }

    fn add_span(&mut self, usage: ZnodeUse, span: Option<&Span>, revision: u64) {
        match span {
            Some(span) if span.range => self.add_range(usage, &span.start, &span.end, revision),
            Some(span) if usage == ZnodeUse::List => {
                self.add_key(ZnodeUse::Get, &span.start, revision);
            }
            Some(span) => self.add_key(usage, &span.start, revision),
            None => {}
        }
    }

    fn add_key(&mut self, usage: ZnodeUse, key: &Bytes, revision: u64) {
        if key.starts_with(TREES) {
            self.add_range(usage, key, &successor(key), revision);
        }
    }

    fn add_range(&mut self, usage: ZnodeUse, start: &Bytes, end: &Bytes, revision: u64) {
        if covers_trees(start, end)
            && let Some(Span { start, end, .. }) = within_trees(start, end)
        {
            self.0.insert(UsedRange {
                usage,
                start,
                end,
                revision,
            });
        }
    }
}

impl Accessor {
    /// Executes a transaction with `run`, under the ACLs of the znodes that it uses. `may_repeat` is false if the transaction
    /// has an idempotency key, under which a second execution would only return the first result.
    pub(crate) async fn run_under_acls<F>(
        &self,
        txn: Txn,
        may_repeat: bool,
        deadline: Instant,
        run: impl Fn(Txn) -> F,
    ) -> Result<Transacted, Error>
    where
        F: Future<Output = Result<Transacted, Error>>,
    {
        let mut uses = ZnodeUses::default();
        uses.add_txn(&txn);
        if uses.0.is_empty() || self.bypasses_acls() {
            return run(txn).await;
        }
        let attempts = if may_repeat { ATTEMPTS_MAX } else { 1 };
        Box::pin(self.run_checked(txn, uses, attempts, deadline, run)).await
    }

    async fn run_checked<F>(
        &self,
        txn: Txn,
        uses: ZnodeUses,
        attempts: u32,
        deadline: Instant,
        run: impl Fn(Txn) -> F,
    ) -> Result<Transacted, Error>
    where
        F: Future<Output = Result<Transacted, Error>>,
    {
        let Some(mut reader) = self.acl_reader() else {
            return run(txn).await;
        };
        for _ in 0..attempts {
            let guards = self.check_uses(&reader, &uses, deadline).await;
            let guards = guards.map_err(|error| not_applied(error.reason))?;
            let result = if guards.is_empty() {
                Some(run(txn.clone()).await)
            } else {
                let guarded = Txn {
                    compares: guards,
                    then: vec![TxnOp::Txn(txn.clone()).into()],
                    otherwise: Vec::new(),
                };
                without_guards(run(guarded).await)
            };
            let Some(result) = result else { continue };
            let mut transacted = result?;
            if uses.0.iter().any(|used| used.revision > 0) {
                let found = self.find_protected(&mut reader, read_keys(&transacted.done), deadline);
                found.await.map_err(|error| after_execution(&txn, error))?;
            }
            conceal(&reader, &mut transacted.done);
            return Ok(transacted);
        }
        Err(not_applied(Reason::Conflict))
    }

    /// Fails if an ACL forbids a use. Returns the compares that hold while the compared znodes stay as they were checked.
    async fn check_uses(
        &self,
        reader: &AclReader,
        uses: &ZnodeUses,
        deadline: Instant,
    ) -> Result<Vec<Compare>, Error> {
        let mut guards = Vec::new();
        for used in &uses.0 {
            match used.usage {
                ZnodeUse::List => {}
                ZnodeUse::Delete => self.check_deletion(reader, used, deadline).await?,
                ZnodeUse::Get | ZnodeUse::Compare => {
                    let checked = self.check_heads(reader, used, None, deadline).await?;
                    if used.revision > 0 {
                        let at = Some(Revision(used.revision));
                        self.check_heads(reader, used, at, deadline).await?;
                    } else if used.usage == ZnodeUse::Compare {
                        let next = i64::try_from(checked.0 + 1).unwrap_or(i64::MAX);
                        guards.push(Compare {
                            span: Some(used.span()),
                            relation: Relation::Less.into(),
                            target: Some(Target::ModRevision(next)),
                        });
                    }
                }
            }
        }
        Ok(guards)
    }

    /// Fails if the principal may not read a znode of a range. Returns the revision of the check.
    async fn check_heads(
        &self,
        reader: &AclReader,
        used: &UsedRange,
        revision: Option<Revision>,
        deadline: Instant,
    ) -> Result<Revision, Error> {
        let heads = Listing {
            revision,
            ..heads_of(&used.span())
        };
        let is_protected = |record: &Record| !reader.may_read(record);
        match self.find_head(heads, is_protected, deadline).await? {
            (Some(key), _) => Err(self.unreadable(Some(&key))),
            (None, revision) => Ok(revision),
        }
    }

    /// Fails unless the principal may delete the children of every znode in a range.
    async fn check_deletion(
        &self,
        reader: &AclReader,
        used: &UsedRange,
        deadline: Instant,
    ) -> Result<(), Error> {
        let is_protected = |record: &Record| {
            let parent = record.directory.as_ref();
            let parent = parent.filter(|directory| directory.children > 0);
            parent.is_some_and(|directory| !reader.allows(&directory.acl, permission::DELETE))
        };
        let found = self.find_head(heads_of(&used.span()), is_protected, deadline);
        let (Some(key), _) = found.await? else {
            return Ok(());
        };
        let denial = self.acl_denial("deleting its children", Some(&key));
        Err(not_applied(Reason::Denied(denial)))
    }
}

/// Returns the result of the transaction inside its guards, or `None` if they have prevented its execution.
fn without_guards(mut result: Result<Transacted, Error>) -> Option<Result<Transacted, Error>> {
    let strip = |path: &[bool]| match path {
        [false, ..] => None,
        [true, inner @ ..] => Some(inner.to_vec()),
        [] => Some(Vec::new()),
    };
    match &mut result {
        Ok(transacted) => transacted.done.path = strip(&transacted.done.path)?,
        Err(error) => {
            if let Reason::ResultsForgotten { path, .. } = &mut error.reason {
                *path = strip(path)?.into();
            }
        }
    }
    Some(result)
}

/// Returns the error of a step that follows the execution, which may have had an effect.
fn after_execution(txn: &Txn, Error { reason, outcome }: Error) -> Error {
    let outcome = if reads_only(txn) {
        outcome
    } else {
        Outcome::Unknown
    };
    Error::new(reason, outcome)
}

/// Returns the znodes whose data the reads of a transaction have returned.
fn read_keys(done: &TxnDone) -> BTreeSet<Bytes> {
    let mut keys = BTreeSet::new();
    for response in &done.responses {
        if let Some(TxnOpResponse::Ranged(ranged)) = &response.response {
            keys.extend(keys_with_znode_data(&ranged.items).cloned());
        }
    }
    keys
}

/// Removes the protected znodes from the results. A single key is among them only if its ACL has changed since the check.
fn conceal(reader: &AclReader, done: &mut TxnDone) {
    let omit = |items: &mut Vec<Item>| items.retain(|item| !reader.conceals_item(item));
    let clear = |record: &mut Option<Record>| drop(record.take_if(|found| !reader.may_read(found)));
    for response in &mut done.responses {
        match &mut response.response {
            Some(TxnOpResponse::Ranged(ranged)) => omit(&mut ranged.items),
            Some(TxnOpResponse::Removed(removed)) => omit(&mut removed.previous),
            Some(TxnOpResponse::Placed(placed)) => clear(&mut placed.previous),
            Some(TxnOpResponse::Changed(changed)) => {
                clear(&mut changed.record);
                clear(&mut changed.previous);
            }
            Some(
                TxnOpResponse::Lease(_) | TxnOpResponse::Sequenced(_) | TxnOpResponse::Znodes(_),
            )
            | None => {}
        }
    }
}
