//! The records of a copy that keep a retry from executing twice.

use bytes::Bytes;
use caucus_api::shard::{MovedRequest, SessionProgress};
use caucus_engine::Error;
use caucus_engine::keys::{self, state_kind};
use caucus_planted as planted;
use caucus_ring::Vnode;
use prost::Message;

use super::part::MovePart;
use super::{Departure, SCANNED_RECORD_BYTES};
use crate::idempotency::RequestChunk;
use crate::record::{DedupRecord, SessionRecord, corrupt};

impl Departure {
    pub(super) fn requests(
        &mut self,
        part: &mut MovePart,
        key: &[u8],
        value: Bytes,
    ) -> Result<(), Error> {
        let index = key[size_of::<keys::StorageId>() + 1..].try_into();
        let index = index.map_err(|_| corrupt("the key of a request record"))?;
        self.entry = u64::from_be_bytes(index) + 1;
        let executed = DedupRecord::decode(value).map_err(|_| corrupt("a request record"))?;
        for item in executed.items {
            if self.is_moving(item.vnode) {
                part.add(item.results.len());
                part.content.requests.push(MovedRequest {
                    session: item.session,
                    sequence: item.sequence,
                    vnode: item.vnode,
                    outcome: Some(item.outcome),
                    fingerprint: 0,
                    results: item.results,
                    age_ms: 0,
                });
            }
        }
        Ok(())
    }

    pub(super) fn keyed_request(
        &mut self,
        part: &mut MovePart,
        key: &[u8],
        value: Bytes,
    ) -> Result<(), Error> {
        let chunk = RequestChunk::decode(self.moment.storage, key, value)?;
        self.time = chunk.place.time;
        if self.after.is_none() {
            // The copy pauses only between parts, so a long scan must end its part too.
            part.bytes += chunk.records.len() * SCANNED_RECORD_BYTES;
        }
        for request in chunk.export(self.names) {
            if request.vnode == caucus_api::standby::ANY_VNODE || self.is_moving(request.vnode) {
                part.add(request.results.len());
                part.content.requests.push(request);
            }
        }
        Ok(())
    }

    /// Whether the requests with a home vnode are sent. Their records name no key, so a range takes a copy of all of them.
    fn is_moving(&self, vnode: u32) -> bool {
        let is_moving = |vnode| match planted::is(planted::RANGE_LEAVES_REQUESTS) {
            true => self.vnodes.has_leases(vnode),
            false => self.vnodes.vnodes().contains(vnode),
        };
        u16::try_from(vnode).map(Vnode).is_ok_and(is_moving)
    }
}

pub(super) fn session(
    part: &mut MovePart,
    storage: keys::StorageId,
    key: &[u8],
    value: Bytes,
) -> Result<(), Error> {
    let prefix = keys::kind_range(storage, state_kind::SESSION).start.len();
    let session = key[prefix..].try_into();
    let session = session.map_err(|_| corrupt("the key of a session record"))?;
    let record = SessionRecord::decode(value).map_err(|_| corrupt("a session record"))?;
    part.add(0);
    part.content.sessions.push(SessionProgress {
        session: u64::from_be_bytes(session),
        finished_below: record.finished_below,
        stamp: record.stamp,
    });
    Ok(())
}
