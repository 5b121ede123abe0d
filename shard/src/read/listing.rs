//! Serves a listing from a snapshot of the replica's state.

use caucus_api::shard::{List, Listed};
use caucus_api::{Failure, ReplyBody};
use caucus_ring::VnodeRanges;
use caucus_state::ReplicaView;
use caucus_state::budget::{Budget, Interrupted};
use caucus_state::list;
use caucus_state::range_scan::{FirstKeys, KeyRange};
use caucus_state::versions::{self, ReadAt};

use super::{ReadJob, Reads, scan_failure};
use crate::scans::Class;

impl Reads {
    /// Returns the response and the highest revision in it, or `None` if the listing is long and must wait for the scan
    /// budget.
    pub(super) fn list(
        &self,
        list: &List,
        when: ReadAt,
        job: &ReadJob,
        view: &ReplicaView,
        scanned: &mut u64,
    ) -> Option<Result<(ReplyBody, u64), Failure>> {
        let requested_vnodes = match view.scope.vnodes(&list.vnodes, job.rules_version) {
            Ok(requested_vnodes) => requested_vnodes,
            Err(failure) => return Some(Err(failure)),
        };
        let (scans, is_long) = (&self.scans, job.class == Class::Listing);
        // These fields are the same for all pages of one listing.
        let paged = (
            self.replica.group.id(),
            list.revision,
            &list.end,
            list.keys_only,
            list.count_only,
        );
        if !is_long && list.revision > 0 && scans.is_paged(paged) {
            return None;
        }
        let shortened = job.permit.as_ref().and_then(|it| it.shorten(list));
        let list = shortened.as_ref().unwrap_or(list);
        let mut budget = job.budget();
        let page = self.read_page(view, &requested_vnodes, (list, when), &mut budget);
        *scanned = budget.scanned_bytes();
        let mut listed = match page {
            Ok(listed) => listed,
            Err(interrupted) => return scan_failure(interrupted).map(Err),
        };
        if is_long && listed.more && list.revision > 0 {
            scans.note_paged(paged);
        }
        // Only the listing of one directory counts as load: a scan of the whole store favours no vnode.
        if let Some(vnode) = requested_vnodes.vnodes().only() {
            let mut ranges = requested_vnodes.ranges(vnode);
            let own = ranges.find(|(_, end)| end.is_empty() || &list.start[..] < *end);
            let first = own.map_or(&list.start[..], |(start, _)| start.max(&list.start));
            self.replica.published.load().read(vnode, first);
        }
        listed.compacted = view.oldest_readable(list.below_floor);
        let records = listed.items.iter().filter_map(|item| item.record.as_ref());
        let records = records.chain(listed.beside.as_deref());
        let revision = records.map(|record| record.mod_revision).max();
        Some(Ok((ReplyBody::Listed(listed), revision.unwrap_or(0))))
    }

    fn read_page(
        &self,
        view: &ReplicaView,
        requested_vnodes: &VnodeRanges,
        (list, when): (&List, ReadAt),
        budget: &mut Budget,
    ) -> Result<Listed, Interrupted> {
        let (scope, storage, snapshot) = (&view.scope, view.storage, view.engine.snapshot());
        let snapshot = snapshot.as_ref();
        let occupied = requested_vnodes.within(&view.occupied);
        let when = match when {
            // The snapshot has nothing newer, so the current records suffice.
            ReadAt::Revision(at) if view.highest <= at => ReadAt::Now,
            when => when,
        };
        let scan = |list: &List, known: &mut FirstKeys| {
            let range = KeyRange {
                reader: snapshot,
                storage,
                vnodes: &occupied,
                start: &list.start,
                end: &list.end,
                when,
                routing: scope.routing.as_ref(),
            };
            list::list(range, list, known, &view.key_counts, budget)
        };
        let mut listed = self.pages.list((scope, storage), list, scan)?;
        if let Some(vnode) = requested_vnodes
            .vnodes()
            .only()
            .filter(|_| !list.beside.is_empty())
        {
            let found = versions::get(snapshot, storage, vnode, &list.beside, when)?;
            listed.beside = found.map(Box::new);
        }
        Ok(listed)
    }
}
