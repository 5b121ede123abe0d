//! Compares responses whose zxids, session IDs and timestamps differ between the servers.

use std::collections::BTreeMap;

use caucus_zookeeper_wire::client::ZkReply;
use caucus_zookeeper_wire::{MultiStepResult, Request, Stat, ZkResponse};

/// Both servers receive a write at once, and execute it within the session timeout.
const TIME_DIFFERENCE_MS_MAX: u64 = crate::zookeeper::SESSION_MS as u64;

/// Maps ZooKeeper's numbers to those of Caucus.
#[derive(Default)]
pub(super) struct ZkNumbering {
    zxids: BTreeMap<i64, i64>,
    pub(super) sessions: BTreeMap<i64, i64>,
}

impl ZkNumbering {
    pub(super) fn same_reply(&mut self, request: &Request, [theirs, ours]: [&ZkReply; 2]) -> bool {
        let (Ok(mut expected), Ok(mut found)) = (theirs.response.clone(), ours.response.clone())
        else {
            return theirs.response == ours.response;
        };
        let mut stats = normalize(&mut expected)
            .into_iter()
            .zip(normalize(&mut found));
        expected == found
            && (!has_changed(request, &expected) || self.same_zxid(theirs.zxid, ours.zxid))
            && stats.all(|(theirs, ours)| self.same_stat(&theirs, &ours))
    }

    /// Records a pair of zxids. The mapping must be one-to-one and preserve the order.
    fn same_zxid(&mut self, theirs: i64, ours: i64) -> bool {
        *self.zxids.entry(theirs).or_insert(ours) == ours
            && self
                .zxids
                .range(..theirs)
                .next_back()
                .is_none_or(|it| *it.1 < ours)
            && self
                .zxids
                .range(theirs + 1..)
                .next()
                .is_none_or(|it| *it.1 > ours)
    }

    fn same_stat(&mut self, theirs: &Stat, ours: &Stat) -> bool {
        let counts = |it: &Stat| {
            [
                it.version,
                it.cversion,
                it.aversion,
                it.data_length,
                it.children,
            ]
        };
        let owner = &theirs.ephemeral_owner;
        counts(theirs) == counts(ours)
            && *self.sessions.get(owner).unwrap_or(owner) == ours.ephemeral_owner
            && same_time(theirs.ctime, ours.ctime)
            && same_time(theirs.mtime, ours.mtime)
            && self.same_zxid(theirs.czxid, ours.czxid)
            && self.same_zxid(theirs.mzxid, ours.mzxid)
            && self.same_zxid(theirs.pzxid, ours.pzxid)
    }
}

/// ZooKeeper's built-in znodes have the time 0, and those of Caucus the time of the tree's creation.
fn same_time(theirs: i64, ours: i64) -> bool {
    theirs == 0 || theirs.abs_diff(ours) < TIME_DIFFERENCE_MS_MAX
}

/// Sorts the names, whose order ZooKeeper leaves undefined, and moves the stats out of the response.
fn normalize(response: &mut ZkResponse) -> Vec<Stat> {
    if let ZkResponse::Names(names) | ZkResponse::Children(names, _) = response {
        names.sort();
    }
    match response {
        ZkResponse::Stat(stat)
        | ZkResponse::Created(_, stat)
        | ZkResponse::Data(_, stat)
        | ZkResponse::Acl(_, stat)
        | ZkResponse::Children(_, stat) => vec![std::mem::take(stat)],
        ZkResponse::Multi(steps) => {
            let stats = steps.iter_mut().flat_map(|step| match step {
                MultiStepResult::Applied(_, response) => normalize(response),
                MultiStepResult::Refused(_) => Vec::new(),
            });
            stats.collect()
        }
        _ => Vec::new(),
    }
}

/// Whether a request has changed a znode, so that the header of its response has the zxid of that change.
fn has_changed(request: &Request, response: &ZkResponse) -> bool {
    if let (Request::Multi(steps), ZkResponse::Multi(results)) = (request, response) {
        return matches!(results.first(), Some(MultiStepResult::Applied(..)))
            && steps.iter().any(|step| !matches!(step, Request::Check(_)));
    }
    matches!(
        request,
        Request::Create(_)
            | Request::Create2(_)
            | Request::CreateContainer(_)
            | Request::CreateTtl(_)
            | Request::Delete(_)
            | Request::SetData(_)
            | Request::SetAcl(_)
    )
}
