//! Keeps small slices from pinning large buffers. Caches and queues count only the length of a slice.

use bytes::{Buf as _, Bytes, BytesMut};

/// The maximum ratio between a buffer and a retained slice of it.
const PINNED_RATIO_MAX: usize = 16;
/// The size from which a message may keep the allocation of its read buffer.
const OWN_BUFFER_BYTES_MIN: usize = 64 << 10;

/// Whether a slice must be copied before it is retained.
pub fn pins_too_much(slice_bytes: usize, buffer_bytes: usize) -> bool {
    slice_bytes < buffer_bytes / PINNED_RATIO_MAX
}

/// Removes a message from the front of a read buffer. The message shares no allocation with any other.
///
/// # Panics
///
/// If the buffer holds fewer than `length` bytes.
pub fn take_message(buffer: &mut BytesMut, length: usize) -> Bytes {
    let (message, rest) = buffer.split_at(length);
    if length < OWN_BUFFER_BYTES_MIN.max(rest.len()) {
        let message = Bytes::copy_from_slice(message);
        buffer.advance(length);
        return message;
    }
    // An idle connection must not keep the allocation of its largest message either.
    let rest = BytesMut::from(rest);
    let mut message = std::mem::replace(buffer, rest);
    message.truncate(length);
    message.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_share_no_allocation() {
        let lengths = [1, 70_000, 1 << 20, 5000, 1];
        let sent = lengths.map(|length: usize| vec![length as u8; length]);
        let mut buffer = BytesMut::from(&sent.concat()[..]);
        let taken = lengths.map(|length| take_message(&mut buffer, length));
        assert!(taken.iter().eq(&sent));
        assert!(taken.iter().all(Bytes::is_unique));
        assert!(buffer.is_empty() && !buffer.try_reclaim(OWN_BUFFER_BYTES_MIN));
    }
}
