//! Recorded responses, which give idempotency keys to writes that are not a single transaction.
//!
//! ```text
//!  /@request/d/hour/id       an encrypted claim or response; `d` is the first digit of the id
//!  /@request/d/hour/bytes    the bytes recorded in that hour
//! ```
//!
//! A lookup reads the previous hour, the current one and, for clock skew, the next one. A background sweep removes the
//! earlier hours.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, RequestSeal};
use caucus_api::TxnOp;
use caucus_api::range::RESPONSES;
use caucus_api::shard::{Put, Remove, Span};
use caucus_api::txn::{TxnBuilder, below};
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::{Error, Listing};
use prost::Message;
use tokio::time::{Instant, sleep};

use crate::periodic::repair_periodically;

const HOUR_MS: u64 = 3_600_000;
/// The bytes after which each of the 16 directories admits no further request in an hour. Together, they hold about 250
/// small responses per second.
const HOUR_BYTES_MAX: i64 = 32 << 20;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The bytes that a record counts beyond its body.
const RECORD_BYTES: i64 = 256;
/// The number of expired records that one transaction removes.
const SWEPT_KEYS_MAX: usize = 500;
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);
/// The delay of a node's first sweep. The clock of a machine that has just booted may not be synchronized yet.
const FIRST_SWEEP_DELAY: Duration = Duration::from_secs(60);

/// A response or a claim, which marks a request that has started.
#[derive(Clone, PartialEq, Message)]
pub struct ReplayRecord {
    /// The HTTP status, or 0 for a claim.
    #[prost(uint32, tag = "1")]
    pub status: u32,
    /// The headers by name.
    #[prost(btree_map = "string, string", tag = "2")]
    pub headers: BTreeMap<String, String>,
    /// The body.
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
    /// The Unix time after which a claim counts as interrupted.
    #[prost(uint64, tag = "4")]
    pub expires_ms: u64,
}

/// The place of one request's record. A change succeeds only if no other request has changed the record since the lookup.
pub struct ResponseSlot {
    /// The record that the lookup found.
    pub found: Option<ReplayRecord>,
    system: Accessor,
    seal: RequestSeal,
    hours: [u64; 3],
    /// The record's revision in each of the hours, or 0.
    revisions: [u64; 3],
    /// The index of the hour that has the record, or will have it.
    at: usize,
    used_bytes: Option<i64>,
}

impl ResponseSlot {
    /// Fails early and without an effect if the group of a request's record is known to be unavailable.
    pub async fn check_group(
        accessor: &Accessor,
        seal: &RequestSeal,
        deadline: Instant,
    ) -> Result<(), Error> {
        let key = key_of(&seal.id[..1], current_hour(accessor), &seal.id);
        accessor.check_record_group(&key, deadline).await
    }

    /// Reads the record of a request as the system principal.
    pub async fn look_up(
        accessor: &Accessor,
        seal: RequestSeal,
        deadline: Instant,
    ) -> Result<ResponseSlot, Error> {
        let hour = current_hour(accessor);
        let mut slot = ResponseSlot {
            found: None,
            system: accessor.as_system().exempt_from_quotas(),
            seal,
            hours: [hour - 1, hour, hour + 1],
            revisions: [0; 3],
            at: 1,
            used_bytes: None,
        };
        let reads = (0..3).fold(TxnBuilder::new(), |txn, at| txn.read(&slot.record_key(at)));
        let reads = reads.read(&slot.usage_key());
        let mut done = slot.system.execute(reads, None, deadline).await?;
        for (at, revision) in slot.revisions.iter_mut().enumerate() {
            if let Some(record) = done.record(at) {
                (slot.at, *revision) = (at, record.mod_revision);
                let decrypted = slot.seal.decrypt(&record.value);
                slot.found = decrypted.and_then(|it| ReplayRecord::decode(&it[..]).ok());
            }
        }
        let used = done.record(3);
        slot.used_bytes = used.and_then(|it| std::str::from_utf8(&it.value).ok()?.parse().ok());
        Ok(slot)
    }

    /// Returns whether the size limit and the alarms allow another record, and reports a reached limit to the operator.
    pub fn admit(&self) -> bool {
        if self.used_bytes.unwrap_or(0) >= HOUR_BYTES_MAX {
            BackgroundTask::RecordedResponses.failed(
                "the responses under /@request/ have reached their hourly size limit, so a retried write can run \
                 twice until the next hour; send fewer recorded writes with an Idempotency-Key",
            );
            return false;
        }
        self.system.alarms().is_empty()
    }

    /// Whether the cluster is still at revision 1. A record would then reserve revisions, which can prevent the cluster
    /// from following a source.
    pub async fn is_cluster_new(&self, deadline: Instant) -> Result<bool, Error> {
        Ok(self.system.highest().0 <= 1 && self.system.granted(deadline).await?.0 <= 1)
    }

    /// Stores a claim or a response. Returns `false` if it is too large, or if another request has changed the record.
    pub async fn store(
        &mut self,
        response: ReplayRecord,
        deadline: Instant,
    ) -> Result<bool, Error> {
        if response.body.len() > RESPONSE_BYTES_MAX {
            return Ok(false);
        }
        let Some(value) = self.seal.encrypt(response.encode_to_vec()) else {
            return Ok(false);
        };
        let put = Put {
            value: value.into(),
            ..Put::default()
        };
        let bytes = RECORD_BYTES + response.body.len() as i64;
        let txn = self.if_unchanged().put(&self.record_key(self.at), put);
        let txn = txn.add(&self.usage_key(), bytes);
        let done = self.system.execute(txn, None, deadline).await?.possible()?;
        if done.held {
            self.revisions[self.at] = done.revision.0;
        }
        Ok(done.held)
    }

    /// Removes the claim, so that a retry executes the request. Its bytes still count, because the history keeps it.
    pub async fn release(&self, deadline: Instant) -> Result<(), Error> {
        let txn = self.if_unchanged().remove(&self.record_key(self.at));
        self.system.execute(txn, None, deadline).await.map(drop)
    }

    fn if_unchanged(&self) -> TxnBuilder {
        (0..3).fold(TxnBuilder::new(), |txn, at| {
            txn.if_changed(&self.record_key(at), self.revisions[at])
        })
    }

    fn record_key(&self, at: usize) -> Bytes {
        self.key(self.hours[at], &self.seal.id)
    }

    fn usage_key(&self) -> Bytes {
        self.key(self.hours[1], "bytes")
    }

    fn key(&self, hour: u64, last: &str) -> Bytes {
        key_of(&self.seal.id[..1], hour, last)
    }
}

fn key_of(digit: &str, hour: u64, last: &str) -> Bytes {
    let rest = format!("{digit}/{hour:08x}/{last}");
    [RESPONSES, rest.as_bytes()].concat().into()
}

/// Hours count from 1, so that a previous hour always exists.
fn current_hour(accessor: &Accessor) -> u64 {
    (accessor.options().unix_ms)() / HOUR_MS + 1
}

/// Removes the expired records at intervals.
pub async fn sweep_periodically(accessor: Accessor) {
    sleep(FIRST_SWEEP_DELAY).await;
    let system = accessor.as_system().exempt_from_quotas();
    let task = BackgroundTask::RecordedResponses;
    repair_periodically(&system, task, SWEEP_INTERVAL, || sweep(&system)).await;
}

async fn sweep(system: &Accessor) -> Result<(), Error> {
    let mut swept = Ok(());
    for digit in 0..16_u8 {
        let digit = format!("{digit:x}");
        swept = sweep_directory(system, &digit).await.and(swept);
    }
    swept
}

/// Writes nothing if the directory has no expired record.
async fn sweep_directory(system: &Accessor, digit: &str) -> Result<(), Error> {
    let mut listing = Listing {
        start: key_of(digit, 0, ""),
        end: key_of(digit, current_hour(system) - 1, ""),
        limit: SWEPT_KEYS_MAX,
        keys_only: true,
        ..Listing::default()
    };
    // A clock that is hours ahead must not remove live records, so a recent record has to confirm it.
    let recent = Listing {
        start: listing.end.clone(),
        end: key_of(digit, u32::MAX.into(), ""),
        limit: 1,
        keys_only: true,
        ..Listing::default()
    };
    let deadline = Instant::now() + system.options().timeout;
    if system
        .list(&recent, Revision(0), deadline)
        .await?
        .items
        .is_empty()
    {
        return Ok(());
    }
    while listing.start < listing.end {
        let deadline = Instant::now() + system.options().timeout;
        let page = system.list(&listing, Revision(0), deadline).await?;
        let end = page.next.unwrap_or_else(|| listing.end.clone());
        if !page.items.is_empty() {
            let span = Span {
                end: end.clone(),
                ..below(&listing.start)
            };
            // The deletion is the only operation, so the router divides it if the records are too large.
            let txn = TxnBuilder::new().operation(TxnOp::Remove(Remove {
                span: Some(span),
                ..Remove::default()
            }));
            system.execute(txn, None, deadline).await?;
        }
        listing.start = end;
    }
    Ok(())
}
