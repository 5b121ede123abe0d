//! The frame: the unit that a link carries.
//!
//! Layout, little endian: `length: u32` (of what follows), `service: u8`, `id: u64`, body.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::Socket;

/// The maximum size of a frame body, in bytes. It exceeds the limits on requests, batches and chunks, and the most that
/// one transaction can read or replace in a group, which is never split.
pub const FRAME_BYTES_MAX: usize = 256 << 20;

/// The bit that is set in [`Frame::service`] of a response.
pub const REPLY: u8 = 0x80;

/// The maximum size of the hello, the only frame that is read from an unidentified caller.
pub(crate) const HELLO_BYTES_MAX: usize = 64 << 10;
const HEADER_BYTES: usize = 4 + 1 + 8;
/// The maximum memory that is reserved for a frame before its bytes arrive.
const RESERVE_BYTES_MAX: usize = 4 << 20;
/// The size of a read buffer. A larger frame gets a buffer of its own.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The size from which a frame shares the read buffer. A smaller one is copied, so that it does not pin the buffer.
const SHARED_BYTES_MIN: usize = 4 << 10;

/// The service that a frame is addressed to. The numbers must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Service {
    /// The first frame of every link.
    Hello = 1,
    /// Raft append stream of one replica.
    RaftAppend = 2,
    /// Raft votes and pre-votes.
    RaftVote = 3,
    /// Raft leadership transfer.
    RaftTransfer = 4,
    /// Chunks of a snapshot.
    RaftSnapshot = 5,
    /// Raft heartbeats.
    RaftHeartbeat = 6,
    /// ReadIndex: leadership confirmation for Raft groups.
    RaftReadIndex = 7,
    /// Checks whether a Raft replica has an empty log.
    RaftBlank = 8,
    /// As the first frame, a request for a relayed connection, or a probe. On a link, a ping, a check of the recipient or an
    /// announcement of the [`AccountsFloor`](crate::AccountsFloor).
    Relay = 9,
    /// Requests to data groups.
    Shard = 16,
    /// Requests to the placement group.
    Placement = 17,
    /// The steps of a group recovery.
    Recovery = 50,
}

impl Service {
    /// Returns the service with this number, ignoring the reply bit.
    pub fn from_number(number: u8) -> Option<Service> {
        Some(match number & !REPLY {
            1 => Service::Hello,
            2 => Service::RaftAppend,
            3 => Service::RaftVote,
            4 => Service::RaftTransfer,
            5 => Service::RaftSnapshot,
            6 => Service::RaftHeartbeat,
            7 => Service::RaftReadIndex,
            8 => Service::RaftBlank,
            9 => Service::Relay,
            16 => Service::Shard,
            17 => Service::Placement,
            50 => Service::Recovery,
            _ => return None,
        })
    }
}

/// One message on a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// A [`Service`], with [`REPLY`] set in a response.
    pub service: u8,
    /// Matches a response to its request. In a one-way frame, the service defines the meaning.
    pub id: u64,
    /// The message.
    pub body: Bytes,
    /// Further pieces of an outgoing message. The receiver finds them at the end of `body`.
    pub(crate) tail: Vec<Bytes>,
}

impl Frame {
    /// Creates a request or a one-way message.
    pub fn new(service: Service, id: u64, body: Bytes) -> Frame {
        Frame {
            service: service as u8,
            id,
            body,
            tail: Vec::new(),
        }
    }

    /// Creates the response to this frame.
    pub fn reply(&self, body: Bytes) -> Frame {
        Frame {
            service: self.service | REPLY,
            id: self.id,
            body,
            tail: Vec::new(),
        }
    }

    /// Whether the frame is a response.
    pub fn is_reply(&self) -> bool {
        self.service & REPLY != 0
    }

    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        out.reserve(HEADER_BYTES + self.message_bytes());
        self.encode_header(out);
        self.pieces().for_each(|piece| out.put_slice(piece));
    }

    pub(crate) fn pieces(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.body).chain(&self.tail)
    }

    fn message_bytes(&self) -> usize {
        self.pieces().map(Bytes::len).sum()
    }

    pub(crate) fn encode_header(&self, out: &mut BytesMut) {
        out.put_u32_le((1 + 8 + self.message_bytes()) as u32);
        out.put_u8(self.service);
        out.put_u64_le(self.id);
    }

    /// Returns the size of the encoded frame that has this header.
    fn declared_size(head: &[u8]) -> usize {
        4 + u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize
    }

    /// Returns the service of the frame that has this header.
    pub(crate) fn declared_service(head: &[u8]) -> u8 {
        head[4]
    }

    /// Takes one frame from the front of `buffer`. Returns `None` while the frame is incomplete, and `Err` with the
    /// declared length if that length is invalid or the body exceeds `body_bytes_max`.
    pub fn decode(buffer: &mut BytesMut, body_bytes_max: usize) -> Result<Option<Frame>, usize> {
        if buffer.len() < HEADER_BYTES {
            return Ok(None);
        }
        let length = Frame::declared_size(buffer) - 4;
        if !(9..=9 + body_bytes_max).contains(&length) {
            return Err(length);
        }
        let size = 4 + length;
        if buffer.len() < size {
            // The declared length is untrusted, so the buffer grows with the bytes that have arrived.
            let step = RESERVE_BYTES_MAX.max((buffer.len() + 1).next_power_of_two());
            let additional = size.min(step) - buffer.len();
            make_room(buffer, additional);
            return Ok(None);
        }
        let mut frame = take_front(buffer, size);
        frame.advance(4);
        let service = frame.get_u8();
        let id = frame.get_u64_le();
        Ok(Some(Frame {
            service,
            id,
            body: frame,
            tail: Vec::new(),
        }))
    }
}

/// Reserves space in a read buffer. `BytesMut::reserve` could double the buffer, which later frames would then pin.
pub(crate) fn make_room(buffer: &mut BytesMut, additional: usize) {
    if !buffer.try_reclaim(additional) {
        let mut next = BytesMut::with_capacity(READ_BUFFER_BYTES.max(buffer.len() + additional));
        next.extend_from_slice(&buffer[..]);
        *buffer = next;
    }
}

/// Takes an encoded frame from a read buffer.
fn take_front(buffer: &mut BytesMut, size: usize) -> Bytes {
    if size < SHARED_BYTES_MIN {
        let frame = Bytes::copy_from_slice(&buffer[..size]);
        buffer.advance(size);
        return frame;
    }
    let frame = buffer.split_to(size).freeze();
    if size > READ_BUFFER_BYTES && buffer.is_empty() {
        // Smaller frames must not reuse this allocation.
        *buffer = BytesMut::new();
    }
    frame
}

/// Reads the header of a frame.
pub(crate) async fn read_head(socket: &mut Box<dyn Socket>) -> io::Result<BytesMut> {
    let mut head = BytesMut::zeroed(HEADER_BYTES);
    socket.read_exact(&mut head).await?;
    Ok(head)
}

/// Reads the rest of a small frame, and no byte beyond it.
pub(crate) async fn read_rest(
    socket: &mut Box<dyn Socket>,
    mut bytes: BytesMut,
) -> io::Result<Frame> {
    let invalid = |length| io::Error::other(format!("invalid frame length {length}"));
    loop {
        if let Some(frame) = Frame::decode(&mut bytes, HELLO_BYTES_MAX).map_err(invalid)? {
            return Ok(frame);
        }
        bytes.resize(Frame::declared_size(&bytes), 0);
        socket.read_exact(&mut bytes[HEADER_BYTES..]).await?;
    }
}

pub(crate) async fn write_frame(socket: &mut Box<dyn Socket>, frame: Frame) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes);
    socket.write_all(&bytes).await?;
    socket.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_decode_when_split_at_any_offset() {
        let frames = [
            Frame::new(Service::Shard, 7, Bytes::from_static(b"hello")),
            Frame::new(Service::RaftVote, u64::MAX, Bytes::new()).reply(Bytes::from_static(b"x")),
        ];
        let mut whole = BytesMut::new();
        for frame in &frames {
            frame.encode(&mut whole);
        }
        for cut in 0..=whole.len() {
            let mut buffer = BytesMut::from(&whole[..cut]);
            let mut found = Vec::new();
            while let Some(frame) = Frame::decode(&mut buffer, FRAME_BYTES_MAX).unwrap() {
                found.push(frame);
            }
            buffer.extend_from_slice(&whole[cut..]);
            while let Some(frame) = Frame::decode(&mut buffer, FRAME_BYTES_MAX).unwrap() {
                found.push(frame);
            }
            assert_eq!(found, frames);
        }
    }

    #[test]
    fn wire_layout_is_stable() {
        let mut out = BytesMut::new();
        Frame::new(Service::Placement, 0x0102, Bytes::from_static(b"ab")).encode(&mut out);
        assert_eq!(
            &out[..],
            [11, 0, 0, 0, 17, 2, 1, 0, 0, 0, 0, 0, 0, b'a', b'b']
        );
    }

    #[test]
    fn invalid_length_is_rejected() {
        let mut buffer = BytesMut::from(&[0xff; 32][..]);
        assert!(Frame::decode(&mut buffer, FRAME_BYTES_MAX).is_err());
        let mut buffer = BytesMut::from(&[0; 32][..]);
        assert!(Frame::decode(&mut buffer, FRAME_BYTES_MAX).is_err());
    }

    /// Decoded frames encode to the same bytes.
    #[test]
    fn fuzz_peer_frames() {
        use prost::Message as _;

        let ours = crate::Hello::new("cluster", 1);
        let mut valid = BytesMut::new();
        Frame::new(Service::Hello, 0, ours.encode_to_vec().into()).encode(&mut valid);
        Frame::new(Service::Shard, 7, "body".into()).encode(&mut valid);
        caucus_fuzz::Fuzzer::new([valid]).run(|bytes| {
            let (mut rest, mut again) = (BytesMut::from(bytes), BytesMut::new());
            while let Ok(Some(frame)) = Frame::decode(&mut rest, FRAME_BYTES_MAX) {
                frame.encode(&mut again);
                _ = crate::Hello::decode(frame.body).map(|theirs| ours.refusal(&theirs));
            }
            assert_eq!([&again[..], &rest[..]].concat(), bytes);
            rest.is_empty()
        });
    }
}
