//! The streams of keys and of changes. A task reads each one into a bounded queue, so the transfer continues while the
//! standby applies a batch, and polling the queue is cancel safe.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use caucus_api::range::successor;
use caucus_api::shard::Item;
use caucus_sdk::encoded;
use futures::StreamExt as _;
use futures::stream::unfold;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;

use super::connection::PrimaryConnection;
use super::decode::{BatchDecoder, PageDecoder};
use crate::{ChangeBatch, SourceError, SourceStream};

/// The capacity of a queue. A larger element occupies it alone.
const QUEUE_BYTES: usize = 16 << 20;
/// The size that an element counts as at least.
const ELEMENT_BYTES_MIN: usize = 4 << 10;
/// The time after which a silent stream of changes is dead. The primary sends a heartbeat every second.
const CHANGES_SILENCE_MAX: Duration = Duration::from_secs(5);
/// The same for the keys. An overloaded primary retries a page for 40 s.
const KEYS_SILENCE_MAX: Duration = Duration::from_secs(60);

/// The sending side of a queue, which the permits bound.
struct ReadAheadQueue<T> {
    sender: mpsc::UnboundedSender<Result<(T, OwnedSemaphorePermit), SourceError>>,
    room: Arc<Semaphore>,
}

impl<T> ReadAheadQueue<T> {
    async fn push(&self, element: T, bytes: usize) {
        let bytes = bytes.clamp(ELEMENT_BYTES_MIN, QUEUE_BYTES) as u32;
        let permit = self.room.clone().acquire_many_owned(bytes).await;
        let permit = permit.expect("the semaphore is never closed");
        // The task is aborted together with the receiver.
        _ = self.sender.send(Ok((element, permit)));
    }
}

/// Runs `read` until it ends or the stream is dropped.
fn read_ahead<T, F>(read: impl FnOnce(ReadAheadQueue<T>) -> F) -> SourceStream<T>
where
    T: Send + 'static,
    F: Future<Output = Result<(), SourceError>> + Send + 'static,
{
    let (sender, receiver) = mpsc::unbounded_channel();
    let reading = read(ReadAheadQueue {
        sender: sender.clone(),
        room: Arc::new(Semaphore::new(QUEUE_BYTES)),
    });
    let mut task = JoinSet::new();
    task.spawn(async move {
        if let Err(error) = reading.await {
            _ = sender.send(Err(error));
        }
    });
    let elements = unfold((receiver, task), |(mut receiver, mut task)| async move {
        let next = match receiver.recv().await {
            Some(next) => next.map(|(element, _permit)| element),
            // A task that was aborted has not delivered everything.
            None => Err(SourceError::Unavailable(
                task.join_next().await?.err()?.to_string(),
            )),
        };
        Some((next, (receiver, task)))
    });
    elements.boxed()
}

pub(super) fn changes(primary: Arc<PrimaryConnection>, after: u64) -> SourceStream<ChangeBatch> {
    let route = format!("changes?after={after}&{}", primary.history_param());
    read_ahead(move |queue| read_changes(primary, route, after, queue))
}

async fn read_changes(
    primary: Arc<PrimaryConnection>,
    route: String,
    after: u64,
    queue: ReadAheadQueue<ChangeBatch>,
) -> Result<(), SourceError> {
    let (mut response, mut decoder) = (primary.open(&route).await?, BatchDecoder::new(after));
    loop {
        let chunk = primary.receive(&mut response, CHANGES_SILENCE_MAX).await?;
        decoder.arrived.extend_from_slice(&chunk);
        while let Some((batch, bytes)) = decoder.next_batch()? {
            queue.push(batch, bytes).await;
        }
    }
}

/// Reads the keys. A broken stream resumes after the last page, as long as each attempt delivers one.
pub(super) fn keys(
    primary: Arc<PrimaryConnection>,
    revision: u64,
    mut start: Bytes,
) -> SourceStream<Vec<Item>> {
    let route = format!("keys?revision={revision}&{}", primary.history_param());
    read_ahead(move |queue| async move {
        loop {
            let before = start.clone();
            match read_keys(&primary, &route, &mut start, &queue).await {
                Err(SourceError::Unavailable(_)) if start != before => {}
                ended => return ended,
            }
        }
    })
}

/// Reads one stream of keys, and advances `start` past the delivered ones.
async fn read_keys(
    primary: &PrimaryConnection,
    route: &str,
    start: &mut Bytes,
    queue: &ReadAheadQueue<Vec<Item>>,
) -> Result<(), SourceError> {
    let from = encoded(&BASE64_STANDARD.encode(&start[..]));
    let route = format!("{route}&from64={from}");
    let (mut response, mut decoder) = (primary.open(&route).await?, PageDecoder::default());
    while !decoder.is_complete {
        let Some((page, bytes)) = decoder.next_page()? else {
            let chunk = primary.receive(&mut response, KEYS_SILENCE_MAX).await?;
            decoder.arrived.extend_from_slice(&chunk);
            continue;
        };
        if let Some(last) = page.last() {
            *start = successor(&last.key);
            queue.push(page, bytes).await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use caucus_sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fast_primary_is_read_only_one_queue_ahead() {
        for (bytes, capacity) in [(1, 4096), (1 << 20, 16), (2 * QUEUE_BYTES, 1)] {
            let pushed = Arc::new(AtomicUsize::new(0));
            let counter = pushed.clone();
            let mut stream = read_ahead(move |queue| async move {
                for _ in 0..3 * capacity {
                    queue.push((), bytes).await;
                    counter.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            });
            for taken in 0..2 {
                tokio::time::sleep(Duration::from_secs(3600)).await;
                assert_eq!(pushed.load(Ordering::Relaxed), capacity + taken);
                assert_eq!(stream.next().await, Some(Ok(())));
            }
        }
    }
}
