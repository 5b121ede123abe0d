//! Turns one watch of all keys into batches of whole revisions.
//!
//! While a watch is behind, etcd reads its whole backlog every 100 ms, blocks all writes meanwhile, and sends only 1,000
//! revisions (`syncWatchers`). That cost is quadratic, so a large backlog ends the watch, and a new copy replaces it.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use caucus_api::shard::SourceChange;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use caucus_etcd_wire::mvccpb::event::EventType;
use futures::TryStreamExt as _;
use futures::stream::{once, try_unfold};
use prost::Message;
use tonic::Code;

use super::EtcdConnection;
use super::connection::OpenCall;
use super::head::read_claim;
use super::messages::decode;
use super::own_watches::OwnWatchGuard;
use super::pages::{UNBOUNDED, record};
use crate::{ChangeBatch, SourceError, SourceStream};

/// The maximum memory for the changes of one revision.
const REVISION_BYTES_MAX: usize = 256 << 20;
/// The memory at which a batch takes no further revisions.
const BATCH_BYTES: usize = 1 << 20;
/// The number of revisions that etcd sends for each scan of a backlog.
pub(super) const SCAN_REVISIONS: u64 = 1000;
/// The limits of the backlog that etcd may have to scan.
const BACKLOG_REVISIONS_MAX: u64 = 50_000;
const BACKLOG_BYTES_MAX: u64 = 256 << 20;

/// Returns the memory that changes occupy.
pub(super) fn memory<'a>(changes: impl IntoIterator<Item = &'a SourceChange>) -> usize {
    let bytes = |change: &SourceChange| size_of::<SourceChange>() + change.encoded_len();
    changes.into_iter().map(bytes).sum()
}

/// Returns the changes above a revision.
pub(super) fn watch(connection: EtcdConnection, after: u64) -> SourceStream<ChangeBatch> {
    // The stream owns the pending future, so a cancelled poll loses nothing.
    let batches = |watch: EtcdWatch| {
        try_unfold(watch, |mut watch| async move {
            let batch = watch.next().await;
            batch.map(|batch| Some((batch, watch)))
        })
    };
    Box::pin(
        once(EtcdWatch::open(connection, after, false))
            .map_ok(batches)
            .try_flatten(),
    )
}

struct EtcdWatch {
    connection: EtcdConnection,
    call: OpenCall,
    assembler: RevisionAssembler,
    is_fragmented: bool,
    _counted: OwnWatchGuard,
}

impl EtcdWatch {
    async fn open(
        connection: EtcdConnection,
        after: u64,
        is_fragmented: bool,
    ) -> Result<EtcdWatch, SourceError> {
        // Revision 1 is the empty store.
        let mut assembler = RevisionAssembler::new(after.max(1), REVISION_BYTES_MAX);
        // Older versions omit the deletions of the compacted revision itself, so the previous one must be readable. The
        // read also renews the token, which the watch cannot do.
        let read = read_claim(&connection, assembler.through).await?;
        assembler.check_backlog(read.header.map_or(0, |header| header.revision))?;
        let create = WatchCreateRequest {
            key: Bytes::from_static(UNBOUNDED),
            range_end: Bytes::from_static(UNBOUNDED),
            start_revision: assembler.through as i64 + 1,
            fragment: is_fragmented,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let call = connection
            .stream("/etcdserverpb.Watch/Watch", request)
            .await?;
        assembler.push(decode(call.first.clone())?)?;
        Ok(EtcdWatch {
            _counted: connection.watches().register(),
            connection,
            call,
            assembler,
            is_fragmented,
        })
    }

    async fn next(&mut self) -> Result<ChangeBatch, SourceError> {
        let ended = |why: &str| SourceError::Unavailable(why.to_owned());
        while self.assembler.complete.is_empty() {
            let index = self.call.endpoint;
            let message = tokio::select! {
                biased;
                () = self.connection.until_left(index) => return Err(ended("the watched member of etcd has failed")),
                message = self.call.rest.next() => message,
            };
            match message {
                // etcd takes quadratic time to fragment a response, so only an oversized one justifies that.
                Err(status) if status.code() == Code::ResourceExhausted && !self.is_fragmented => {
                    let (connection, after) = (self.connection.clone(), self.assembler.through);
                    *self = EtcdWatch::open(connection, after, true).await?;
                }
                message => {
                    let message = message?.ok_or_else(|| ended("etcd has ended the watch"))?;
                    self.assembler.push(decode(message)?)?;
                }
            }
        }
        Ok(self.assembler.take())
    }
}

/// Collects events until their revision is complete. A fragment may end within a revision.
struct RevisionAssembler {
    /// The last complete revision. Progress notifications do not count, because older versions send them too early.
    through: u64,
    complete: VecDeque<SourceChange>,
    /// The changes of the next revision so far.
    pending: Vec<SourceChange>,
    pending_bytes: usize,
    bytes_max: usize,
    /// The memory of the current response so far, with all its fragments.
    response_bytes: usize,
}

impl RevisionAssembler {
    fn new(through: u64, bytes_max: usize) -> RevisionAssembler {
        RevisionAssembler {
            through,
            complete: VecDeque::new(),
            pending: Vec::new(),
            pending_bytes: 0,
            bytes_max,
            response_bytes: 0,
        }
    }

    /// Fails if the changes up to etcd's revision are too many. The current response is the sample for their size.
    fn check_backlog(&self, revision: i64) -> Result<(), SourceError> {
        let revisions = (revision as u64).saturating_sub(self.through);
        let bytes = revisions.saturating_mul(self.response_bytes as u64) / SCAN_REVISIONS;
        match revisions > BACKLOG_REVISIONS_MAX || bytes > BACKLOG_BYTES_MAX {
            true => Err(SourceError::TooFarBehind),
            false => Ok(()),
        }
    }

    fn push(&mut self, response: WatchResponse) -> Result<(), SourceError> {
        if response.compact_revision != 0 {
            return Err(SourceError::Compacted);
        }
        if response.canceled {
            let why = format!("etcd has cancelled the watch: {}", response.cancel_reason);
            return Err(match why.contains("permission denied") {
                true => {
                    SourceError::Refused(format!("{why}; follow it as a user with the root role"))
                }
                false => SourceError::Unavailable(why),
            });
        }
        let ends_revision = !response.fragment && !response.events.is_empty();
        for event in response.events {
            let is_put = event.r#type() == EventType::Put;
            let pair = event.kv.unwrap_or_default();
            self.add(SourceChange {
                revision: pair.mod_revision as u64,
                key: pair.key.clone(),
                record: is_put.then(|| record(pair)),
                event_order: 0,
            })?;
        }
        if ends_revision {
            self.end_revision();
            self.check_backlog(response.header.map_or(0, |header| header.revision))?;
            self.response_bytes = 0;
        }
        Ok(())
    }

    fn add(&mut self, mut change: SourceChange) -> Result<(), SourceError> {
        if self
            .pending
            .last()
            .is_some_and(|last| last.revision != change.revision)
        {
            self.end_revision();
        }
        let (revision, expected) = (change.revision, self.through + 1);
        if revision != expected {
            let why = format!("etcd's watch has sent revision {revision} instead of {expected}");
            return Err(SourceError::Unavailable(why));
        }
        // Watches sort the events of a revision by this number and then by key.
        if let Some(last) = self.pending.last() {
            change.event_order = last.event_order + u32::from(change.key <= last.key);
        }
        let bytes = memory([&change]);
        self.pending_bytes += bytes;
        self.response_bytes += bytes;
        if self.pending_bytes > self.bytes_max {
            return Err(SourceError::OversizedRevision(revision));
        }
        self.pending.push(change);
        Ok(())
    }

    fn end_revision(&mut self) {
        // Nested transactions can change a key twice in one revision. The last change is its state.
        if self.pending.last().is_some_and(|last| last.event_order > 0) {
            let mut seen = BTreeSet::new();
            self.pending.reverse();
            self.pending
                .retain(|change| seen.insert(change.key.clone()));
            self.pending.reverse();
        }
        self.complete.extend(std::mem::take(&mut self.pending));
        (self.through, self.pending_bytes) = (self.through + 1, 0);
    }

    /// Returns the next batch of complete revisions.
    fn take(&mut self) -> ChangeBatch {
        let (mut count, mut bytes, mut through) = (0, 0, self.through);
        for change in &self.complete {
            if bytes >= BATCH_BYTES && change.revision != through {
                break;
            }
            (count, bytes, through) = (count + 1, bytes + memory([change]), change.revision);
        }
        let changes = self.complete.drain(..count).collect();
        if self.complete.is_empty() {
            self.complete.shrink_to(SCAN_REVISIONS as usize);
        }
        ChangeBatch {
            changes,
            through,
            gaps: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_etcd_wire::mvccpb::{Event, KeyValue};

    use super::*;

    fn response(events: &[(i64, &'static str)], fragment: bool) -> WatchResponse {
        let event = |&(mod_revision, key): &(i64, &'static str)| Event {
            kv: Some(KeyValue {
                key: key.into(),
                mod_revision,
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        WatchResponse {
            events: events.iter().map(event).collect(),
            fragment,
            ..WatchResponse::default()
        }
    }

    /// Returns the batch after a response, as `through: revision.order key ...`.
    fn batch(assembler: &mut RevisionAssembler, response: WatchResponse) -> String {
        assembler.push(response).unwrap();
        let batch = assembler.take();
        let text = |it: &SourceChange| {
            format!(
                " {}.{}{}",
                it.revision,
                it.event_order,
                it.key.escape_ascii()
            )
        };
        format!(
            "{}:{}",
            batch.through,
            batch.changes.iter().map(text).collect::<String>()
        )
    }

    #[test]
    fn fragments_never_split_a_revision() {
        let assembler = &mut RevisionAssembler::new(4, usize::MAX);
        assert_eq!(
            batch(assembler, response(&[(5, "a"), (6, "a")], true)),
            "5: 5.0a"
        );
        assert_eq!(batch(assembler, response(&[(6, "b")], true)), "5:");
        assert_eq!(batch(assembler, response(&[], false)), "5:");
        assert_eq!(
            batch(assembler, response(&[(6, "c"), (7, "a")], false)),
            "7: 6.0a 6.0b 6.0c 7.0a"
        );
    }

    #[test]
    fn events_keep_their_order_with_one_change_per_key() {
        let events = [(2, "z"), (2, "b"), (2, "c"), (2, "a"), (2, "b")];
        let assembler = &mut RevisionAssembler::new(1, usize::MAX);
        assert_eq!(
            batch(assembler, response(&events, false)),
            "2: 2.0z 2.1c 2.2a 2.2b"
        );
    }

    #[test]
    fn deletions_have_no_record_and_leases_have_a_grant() {
        let mut response = response(&[(2, "a"), (2, "b"), (2, "c")], false);
        response.events[0].set_type(EventType::Delete);
        response.events[1].kv.as_mut().unwrap().lease = -1;
        let mut assembler = RevisionAssembler::new(1, usize::MAX);
        assembler.push(response).unwrap();
        let lease = |change: SourceChange| change.record.map(|it| (it.lease, it.lease_grant));
        let leases: Vec<_> = assembler.take().changes.into_iter().map(lease).collect();
        assert_eq!(leases, [None, Some((u64::MAX, 1)), Some((0, 0))]);
    }

    #[test]
    fn gaps_compactions_and_oversized_revisions_end_the_stream() {
        let error = |response| {
            RevisionAssembler::new(4, 2 * size_of::<SourceChange>())
                .push(response)
                .unwrap_err()
        };
        for events in [&[(6, "a")][..], &[(4, "a")], &[(5, "a"), (7, "a")]] {
            assert!(matches!(
                error(response(events, false)),
                SourceError::Unavailable(_)
            ));
        }
        let compacted = WatchResponse {
            canceled: true,
            compact_revision: 9,
            ..WatchResponse::default()
        };
        assert_eq!(error(compacted), SourceError::Compacted);
        assert_eq!(
            error(response(&[(5, "a"), (5, "b")], true)),
            SourceError::OversizedRevision(5)
        );
    }

    /// Catches up with a model of `syncWatchers`. Returns the number of revisions that etcd has read, and the error.
    fn catch_up(backlog: i64, value_bytes: usize) -> (i64, Option<SourceError>) {
        let (mut assembler, head) = (RevisionAssembler::new(1, usize::MAX), 1 + backlog);
        let (value, mut scanned) = (Bytes::from(vec![0; value_bytes]), 0);
        let mut error = assembler.check_backlog(head).err();
        while error.is_none() && (assembler.through as i64) < head {
            let first = assembler.through as i64 + 1;
            scanned += head + 1 - first;
            let events = Vec::from_iter((first..=head).take(1000).map(|revision| (revision, "a")));
            let mut response = response(&events, false);
            response.header.get_or_insert_default().revision = head;
            for pair in response.events.iter_mut().filter_map(|it| it.kv.as_mut()) {
                pair.value = value.clone();
            }
            error = assembler.push(response).err();
            while !assembler.complete.is_empty() {
                assert!(memory(&assembler.take().changes) < BATCH_BYTES + value_bytes + 1000);
            }
        }
        (scanned, error)
    }

    #[test]
    fn etcd_scans_only_a_small_backlog() {
        let too_far = Some(SourceError::TooFarBehind);
        assert_eq!(catch_up(50_000, 2_000), (1_275_000, None));
        // A watch would make etcd read 45 million revisions.
        assert_eq!(catch_up(300_000, 2_000), (0, too_far.clone()));
        assert_eq!(catch_up(20_000, 100_000), (20_000, too_far));
    }

    #[test]
    fn batches_never_split_a_revision() {
        let events = [(2, "a"), (2, "b"), (2, "c"), (3, "a")];
        let mut response = response(&events, false);
        response.events[0].kv.as_mut().unwrap().value = vec![0; BATCH_BYTES].into();
        let assembler = &mut RevisionAssembler::new(1, usize::MAX);
        assert_eq!(batch(assembler, response), "2: 2.0a 2.0b 2.0c");
        assert_eq!(batch(assembler, WatchResponse::default()), "3: 3.0a");
    }
}
