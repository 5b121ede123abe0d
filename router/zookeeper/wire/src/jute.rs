//! Jute, ZooKeeper's encoding: big-endian numbers, and a length prefix for every variable-size value.

use bytes::{Buf, Bytes};

/// The bytes are not a valid message of the expected type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed message")]
pub struct Malformed;

/// The unread remainder of a message.
#[derive(Debug)]
pub struct Input(Bytes);

impl Input {
    /// Wraps a complete message.
    pub fn new(bytes: Bytes) -> Input {
        Input(bytes)
    }

    /// Whether all bytes have been read.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn take(&mut self, count: usize) -> Result<Bytes, Malformed> {
        match count <= self.0.len() {
            true => Ok(self.0.split_to(count)),
            false => Err(Malformed),
        }
    }
}

/// A value with a jute encoding.
pub trait Jute: Sized {
    /// Decodes one value from the input.
    fn read(input: &mut Input) -> Result<Self, Malformed>;

    /// Appends the encoded value to `out`.
    fn write(&self, out: &mut Vec<u8>);
}

impl Jute for i32 {
    fn read(input: &mut Input) -> Result<i32, Malformed> {
        Ok(input.take(4)?.get_i32())
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_be_bytes());
    }
}

impl Jute for i64 {
    fn read(input: &mut Input) -> Result<i64, Malformed> {
        Ok(input.take(8)?.get_i64())
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_be_bytes());
    }
}

impl Jute for bool {
    fn read(input: &mut Input) -> Result<bool, Malformed> {
        Ok(input.take(1)?[0] != 0)
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
}

fn write_length(length: usize, out: &mut Vec<u8>) {
    // No value written here comes near 2 GiB.
    i32::try_from(length).unwrap_or(i32::MAX).write(out);
}

/// A buffer, which may be null. A null buffer differs from an empty one.
impl Jute for Option<Bytes> {
    fn read(input: &mut Input) -> Result<Option<Bytes>, Malformed> {
        match i32::read(input)? {
            -1 => Ok(None),
            length => {
                let length = usize::try_from(length).map_err(|_| Malformed)?;
                input.take(length).map(Some)
            }
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            None => (-1).write(out),
            Some(bytes) => {
                write_length(bytes.len(), out);
                out.extend_from_slice(bytes);
            }
        }
    }
}

impl Jute for String {
    fn read(input: &mut Input) -> Result<String, Malformed> {
        let bytes = Option::<Bytes>::read(input)?.unwrap_or_default();
        String::from_utf8(bytes.into()).map_err(|_| Malformed)
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        out.extend_from_slice(self.as_bytes());
    }
}

impl<T: Jute> Jute for Vec<T> {
    fn read(input: &mut Input) -> Result<Vec<T>, Malformed> {
        let count = i32::read(input)?;
        // Do not preallocate from the untrusted count, because the message may be much shorter.
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(T::read(input)?);
        }
        Ok(items)
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        self.iter().for_each(|item| item.write(out));
    }
}

/// Appends a length-prefixed message to `out`.
pub fn frame(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let begin = out.len();
    out.extend_from_slice(&[0; 4]);
    write(out);
    let length = u32::try_from(out.len() - begin - 4).unwrap_or(u32::MAX);
    out[begin..begin + 4].copy_from_slice(&length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_begins_with_its_length() {
        let mut out = vec![9];
        frame(&mut out, |out| {
            (-2).write(out);
            1i64.write(out);
            true.write(out);
            "ab".to_owned().write(out);
        });
        let fields = b"\xff\xff\xff\xfe\0\0\0\0\0\0\0\x01\x01\0\0\0\x02ab";
        assert_eq!(out, [b"\x09\0\0\0\x13".as_slice(), fields].concat());
    }

    #[test]
    fn invalid_lengths_are_rejected_before_allocation() {
        for bytes in [
            &b"\x7f\xff\xff\xff"[..],
            b"\xff\xff\xff\xfe",
            b"\0\0",
            b"\0\0\0\x03ab",
        ] {
            let input = || Input::new(Bytes::copy_from_slice(bytes));
            assert_eq!(Option::<Bytes>::read(&mut input()), Err(Malformed));
            assert_eq!(String::read(&mut input()), Err(Malformed));
        }
        let many = || Input::new(Bytes::from_static(b"\x7f\xff\xff\xff"));
        assert_eq!(Vec::<i32>::read(&mut many()), Err(Malformed));
        let none = || Input::new(Bytes::from_static(b"\xff\xff\xff\xff"));
        assert_eq!(Option::<Bytes>::read(&mut none()), Ok(None));
        assert_eq!(Vec::<i32>::read(&mut none()), Ok(Vec::new()));
    }
}
