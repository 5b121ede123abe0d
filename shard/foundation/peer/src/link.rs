//! One connection: a queue with a writer task, and a reader task that dispatches frames.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use caucus_sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::frame::{HELLO_BYTES_MAX, make_room};
use crate::overdue::Overdue;
use crate::{AccountsFloor, Batching, FRAME_BYTES_MAX, Frame, Gone, Hello, Socket};

/// The maximum number of frames in the send queue of a link.
const QUEUE_FRAMES_MAX: usize = 8192;
/// The number of queued frames from which a link counts as congested.
const CONGESTED_FRAMES_MIN: usize = 16;
/// The maximum number of frames written with one system call.
const WRITE_FRAMES_MAX: usize = 512;
/// The maximum capacity of the write buffer that is kept between writes.
const WRITE_BUFFER_KEPT_BYTES: usize = 1 << 20;
/// The size from which a body costs less in a system call of its own than in a copy.
const UNBUFFERED_BYTES_MIN: usize = 64 << 10;
/// The space for a read that does not continue a large frame.
const READ_BYTES_MIN: usize = 16 << 10;
/// The time in which a caller must send its hello.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// The side of a connection that a link is on.
#[derive(Debug)]
pub(crate) enum LinkEnd {
    /// Each write expects a response from the peer, and each read is one.
    Dialing(Arc<Overdue>),
    Accepting {
        /// The bytes that were already read.
        head: BytesMut,
        hello_deadline: Instant,
    },
}

/// A sign that a dialed address is not a peer port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WrongPort {
    #[error("the address responds with HTTP, like a client port; use the peer port (listen.peer)")]
    Http,
    #[error(
        "the address ends connections without a valid response; check that it is a peer port (listen.peer), and that tls.peers is compatible"
    )]
    NoFrame,
}

/// One end of a connection. Cheap to share; closed when its tasks end.
#[derive(Debug)]
pub struct Link {
    id: u64,
    queue: mpsc::Sender<Frame>,
    gone: CancellationToken,
    /// The peer's hello. The dialing side receives one only when it is rejected.
    hello: OnceLock<Hello>,
    /// Whether either side has rejected the link.
    refused: AtomicBool,
    /// Set if the other side has ended the link before its first frame.
    wrong_port: OnceLock<WrongPort>,
    /// The reason why the other side has discarded all requests of the link.
    unsent: OnceLock<String>,
}

impl Link {
    /// Starts the reader and writer tasks of a socket. `on_frame` receives every frame in order and must not block;
    /// returning `false` closes the link. `on_end` runs once, after the last frame. The link announces `floor`.
    pub(crate) fn start<F, E>(
        socket: Box<dyn Socket>,
        end: LinkEnd,
        floor: AccountsFloor,
        mut on_frame: F,
        on_end: E,
    ) -> Arc<Link>
    where
        F: FnMut(&Arc<Link>, Frame) -> bool + Send + 'static,
        E: FnOnce() + Send + 'static,
    {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let (queue, waiting) = mpsc::channel(QUEUE_FRAMES_MAX);
        let gone = CancellationToken::new();
        let link = Arc::new(Link {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            queue,
            gone: gone.clone(),
            hello: OnceLock::new(),
            refused: AtomicBool::new(false),
            wrong_port: OnceLock::new(),
            unsent: OnceLock::new(),
        });
        let (reader, writer) = tokio::io::split(socket);
        let stop = gone.clone();
        let response = match &end {
            LinkEnd::Dialing(response) => Some(response.clone()),
            LinkEnd::Accepting { .. } => None,
        };
        tokio::spawn(async move {
            let _close = stop.clone().drop_guard();
            stop.run_until_cancelled(write_frames(writer, waiting, response, floor))
                .await;
        });
        let reading = link.clone();
        tokio::spawn(async move {
            {
                let _close = gone.clone().drop_guard();
                let read = read_frames(reader, &reading, end, |frame| on_frame(&reading, frame));
                if let Some(Some(sign)) = gone.run_until_cancelled(read).await {
                    reading.wrong_port.get_or_init(|| sign);
                }
            }
            on_end();
        });
        link
    }

    /// Returns an id that is never reused within this process.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Queues a frame, waiting while the queue is full.
    pub async fn send(&self, frame: Frame) -> Result<(), Gone> {
        tokio::select! {
            biased;
            sent = self.queue.send(frame) => sent.map_err(|_| Gone),
            () = self.gone.cancelled() => Err(Gone),
        }
    }

    /// Queues a frame without waiting. A full queue closes the link: the peer is not keeping up, and dropping a frame
    /// silently would break ordering.
    pub fn send_now(&self, frame: Frame) -> Result<(), Gone> {
        self.queue.try_send(frame).map_err(|_| {
            self.close();
            Gone
        })
    }

    /// Whether frames are waiting for the socket. A sender can then keep its messages, and drop those that become obsolete.
    pub fn is_congested(&self) -> bool {
        QUEUE_FRAMES_MAX - self.queue.capacity() >= CONGESTED_FRAMES_MIN
    }

    /// Completes when the link is no longer congested. The wait reserves the queue, so the link must have no other sender.
    pub async fn uncongested(&self) -> Result<(), Gone> {
        let free = QUEUE_FRAMES_MAX - CONGESTED_FRAMES_MIN + 1;
        let reserved = self.queue.reserve_many(free).await;
        reserved.map(drop).map_err(|_| Gone)
    }

    /// Stops both tasks and closes the connection.
    pub fn close(&self) {
        self.gone.cancel();
    }

    /// Returns a guard that closes the link.
    pub fn close_on_drop(&self) -> DropGuard {
        self.gone.clone().drop_guard()
    }

    /// Whether the link is closed.
    pub fn is_gone(&self) -> bool {
        self.gone.is_cancelled()
    }

    /// Completes when the link is closed.
    pub async fn gone(&self) {
        self.gone.cancelled().await
    }

    /// Returns the hello of the dialing side. The accepting side sets it before dispatching any other frame.
    pub fn hello(&self) -> Option<&Hello> {
        self.hello.get()
    }

    /// Whether either node has rejected the other. Such a link discards the frames that it receives.
    pub(crate) fn is_refused(&self) -> bool {
        self.refused.load(Ordering::Relaxed)
    }

    pub(crate) fn wrong_port(&self) -> Option<WrongPort> {
        self.wrong_port.get().copied()
    }

    pub(crate) fn set_refused(&self) {
        self.refused.store(true, Ordering::Relaxed);
    }

    pub(crate) fn unsent(&self) -> Option<String> {
        self.unsent.get().cloned()
    }

    pub(crate) fn set_unsent(&self, reason: String) {
        self.unsent.get_or_init(|| reason);
    }

    pub(crate) fn greet(&self, hello: Hello, refused: bool) -> bool {
        self.refused.store(refused, Ordering::Relaxed);
        self.hello.set(hello).is_ok()
    }
}

async fn write_frames(
    mut socket: WriteHalf<Box<dyn Socket>>,
    mut queue: mpsc::Receiver<Frame>,
    response: Option<Arc<Overdue>>,
    floor: AccountsFloor,
) {
    let mut frames = Vec::with_capacity(WRITE_FRAMES_MAX);
    let mut out = BytesMut::new();
    let mut batching = Batching::default();
    let mut announced = 0;
    while queue.recv_many(&mut frames, WRITE_FRAMES_MAX).await > 0 {
        batching.collect().await;
        while frames.len() < WRITE_FRAMES_MAX
            && let Ok(frame) = queue.try_recv()
        {
            frames.push(frame);
        }
        batching.record(frames.len());
        floor.announce(&mut announced, &mut frames);
        if let Some(response) = &response {
            response.expect();
        }
        if let Err(error) = write_batch(&mut socket, &mut frames, &mut out).await {
            // The link closes, which fails its requests.
            tracing::debug!(%error, "failed to write to a peer link");
            return;
        }
        if out.capacity() > WRITE_BUFFER_KEPT_BYTES {
            out = BytesMut::new();
        }
    }
}

/// Writes the frames through the buffer `out`, which large bodies bypass.
async fn write_batch(
    socket: &mut (impl AsyncWrite + Unpin),
    frames: &mut Vec<Frame>,
    out: &mut BytesMut,
) -> std::io::Result<()> {
    for frame in frames.drain(..) {
        frame.encode_header(out);
        for piece in frame.pieces() {
            if piece.len() < UNBUFFERED_BYTES_MIN {
                out.extend_from_slice(piece);
                continue;
            }
            let mut both = Buf::chain(&out[..], &piece[..]);
            socket.write_all_buf(&mut both).await?;
            out.clear();
        }
    }
    socket.write_all(out).await?;
    out.clear();
    // TLS may keep the end of a write while the socket is full.
    socket.flush().await
}

/// Reads until the link ends. The result is `None` if a frame has arrived.
async fn read_frames(
    mut socket: ReadHalf<Box<dyn Socket>>,
    link: &Link,
    end: LinkEnd,
    mut on_frame: impl FnMut(Frame) -> bool,
) -> Option<WrongPort> {
    let (mut buffer, mut sign) = (BytesMut::new(), Some(WrongPort::NoFrame));
    let (response, hello_deadline) = match end {
        LinkEnd::Dialing(response) => (Some(response), None),
        LinkEnd::Accepting {
            head,
            hello_deadline,
        } => {
            buffer.extend_from_slice(&head);
            (None, Some(hello_deadline))
        }
    };
    loop {
        // A rejected caller is read until the link closes, because unread data would reset the connection before the
        // caller receives the reason.
        if link.is_refused() {
            buffer.clear();
        }
        let hello_deadline = hello_deadline.filter(|_| link.hello().is_none());
        let bytes_max = hello_deadline.map_or(FRAME_BYTES_MAX, |_| HELLO_BYTES_MAX);
        match Frame::decode(&mut buffer, bytes_max) {
            Ok(Some(frame)) => {
                sign = None;
                if !on_frame(frame) {
                    return None;
                }
                continue;
            }
            Ok(None) => {}
            // The dialer reports this failure, together with the address.
            Err(_) if sign.is_some() && response.is_some() => {
                return buffer
                    .starts_with(b"HTTP/")
                    .then_some(WrongPort::Http)
                    .or(sign);
            }
            Err(length) => {
                log_invalid_length(length, bytes_max, sign.is_some());
                return sign;
            }
        }
        // `decode` reserves the rest of a large frame. A further reservation would copy that frame.
        if buffer.len() < READ_BYTES_MIN {
            make_room(&mut buffer, READ_BYTES_MIN);
        }
        let read = socket.read_buf(&mut buffer);
        let read = match hello_deadline {
            Some(deadline) => timeout_at(deadline, read).await,
            None => Ok(read.await),
        };
        match read {
            Ok(Ok(1..)) => {}
            Ok(_) => return sign,
            Err(_) => {
                tracing::debug!("peer sent no hello in time");
                return sign;
            }
        }
        if let Some(response) = &response {
            response.clear();
        }
    }
}

fn log_invalid_length(length: usize, bytes_max: usize, is_first: bool) {
    let cause = match is_first {
        true => "a caller of the peer port uses another protocol; clients need the client port",
        false => "peer sent a frame with an invalid length",
    };
    tracing::warn!(length, bytes_max, "{cause}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_bodies_keep_their_order_and_bypass_the_buffer() {
        let frame = |bytes: usize| Frame::new(crate::Service::Shard, 1, vec![7; bytes].into());
        let mut frames = Vec::from([10, 1 << 20, UNBUFFERED_BYTES_MIN, 0, 20].map(frame));
        let (mut expected, mut out, mut socket) = (BytesMut::new(), BytesMut::new(), Vec::new());
        frames.iter().for_each(|frame| frame.encode(&mut expected));
        let mut large = frames[1].body.split_off(5);
        let end = large.split_off(large.len() - 5);
        frames[1].tail = vec![large, end];
        let written = write_batch(&mut socket, &mut frames, &mut out).await;
        assert!(written.is_ok() && socket == expected);
        assert!(out.is_empty() && out.capacity() < 1024);
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_is_congested_until_its_peer_reads() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let end = LinkEnd::Dialing(Arc::default());
        let link = Link::start(
            Box::new(ours),
            end,
            AccountsFloor::default(),
            |_, _| true,
            || (),
        );
        // The writer takes the first frame, and blocks.
        for _ in 0..=CONGESTED_FRAMES_MIN {
            assert!(!link.is_congested());
            let frame = Frame::new(crate::Service::Shard, 1, vec![7; 100].into());
            link.send_now(frame).unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let blocked = tokio::time::timeout(Duration::from_secs(1), link.uncongested()).await;
        assert!(blocked.is_err() && link.is_congested());
        theirs.read_exact(&mut [0; 200]).await.unwrap();
        assert_eq!(link.uncongested().await, Ok(()));
        assert!(!link.is_congested());
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_without_a_hello_is_disconnected() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let end = LinkEnd::Accepting {
            head: BytesMut::new(),
            hello_deadline: Instant::now() + HELLO_TIMEOUT,
        };
        let link = Link::start(
            Box::new(ours),
            end,
            AccountsFloor::default(),
            |_, _| true,
            || (),
        );
        theirs.write_all(&[99, 0, 0, 0]).await.unwrap();
        tokio::time::sleep(HELLO_TIMEOUT / 2).await;
        theirs.write_all(&[0; 20]).await.unwrap();
        assert!(!link.is_gone());
        tokio::time::sleep(HELLO_TIMEOUT * 3 / 4).await;
        assert!(link.is_gone());
    }

    #[tokio::test]
    async fn retained_frames_do_not_pin_the_buffers_of_larger_ones() {
        let (ours, mut theirs) = tokio::io::duplex(16 << 10);
        let (sender, mut received) = mpsc::unbounded_channel();
        let end = LinkEnd::Dialing(Arc::default());
        let _link = Link::start(
            Box::new(ours),
            end,
            AccountsFloor::default(),
            move |_, frame| sender.send(frame).is_ok(),
            || (),
        );
        let mut transfer = async |bytes: usize| {
            let sent = Frame::new(crate::Service::Shard, 1, vec![7; bytes].into());
            let mut encoded = BytesMut::new();
            sent.encode(&mut encoded);
            theirs.write_all(&encoded).await.unwrap();
            let frame = received.recv().await.unwrap();
            assert!(frame == sent);
            frame
        };
        for (large, small, count) in [(64_000, 1, 50), (5 << 20, 5000, 2)] {
            let (heap, mut retained) = (caucus_fuzz::LiveHeap::start(), Vec::new());
            for _ in 0..count {
                transfer(large).await;
                retained.push(transfer(small).await);
            }
            let bytes = heap.growth_bytes();
            assert!(
                bytes < 512 << 10,
                "{} frames pin {bytes} bytes",
                retained.len()
            );
        }
    }
}
