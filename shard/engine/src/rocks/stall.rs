//! Handling of RocksDB write stalls.
//!
//! When flushes or compactions fall behind, RocksDB delays each write by some milliseconds, or stops writes
//! indefinitely. Most writers are tokio tasks, and a stalled one would block a worker thread that heartbeats, votes and
//! health checks need. A write is therefore first tried without waiting, which costs nothing. Only a write that would
//! stall moves its thread out of the runtime.

use super::failure;
use crate::error::Result;
use crate::run_in_place;
use rocksdb::{DB, ErrorKind, WriteBatch, WriteOptions};

/// Writes the batch that `encode` builds, overriding only the `no_slowdown` setting of `options`.
pub(super) fn write(
    db: &DB,
    mut options: WriteOptions,
    encode: impl Fn() -> Result<WriteBatch>,
) -> Result<()> {
    options.set_no_slowdown(true);
    match db.write_opt(encode()?, &options) {
        Err(error) if error.kind() == ErrorKind::Incomplete => {}
        written => return written.map_err(failure),
    }
    options.set_no_slowdown(false);
    let batch = encode()?;
    run_in_place(|| db.write_opt(batch, &options)).map_err(failure)
}

#[cfg(test)]
mod tests {

    use caucus_sync::atomic::{AtomicBool, Ordering::SeqCst};

    use super::*;
    use crate::rocks::Options;
    use std::sync::Arc;

    const BUFFER_BYTES: usize = 64 << 10;
    /// The number of writes. The third stalls until the first is flushed.
    const WRITES: u8 = 4;

    /// Opens a database that is rate-limited so that a flush takes seconds.
    fn slow(path: &std::path::Path) -> DB {
        let mut options = Options::default().database();
        options.create_if_missing(true);
        options.set_write_buffer_size(BUFFER_BYTES);
        options.set_compression_type(rocksdb::DBCompressionType::None);
        options.set_ratelimiter(BUFFER_BYTES as i64 / 2, 100_000, 10);
        DB::open(&options, path).expect("open")
    }

    #[test]
    fn stalled_write_does_not_block_other_tasks() {
        let directory = tempfile::tempdir().expect("directory");
        let db = Arc::new(slow(directory.path()));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .expect("runtime");
        let writes = Arc::new(AtomicBool::new(false));
        let writer = runtime.spawn({
            let (db, writes) = (db.clone(), writes.clone());
            async move {
                writes.store(true, SeqCst);
                for number in 0..WRITES {
                    let encode = || {
                        let mut batch = WriteBatch::default();
                        batch.put([number], vec![number; BUFFER_BYTES]);
                        Ok(batch)
                    };
                    write(&db, WriteOptions::default(), encode).expect("write");
                }
                writes.store(false, SeqCst);
            }
        });
        let is_stalled = || {
            let stopped = db.property_int_value(rocksdb::properties::IS_WRITE_STOPPED);
            stopped.expect("a number") == Some(1)
        };
        while !is_stalled() {
            assert!(!writer.is_finished(), "no write was stalled");
            std::thread::yield_now();
        }
        let seen = runtime.spawn(async move { writes.load(SeqCst) });
        let seen = runtime.block_on(seen).expect("the other task runs");
        assert!(seen, "the stalled write blocked the only worker thread");
        runtime
            .block_on(writer)
            .expect("all writes eventually complete");
    }
}
