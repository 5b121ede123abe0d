//! Transactions: which groups take part, and which of them coordinates.
//!
//! The home of a transaction is the vnode of the smallest key or range start in it; the home's owner
//! executes it if it is the only participant, else coordinates it (protocols.md §3, §6).

mod pieces;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{
    Participant, Position, Prepare, RequestId, Span, Sparing, Txn, TxnDone, Write,
};
use caucus_api::txn::{always_changes, reads_only};
use caucus_api::{ReplyBody, RequestBody, TxnOp, WriteAction};
use caucus_ring::{ClusterMap, GroupId, Revision, VnodeSet, lease_key};
use futures::future::BoxFuture;
use prost::Message;
use tokio::time::Instant;

use crate::attempt::{RequestError, Target};
use crate::leases::{OPENINGS_MAX, is_lease_missing, is_not_open};
use crate::retry::Retry;
use crate::route::Table;
use crate::router::{IDS_MAX, nonsense};
use crate::{Error, IdempotencyKey, Outcome, Router};

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Transacted {
    /// Its path, and the answers of the operations on it.
    pub done: TxnDone,
    /// The store's revision, at or above the transaction's.
    pub revision: Revision,
    /// Its place in its group's log. One over several groups stands in several, and one that only reads in none:
    /// they have `None`, and so has one that was executed by an earlier attempt.
    pub position: Option<Position>,
}

/// Gives the deadline of a step that begins now.
type Next<'a> = &'a (dyn Fn() -> Instant + Sync);

/// The id of a transaction.
#[derive(Clone, Copy)]
struct Under {
    id: RequestId,
    /// Of one that a client named.
    fingerprint: u64,
    /// Of one that only reads: it reads as of this or a later one.
    at_least: Revision,
    sparing: Sparing,
}

/// The way of a transaction by one map.
struct Plan {
    home: GroupId,
    /// Encoded.
    write: Bytes,
}

impl Router {
    /// Executes a transaction at one revision, wholly or not at all; once for all that have the same name. Spans need not
    /// name vnodes: they are named here. The same request id is used for every attempt, so it is executed once.
    ///
    /// One without a name that does nothing but delete a range which is too large for a transaction deletes it in pieces.
    ///
    /// Boxed, so that it is compiled in this crate, and not in each one that calls it.
    pub fn txn(
        &self,
        txn: Txn,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Transacted, Error>> {
        Box::pin(async move {
            let next = || deadline;
            self.txn_as(txn, name, Sparing::Not, &next).await
        })
    }

    /// As [`txn`](Self::txn); but one that turns out to change nothing in its one group gets no revision of its own: it
    /// is answered as of the last one that was granted. `sparing`: how to find that out first; `next`: the deadline of what
    /// begins now, the transaction or a piece of a large deletion.
    pub fn txn_sparing<'a>(
        &'a self,
        txn: Txn,
        sparing: Sparing,
        next: Next<'a>,
    ) -> BoxFuture<'a, Result<Transacted, Error>> {
        Box::pin(self.txn_as(txn, None, sparing, next))
    }

    async fn txn_as(
        &self,
        txn: Txn,
        name: Option<IdempotencyKey>,
        sparing: Sparing,
        next: Next<'_>,
    ) -> Result<Transacted, Error> {
        let removal = pieces::lone_removal(&txn).filter(|_| name.is_none());
        let removal = removal.cloned();
        let transacted = self.txn_whole(txn, name, sparing, next()).await?;
        match removal {
            Some(removal) if pieces::is_too_much(&transacted.done) => {
                // Few come here, and all would make room for it.
                Box::pin(self.remove_in_pieces(removal, next)).await
            }
            Some(_) | None => Ok(transacted),
        }
    }

    /// At one revision, or refused.
    async fn txn_whole(
        &self,
        mut txn: Txn,
        name: Option<IdempotencyKey>,
        sparing: Sparing,
        deadline: Instant,
    ) -> Result<Transacted, Error> {
        let mut missed = None;
        for _ in 0..OPENINGS_MAX {
            let found = self.open_for_txn(&mut txn, deadline).await?;
            let transacted = self.txn_once(&mut txn, name, sparing, deadline).await?;
            if is_not_open(&transacted.done) {
                self.forget_opened(&found.leases);
            } else if is_lease_missing(&transacted.done)
                && !found.missing.is_empty()
                && missed.as_ref() != Some(&found.missing)
            {
                // It may have been granted between the two: only one that is still missing is an error.
                missed = Some(found.missing);
            } else {
                return Ok(transacted);
            }
        }
        Err(Error::lease_not_found())
    }

    async fn txn_once(
        &self,
        txn: &mut Txn,
        name: Option<IdempotencyKey>,
        mut sparing: Sparing,
        deadline: Instant,
    ) -> Result<Transacted, Error> {
        if let Some(name) = name {
            let under = Under {
                id: name.id(self.highest()),
                fingerprint: name.fingerprint(),
                at_least: Revision(0),
                sparing: Sparing::Not,
            };
            let transacted = self.txn_under(txn, under, deadline).await?;
            return transacted.ok_or_else(|| nonsense(Outcome::NotApplied));
        }
        let reads = reads_only(txn);
        // It changes something on whatever way it takes.
        let changes = txn.compares.is_empty() && txn.then.iter().any(always_changes);
        if reads || changes {
            sparing = Sparing::Not;
        }
        let mut at_least = match reads || sparing == Sparing::Look {
            true => self.granted(deadline).await?,
            false => Revision(0),
        };
        let mut ids = 1;
        loop {
            let ticket = self.begin(1);
            let under = Under {
                id: ticket.id(0),
                fingerprint: 0,
                at_least,
                sparing,
            };
            match self.txn_under(txn, under, deadline).await {
                Ok(Some(transacted)) => return Ok(transacted),
                // A guess is to be proved; and what does change something is executed.
                Ok(None) => {
                    (sparing, at_least) = match sparing {
                        Sparing::Guess => (Sparing::Look, self.granted(deadline).await?),
                        Sparing::Look | Sparing::Not => (Sparing::Not, Revision(0)),
                    };
                }
                Err(error) if error.is_stale_id() && ids < IDS_MAX && self.newer(&ticket) => {
                    ids += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// `None`: it was spared.
    async fn txn_under(
        &self,
        txn: &mut Txn,
        mut under: Under,
        deadline: Instant,
    ) -> Result<Option<Transacted>, Error> {
        let mut retry = Retry::new(true, under.id.sequence);
        loop {
            let failed = match self.table() {
                None => RequestError::Stale { is_unknown: false },
                Some(table) => match self.txn_by(&table, txn, under, &retry, deadline).await {
                    Ok(transacted) => return Ok(transacted),
                    Err(failed) => {
                        // This attempt may have been executed.
                        under.sparing = Sparing::Not;
                        failed
                    }
                },
            };
            self.pause_for_map(failed, &mut retry, deadline).await?;
        }
    }

    async fn txn_by(
        &self,
        table: &Arc<Table>,
        txn: &mut Txn,
        under: Under,
        retry: &Retry,
        deadline: Instant,
    ) -> Result<Option<Transacted>, RequestError> {
        let plan = plan(table.map(), txn, under);
        let body = RequestBody::Write(plan.write);
        let target = Target::Group(table, plan.home);
        let sent = self.run_target(
            target,
            &body,
            under.at_least.0,
            retry.clone().with_sparing(under.sparing),
            deadline,
            None,
        );
        let reply = sent.await?;
        let revision = Revision(reply.revision);
        match reply.body {
            Some(ReplyBody::Txn(done)) => Ok(Some(Transacted {
                done,
                revision,
                position: reply.position,
            })),
            Some(ReplyBody::Spared(_)) => Ok(None),
            Some(_) | None => Err(RequestError::Failed(nonsense(Outcome::Unknown))),
        }
    }
}

/// Names the vnodes of all spans, and the participants.
fn plan(map: &ClusterMap, txn: &mut Txn, under: Under) -> Plan {
    let mut vnodes = VnodeSet::new();
    let key = smallest_key(txn);
    visit(txn, &mut |touched| match touched {
        Touched::Key(key) => _ = vnodes.insert(map.vnode(key)),
        Touched::Lease(id) => _ = vnodes.insert(map.ring().lease_vnode(id)),
        Touched::Range(span) => {
            let range = map.route_range(&span.start, &span.end);
            span.vnodes = range.to_packed().into();
            vnodes.union_with(&range);
        }
    });
    let home = map.owner(map.home_vnode(&key));
    let shares: BTreeMap<GroupId, VnodeSet> = map.split_by_group(&vnodes).into_iter().collect();
    let alone = shares.keys().all(|group| *group == home);
    // Lent to the message: a copy would cost more than to encode it.
    let lent = std::mem::take(txn);
    let action = match alone {
        true => WriteAction::Txn(lent),
        false => WriteAction::Prepare(Prepare {
            txn: Some(lent),
            coordinator: home.0,
            participants: participants(shares, home),
            ..Prepare::default()
        }),
    };
    let write = Write {
        id: Some(under.id),
        fingerprint: under.fingerprint,
        key,
        rules_version: map.rules().version(),
        action: Some(action),
        ..Write::default()
    };
    let encoded = write.encode_to_vec().into();
    if let Some(
        WriteAction::Txn(lent)
        | WriteAction::Prepare(Prepare {
            txn: Some(lent), ..
        }),
    ) = write.action
    {
        *txn = lent;
    }
    Plan {
        home,
        write: encoded,
    }
}

fn participants(mut shares: BTreeMap<GroupId, VnodeSet>, home: GroupId) -> Vec<Participant> {
    // Also if it holds none of the keys: a range may begin where no vnode of it does.
    shares.entry(home).or_default();
    let shares = shares.into_iter();
    shares
        .map(|(group, vnodes)| Participant {
            group: group.0,
            vnodes: vnodes.to_packed().into(),
        })
        .collect()
}

/// The smallest key or range start of a transaction, or the name of its first lease if there is none; empty if
/// it touches nothing.
pub fn smallest_key(txn: &mut Txn) -> Bytes {
    let (mut smallest, mut lease): (Option<Bytes>, Option<u64>) = (None, None);
    visit(txn, &mut |touched| {
        let key = match touched {
            Touched::Key(key) => &*key,
            Touched::Range(span) => &span.start,
            Touched::Lease(id) => {
                lease = lease.or(Some(id));
                return;
            }
        };
        if smallest.as_ref().is_none_or(|smallest| key < smallest) {
            smallest = Some(key.clone());
        }
    });
    let name = || lease.map(|id| Bytes::copy_from_slice(&lease_key(id)));
    smallest.or_else(name).unwrap_or_default()
}

/// A thing that a transaction touches.
enum Touched<'a> {
    Key(&'a mut Bytes),
    /// Its home.
    Lease(u64),
    Range(&'a mut Span),
}

fn visit(txn: &mut Txn, seen: &mut dyn FnMut(Touched<'_>)) {
    for compare in &mut txn.compares {
        visit_span(compare.span.as_mut(), seen);
    }
    for operation in txn.then.iter_mut().chain(&mut txn.otherwise) {
        match &mut operation.operation {
            Some(TxnOp::Range(range)) => visit_span(range.span.as_mut(), seen),
            Some(TxnOp::Remove(remove)) => visit_span(remove.span.as_mut(), seen),
            Some(TxnOp::Place(place)) => seen(Touched::Key(&mut place.key)),
            Some(TxnOp::Change(change)) => seen(Touched::Key(&mut change.key)),
            Some(TxnOp::Lease(step)) => seen(Touched::Lease(step.id)),
            Some(TxnOp::Sequence(sequence)) => seen(Touched::Key(&mut sequence.counter)),
            Some(TxnOp::Znodes(asked)) => seen(Touched::Key(&mut asked.root)),
            Some(TxnOp::Txn(inner)) => visit(inner, seen),
            None => {}
        }
    }
}

fn visit_span(span: Option<&mut Span>, seen: &mut dyn FnMut(Touched<'_>)) {
    match span {
        Some(span) if span.range => seen(Touched::Range(span)),
        Some(span) => seen(Touched::Key(&mut span.start)),
        None => {}
    }
}
