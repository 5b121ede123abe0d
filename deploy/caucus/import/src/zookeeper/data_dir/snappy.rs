//! Decompresses the stream format of `snappy-java`, which differs from Snappy's standard framing.
//!
//! ```text
//!  0x82 "SNAPPY" 0x00 version:4 compatible version:4 │ length:4 raw Snappy block │ …
//! ```

use std::io::{self, BufRead, Cursor, Read};

const MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The maximum size of a block, compressed or not. ZooKeeper writes blocks of 32 KiB.
const BLOCK_BYTES_MAX: usize = 4 << 20;

/// A reader of the decompressed bytes.
pub(super) struct SnappyReader<R> {
    input: R,
    block: Cursor<Vec<u8>>,
}

impl<R: BufRead> SnappyReader<R> {
    pub(super) fn new(mut input: R) -> io::Result<SnappyReader<R>> {
        let mut header = [0; 16];
        input.read_exact(&mut header)?;
        if !header.starts_with(MAGIC) {
            return Err(io::Error::other("the file has no Snappy header"));
        }
        let block = Cursor::default();
        Ok(SnappyReader { input, block })
    }

    fn read_block(&mut self) -> io::Result<Vec<u8>> {
        let checked = |length: usize| match length <= BLOCK_BYTES_MAX {
            true => Ok(length),
            false => Err(io::Error::other(format!(
                "a Snappy block has the length {length}"
            ))),
        };
        let mut length = [0; 4];
        self.input.read_exact(&mut length)?;
        let mut compressed = vec![0; checked(u32::from_be_bytes(length) as usize)?];
        self.input.read_exact(&mut compressed)?;
        checked(snap::raw::decompress_len(&compressed)?)?;
        Ok(snap::raw::Decoder::new().decompress_vec(&compressed)?)
    }
}

impl<R: BufRead> Read for SnappyReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.block.fill_buf()?.is_empty() && !self.input.fill_buf()?.is_empty() {
            self.block = Cursor::new(self.read_block()?);
        }
        self.block.read(out)
    }
}
