//! Compares the attached keys of a group with their leases, one page at a time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caucus_api::relations::{LeaseAttachment, RelationsQuery};
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{LeaseNow, LeaseStep, Remove, RequestId, Txn, Write};
use caucus_api::txn::{TxnBuilder, lease_step, only};
use caucus_api::{LeaseStepKind, ReplyBody, RequestBody, TxnOp, WriteAction};
use caucus_ring::{GroupId, Revision, VnodeRanges};
use futures::future::{join_all, try_join_all};
use prost::Message;
use tokio::time::{Instant, sleep};

use super::{RETRY_DELAY, RelationsPass, STALL_MAX, SharedState, deadline, failed};
use crate::lease_attach::home;
use crate::router::unexpected_reply;
use crate::{Error, LeaseError, Outcome};

/// The maximum number of concurrent writes.
const WRITES_MAX: usize = 100;
/// The maximum number of open records that one write closes.
const CLOSES_MAX: usize = 100;

/// The result of one read of a page and of its leases.
struct AttachmentPage {
    suspects: Vec<(LeaseAttachment, SharedState)>,
    /// The IDs and grants of the live leases of which a key has a later grant. Their homes have lost their ends.
    superseded: BTreeSet<(u64, u64)>,
    next: Option<LeaseAttachment>,
    /// The keys that the group served during the read.
    served: VnodeRanges,
}

impl AttachmentPage {
    /// Keeps the suspects that a later read confirms. The others were deleted or moved before their leases were read.
    fn confirm(&mut self, later: AttachmentPage) {
        let mut confirmed = later.suspects;
        confirmed.retain(|it| self.suspects.iter().any(|first| first.0 == it.0));
        self.suspects = confirmed;
        self.superseded = &self.superseded & &later.superseded;
        self.next = self.next.take().into_iter().chain(later.next).min();
        self.served = intersection(&self.served, &later.served);
    }
}

fn intersection(one: &VnodeRanges, other: &VnodeRanges) -> VnodeRanges {
    one.difference(&one.difference(other))
}

/// Returns the reason why the end of its lease would not delete a key of `group`.
fn defect(group: GroupId, item: &LeaseAttachment, lease: Option<&LeaseNow>) -> Option<SharedState> {
    match lease.filter(|lease| lease.grant == item.grant) {
        Some(lease) if lease.groups.contains(&group.0) => None,
        Some(lease) if !lease.ends => Some(SharedState::LeaseRegistrations),
        Some(_) | None => Some(SharedState::Leases),
    }
}

impl RelationsPass {
    /// Records the keys that no lease would delete, and returns the keys that the group has served throughout.
    pub(super) async fn compare_with_leases(
        &mut self,
        group: GroupId,
    ) -> Result<VnodeRanges, Error> {
        if self.repairs && !self.closed.contains(&group) {
            self.close_open_records(group).await?;
            self.closed.push(group);
        }
        let mut query = RelationsQuery {
            attached_from: Some(LeaseAttachment::default()),
            ..RelationsQuery::default()
        };
        let mut examined: Option<VnodeRanges> = None;
        let mut progressed = Instant::now();
        while query.attached_from.is_some() {
            let page = match self.resolve_page(group, &query).await {
                Ok(page) => page,
                Err(error) => {
                    if !self.repairs || self.is_gone(group) || progressed.elapsed() >= STALL_MAX {
                        return Err(error);
                    }
                    // Any lease that ends before its registration fails a page, so a restart might never finish.
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            progressed = Instant::now();
            let so_far = examined.as_ref().unwrap_or(&page.served);
            examined = Some(intersection(so_far, &page.served));
            query.attached_from = page.next;
        }
        Ok(examined.unwrap_or_default())
    }

    async fn resolve_page(
        &mut self,
        group: GroupId,
        query: &RelationsQuery,
    ) -> Result<AttachmentPage, Error> {
        let mut page = self.read_page(group, query).await?;
        if !page.suspects.is_empty() {
            let later = self.read_page(group, query).await?;
            page.confirm(later);
        }
        if self.repairs {
            // A keepalive names only the ID, so it would succeed while its client loses the keys of the later grant.
            for &(id, grant) in &page.superseded {
                let grant = Some(Revision(grant));
                match self.router.revoke_checked(id, grant, deadline()).await {
                    Ok(_) | Err(LeaseError::NotFound) => {}
                    Err(error) => return Err(Error::unavailable(error, Outcome::Unknown)),
                }
            }
        }
        for batch in page.suspects.chunks(WRITES_MAX) {
            self.resolve(group, batch).await?;
        }
        Ok(page)
    }

    async fn read_page(
        &self,
        group: GroupId,
        query: &RelationsQuery,
    ) -> Result<AttachmentPage, Error> {
        let own = self.read_group(group, query).await?;
        let ids: BTreeSet<u64> = own.attached.iter().map(|it| it.lease).collect();
        let ids = Vec::from_iter(ids);
        let leases = self.router.call_homes(&ids, Call::Show, deadline()).await?;
        let leases: BTreeMap<u64, LeaseNow> = leases.into_iter().map(|it| (it.id, it)).collect();
        let (mut suspects, mut superseded) = (Vec::new(), BTreeSet::new());
        for item in own.attached {
            let lease = leases.get(&item.lease);
            let earlier = lease.filter(|it| it.grant < item.grant && !it.ends);
            superseded.extend(earlier.map(|it| (it.id, it.grant)));
            if let Some(state) = defect(group, &item, lease) {
                suspects.push((item, state));
            }
        }
        let unpack = |packed: &Bytes| {
            VnodeRanges::from_packed(packed).map_err(|_| unexpected_reply(Outcome::Read))
        };
        Ok(AttachmentPage {
            suspects,
            superseded,
            next: own.next_attached,
            served: unpack(&own.data.owned)?.difference(&unpack(&own.data.closed)?),
        })
    }

    /// Records confirmed suspects. A reconciliation records those that it has repaired.
    async fn resolve(
        &mut self,
        group: GroupId,
        batch: &[(LeaseAttachment, SharedState)],
    ) -> Result<(), Error> {
        let mut repairs = Vec::new();
        for (item, state) in batch {
            repairs.push(self.repair_key(group, item, *state));
        }
        let results = join_all(repairs).await;
        for ((item, state), result) in batch.iter().zip(&results) {
            if result.is_ok() {
                self.entry(group, *state).add(item);
            }
        }
        results.into_iter().collect()
    }

    async fn repair_key(
        &self,
        group: GroupId,
        item: &LeaseAttachment,
        state: SharedState,
    ) -> Result<(), Error> {
        if !self.repairs {
            return Ok(());
        }
        if state == SharedState::LeaseRegistrations {
            let register = LeaseStep {
                group: group.0,
                grant: item.grant,
                ..lease_step(LeaseStepKind::Register, item.lease)
            };
            let table = self.router.serving_table(deadline()).await?;
            let txn = TxnBuilder::new().lease(register).build();
            return self.send_lease_steps(home(&table, item.lease), txn).await;
        }
        // The condition spares a key that a client has overwritten since.
        let remove = TxnOp::Remove(Remove {
            span: Some(only(&item.key)),
            previous: false,
            lease: item.lease,
            lease_grant: item.grant,
        });
        let txn = TxnBuilder::new().operation(remove).build();
        let done = self.router.transact_for_group(txn, deadline()).await;
        match done.map_err(|failure| failed(group, &failure))?.problem {
            None => Ok(()),
            Some(problem) => Err(Error::unavailable(
                format!("group {group} cannot delete a key: {:?}", problem.kind()),
                Outcome::NotApplied,
            )),
        }
    }

    /// Makes the routers register the group again before their next attach. Their caches may hold lost registrations.
    async fn close_open_records(&self, group: GroupId) -> Result<(), Error> {
        let mut query = RelationsQuery {
            opened_from: Some(0),
            ..RelationsQuery::default()
        };
        while query.opened_from.is_some() {
            let opened = self.read_group(group, &query).await?.opened;
            for round in opened.chunks(WRITES_MAX * CLOSES_MAX) {
                let mut writes = Vec::new();
                for batch in round.chunks(CLOSES_MAX) {
                    let closes = batch.iter().map(|id| lease_step(LeaseStepKind::Close, *id));
                    let txn = closes.fold(TxnBuilder::new(), TxnBuilder::lease).build();
                    writes.push(self.send_lease_steps(group, txn));
                }
                try_join_all(writes).await?;
            }
            query.opened_from = opened.last().and_then(|id| id.checked_add(1));
        }
        Ok(())
    }

    /// Executes lease steps that are safe to repeat.
    async fn send_lease_steps(&self, group: GroupId, txn: Txn) -> Result<(), Error> {
        let table = self.router.serving_table(deadline()).await?;
        let write = Write {
            id: Some(RequestId::default()),
            rules_version: table.map().rules().version(),
            action: Some(WriteAction::Own(txn)),
            ..Write::default()
        };
        let body = RequestBody::Write(write.encode_to_vec().into());
        let reply = self.router.call_group(group.0, &body, deadline()).await;
        match reply.map_err(|failure| failed(group, &failure))?.body {
            Some(ReplyBody::Txn(done)) if done.problem.is_none() => Ok(()),
            Some(ReplyBody::Txn(_)) => Err(Error::lease_not_found()),
            Some(_) | None => Err(unexpected_reply(Outcome::Unknown)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(lease: u64) -> LeaseAttachment {
        let (key, grant) = (Bytes::new(), 5);
        LeaseAttachment { lease, key, grant }
    }

    #[test]
    fn a_key_needs_its_grant_and_a_registration() {
        let of = |grant: u64, ends: bool, group: u32| {
            let lease = LeaseNow {
                grant,
                ends,
                groups: vec![group],
                ..LeaseNow::default()
            };
            defect(GroupId(1), &item(7), Some(&lease))
        };
        assert_eq!([of(5, false, 1), of(5, true, 1)], [None; 2]);
        assert_eq!(of(5, false, 2), Some(SharedState::LeaseRegistrations));
        let ended = [
            of(6, false, 1),
            of(5, true, 2),
            defect(GroupId(1), &item(7), None),
        ];
        assert_eq!(ended, [Some(SharedState::Leases); 3]);
    }

    #[test]
    fn a_suspect_needs_two_reads_and_the_shorter_page_continues() {
        let page = |ids: [u64; 2], next: Option<u64>| AttachmentPage {
            suspects: ids.map(|id| (item(id), SharedState::Leases)).to_vec(),
            superseded: BTreeSet::new(),
            next: next.map(item),
            served: VnodeRanges::new(),
        };
        let mut first = page([1, 2], Some(3));
        first.confirm(page([2, 3], None));
        assert_eq!(first.suspects, [(item(2), SharedState::Leases)]);
        assert_eq!(first.next, Some(item(3)));
    }
}
