//! Reads the records of a transaction log.
//!
//! ```text
//!  "ZKLG" version:4 database:8 │ adler32:8 length:4 transaction "B" │ … │ preallocated zeros
//! ```

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::Path;

use bytes::{Buf as _, Bytes};

use super::{FILE_VERSION, LENGTH_MAX};

const FILE_HEADER_BYTES: usize = 16;
const RECORD_HEADER_BYTES: usize = 12;
const END_MARKER: u8 = b'B';
const BUFFER_BYTES: usize = 64 << 10;
static ZEROS: [u8; BUFFER_BYTES] = [0; BUFFER_BYTES];

/// An open transaction log.
pub(super) struct LogReader<'a> {
    path: &'a Path,
    input: BufReader<File>,
    /// The offset of the current record.
    offset: usize,
    /// The number of bytes read.
    position: usize,
}

enum LogItem {
    Record(Bytes),
    /// A record whose write did not complete. Nothing follows it.
    Torn,
    End,
}

impl LogReader<'_> {
    pub(super) fn open(path: &Path) -> Result<LogReader<'_>, String> {
        let file = File::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(LogReader {
            path,
            input: BufReader::with_capacity(BUFFER_BYTES, file),
            offset: 0,
            position: 0,
        })
    }

    /// Prefixes a message with the file and the offset of the current record.
    pub(super) fn at(&self, message: &str) -> String {
        let (path, offset) = (self.path.display(), self.offset);
        format!("{path}, offset {offset}: {message}")
    }

    /// Returns the next transaction, or `None` at the end of the log.
    pub(super) fn next_record(
        &mut self,
        warn: &mut dyn FnMut(String),
    ) -> Result<Option<Bytes>, String> {
        match self.next_item() {
            Ok(LogItem::Record(record)) => Ok(Some(record)),
            Ok(LogItem::End) => Ok(None),
            Ok(LogItem::Torn) => {
                warn(self.at("the last record is incomplete and is ignored"));
                Ok(None)
            }
            Err(error) => Err(self.at(&error.to_string())),
        }
    }

    fn next_item(&mut self) -> io::Result<LogItem> {
        let corrupt = |why: &str| Err(io::Error::other(format!("the log is corrupt: {why}")));
        if self.position == 0 {
            let header = self.read_up_to(FILE_HEADER_BYTES)?;
            if header.len() < FILE_HEADER_BYTES {
                return Ok(LogItem::Torn);
            }
            if header[..4] != *b"ZKLG" || header[4..8] != FILE_VERSION.to_be_bytes() {
                return corrupt("the header is not that of a ZooKeeper transaction log");
            }
        }
        self.offset = self.position;
        let header = self.read_up_to(RECORD_HEADER_BYTES)?;
        if header == ZEROS[..header.len()] {
            return match self.has_only_padding()? {
                true => Ok(LogItem::End),
                false => corrupt("data follows the padding"),
            };
        }
        let Some((checksum, length)) = record_header(&header) else {
            return Ok(LogItem::Torn);
        };
        if length > LENGTH_MAX {
            return corrupt(&format!("a record has the length {length}"));
        }
        let mut body = self.read_up_to(length + 1)?;
        match body.get(length) {
            Some(&END_MARKER) if is_intact(checksum, &body[..length]) => {
                body.pop();
                Ok(LogItem::Record(body.into()))
            }
            Some(&END_MARKER) => corrupt("a record does not match its checksum"),
            // A corrupt length can also point into the padding, but it then covers the records that follow.
            None | Some(0) if self.has_only_padding()? && !contains_record(&body) => {
                Ok(LogItem::Torn)
            }
            _ => corrupt("a record has no end marker"),
        }
    }

    /// Reads `count` bytes, or fewer at the end of the file. The buffer grows only as bytes arrive.
    fn read_up_to(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(count.min(BUFFER_BYTES));
        self.position += (&mut self.input)
            .take(count as u64)
            .read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads the rest of the file, and returns whether it consists of zeros.
    fn has_only_padding(&mut self) -> io::Result<bool> {
        loop {
            let buffer = self.input.fill_buf()?;
            let count = buffer.len().min(BUFFER_BYTES);
            if count == 0 || buffer[..count] != ZEROS[..count] {
                return Ok(count == 0);
            }
            self.input.consume(count);
        }
    }
}

/// Returns the checksum and the length of the record that starts `bytes`.
fn record_header(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut header = bytes.get(..RECORD_HEADER_BYTES)?;
    Some((header.get_u64(), header.get_u32() as usize))
}

fn is_intact(checksum: u64, transaction: &[u8]) -> bool {
    checksum == u64::from(adler2::adler32_slice(transaction))
}

/// Whether a complete, valid record starts anywhere in `bytes`.
fn contains_record(bytes: &[u8]) -> bool {
    (0..bytes.len()).any(|start| {
        record_header(&bytes[start..]).is_some_and(|(checksum, length)| {
            let body = &bytes[start + RECORD_HEADER_BYTES..];
            checksum <= u32::MAX.into()
                && body.get(length) == Some(&END_MARKER)
                && is_intact(checksum, &body[..length])
        })
    })
}
