//! Reads etcd's watch as fast as etcd sends it, whatever the speed of the groups.
//!
//! A watch that is not read falls behind in etcd, which then blocks its writes to scan the backlog (see `changes.rs`).
//! This node therefore holds the backlog, and closes the watch when the buffer is full.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use futures::{Stream, StreamExt as _};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::changes::{SCAN_REVISIONS, memory};
use crate::{ChangeBatch, SourceError, SourceStream};

/// The memory of unread changes at which the watch is closed.
const UNREAD_BYTES_MAX: usize = 256 << 20;
/// The memory for changes that have been read. The next reader starts with those that the groups have not applied.
const REPLAY_BYTES_MAX: usize = 16 << 20;
/// The time for which a backlog waits for its next reader.
const PARKED_MAX: Duration = Duration::from_secs(10);
const OVERFLOW: &str = "etcd writes faster than this cluster applies its changes";

type ChangeResult = Result<ChangeBatch, SourceError>;

/// Opens buffered watches, and passes a backlog from one reader to the next.
#[derive(Clone, Default)]
pub(super) struct ChangeBuffer(Arc<Mutex<Option<(Instant, BufferedWatch)>>>);

impl ChangeBuffer {
    /// Returns the changes above a revision. `watch` is polled only if no parked backlog has them.
    pub(super) fn read(
        &self,
        after: u64,
        watch: SourceStream<ChangeBatch>,
    ) -> SourceStream<ChangeBatch> {
        let parked = self.parked().take().map(|(_, parked)| parked);
        let parked = parked.filter(|parked| parked.replays_after <= after);
        Box::pin(BufferReader {
            watch: Some(parked.unwrap_or_else(|| BufferedWatch::start(after, watch))),
            position: after,
            buffer: self.clone(),
        })
    }

    /// Discards the parked backlog.
    pub(super) fn clear(&self) {
        *self.parked() = None;
    }

    fn park(&self, watch: BufferedWatch) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        *self.parked() = Some((Instant::now(), watch));
        let buffer = self.clone();
        runtime.spawn(async move {
            sleep(PARKED_MAX).await;
            let mut parked = buffer.parked();
            parked.take_if(|(since, _)| since.elapsed() >= PARKED_MAX);
        });
    }

    fn parked(&self) -> MutexGuard<'_, Option<(Instant, BufferedWatch)>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

/// The contents of a channel of changes.
#[derive(Default)]
struct BufferFill {
    bytes: AtomicUsize,
    /// The last revision that has entered the channel.
    through: AtomicU64,
}

/// A watch with its buffer. Dropping it closes the watch.
struct BufferedWatch {
    unread: UnboundedReceiver<ChangeResult>,
    fill: Arc<BufferFill>,
    /// The batches that have left the channel, and the revision before them.
    replays: VecDeque<ChangeBatch>,
    replays_after: u64,
    replay_bytes: usize,
    _task: JoinSet<()>,
}

impl BufferedWatch {
    fn start(after: u64, watch: SourceStream<ChangeBatch>) -> BufferedWatch {
        let ((sender, unread), fill) = (unbounded_channel(), Arc::<BufferFill>::default());
        let mut task = JoinSet::new();
        task.spawn(receive(watch, sender, fill.clone()));
        BufferedWatch {
            unread,
            fill,
            replays: VecDeque::new(),
            replays_after: after,
            replay_bytes: 0,
            _task: task,
        }
    }

    /// Returns the next changes above a revision, which must not lie below `replays_after`.
    fn poll_after(&mut self, after: u64, context: &mut Context<'_>) -> Poll<Option<ChangeResult>> {
        loop {
            let index = self.replays.partition_point(|batch| batch.through <= after);
            if let Some(mut batch) = self.replays.get(index).cloned() {
                batch.changes.retain(|change| change.revision > after);
                return Poll::Ready(Some(Ok(batch)));
            }
            while self.replay_bytes > REPLAY_BYTES_MAX
                && let Some(oldest) = self.replays.pop_front()
            {
                self.replay_bytes -= memory(&oldest.changes);
                self.replays_after = oldest.through;
            }
            let batch = match ready!(self.unread.poll_recv(context)) {
                Some(Ok(batch)) => batch,
                end => return Poll::Ready(end),
            };
            let bytes = memory(&batch.changes);
            self.fill.bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.replay_bytes += bytes;
            self.replays.push_back(batch);
        }
    }
}

/// Moves batches into the channel, until the watch fails or the channel is full.
async fn receive(
    mut watch: SourceStream<ChangeBatch>,
    sender: UnboundedSender<ChangeResult>,
    fill: Arc<BufferFill>,
) {
    let error = loop {
        match watch.next().await {
            None => return,
            Some(Err(error)) => break error,
            Some(Ok(_)) if fill.bytes.load(Ordering::Relaxed) >= UNREAD_BYTES_MAX => {
                break SourceError::Refused(OVERFLOW.to_owned());
            }
            Some(Ok(batch)) => {
                let bytes = memory(&batch.changes);
                fill.bytes.fetch_add(bytes, Ordering::Relaxed);
                fill.through.store(batch.through, Ordering::Relaxed);
                _ = sender.send(Ok(batch));
            }
        }
    };
    _ = sender.send(Err(error));
}

/// The stream of one reader.
struct BufferReader {
    watch: Option<BufferedWatch>,
    /// The last revision that the reader has.
    position: u64,
    buffer: ChangeBuffer,
}

impl Stream for BufferReader {
    type Item = ChangeResult;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ChangeResult>> {
        let reader = self.get_mut();
        let watch = reader.watch.as_mut().expect("the reader is not dropped");
        let next = ready!(watch.poll_after(reader.position, context));
        if let Some(Ok(batch)) = &next {
            reader.position = batch.through;
        }
        Poll::Ready(next)
    }
}

impl Drop for BufferReader {
    /// Parks only a backlog that etcd would scan repeatedly, so a stalled watch is always replaced.
    fn drop(&mut self) {
        let far = self.position + SCAN_REVISIONS;
        let has_backlog = |watch: &BufferedWatch| watch.fill.through.load(Ordering::Relaxed) > far;
        if let Some(watch) = self.watch.take().filter(has_backlog) {
            self.buffer.park(watch);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use caucus_api::shard::SourceChange;
    use futures::stream;

    use super::*;

    /// Returns a watch of the revisions `after + 1..=last`, and the number of revisions that it has sent. The watch
    /// holds a reference to that number until it is closed.
    fn watch(after: u64, last: u64, bytes: usize) -> (SourceStream<ChangeBatch>, Arc<AtomicU64>) {
        let (key, sent) = (Bytes::from(vec![0; bytes]), Arc::<AtomicU64>::default());
        let counter = sent.clone();
        let batch = move |revision| {
            counter.fetch_add(1, Ordering::Relaxed);
            let change = SourceChange {
                revision,
                key: key.clone(),
                ..SourceChange::default()
            };
            Ok(ChangeBatch {
                changes: vec![change],
                through: revision,
                gaps: Vec::new(),
            })
        };
        let revisions = stream::iter(after + 1..=last).chain(stream::pending());
        (revisions.map(batch).boxed(), sent)
    }

    async fn expect(reader: &mut SourceStream<ChangeBatch>, first: u64, last: u64) {
        for revision in first..=last {
            assert_eq!(reader.next().await.unwrap().unwrap().through, revision);
        }
    }

    async fn settle() {
        sleep(Duration::from_millis(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_and_restarts_of_the_reader_cost_etcd_one_watch_without_a_backlog() {
        let (buffer, (first, sent)) = (ChangeBuffer::default(), watch(5, 20_000, 10_000));
        let during_copy = buffer.read(5, first);
        settle().await;
        assert_eq!(sent.load(Ordering::Relaxed), 19_995);
        drop(during_copy);
        for (after, last) in [(5, 9_000), (8_800, 20_000)] {
            let (unused, resent) = watch(after, 20_000, 10_000);
            expect(&mut buffer.read(after, unused), after + 1, last).await;
            assert_eq!(resent.load(Ordering::Relaxed), 0);
        }
        settle().await;
        assert_eq!(Arc::strong_count(&sent), 1, "an idle watch is parked");
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_buffer_closes_the_watch_and_keeps_its_changes() {
        let (endless, sent) = watch(0, u64::MAX, 1 << 20);
        let mut reader = ChangeBuffer::default().read(0, endless);
        settle().await;
        assert_eq!(sent.load(Ordering::Relaxed), 257);
        assert_eq!(Arc::strong_count(&sent), 1);
        expect(&mut reader, 1, 256).await;
        let overflow = SourceError::Refused(OVERFLOW.to_owned());
        assert_eq!(reader.next().await, Some(Err(overflow)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_parked_watch_ends_without_a_reader_that_it_can_serve() {
        for has_reader in [false, true] {
            let (buffer, (first, sent)) = (ChangeBuffer::default(), watch(0, 9_000, 10_000));
            expect(&mut buffer.read(0, first), 1, 5_000).await;
            settle().await;
            assert_eq!(Arc::strong_count(&sent), 2);
            match has_reader {
                true => expect(&mut buffer.read(10, watch(10, 20, 1).0), 11, 20).await,
                false => sleep(PARKED_MAX).await,
            }
            settle().await;
            assert_eq!(Arc::strong_count(&sent), 1);
        }
    }
}
