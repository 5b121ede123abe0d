//! Returns RocksDB's freed memory to the operating system.
//!
//! RocksDB allocates through the C library. Blocks of its cache lie between the freed memtables and compaction buffers, and
//! glibc shrinks a heap only at its end. The RSS would therefore stay at the highest peak since the start.

use std::time::Duration;

/// Memory that is reused sooner costs no page faults.
const TRIM_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn trim_periodically() {
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        // The call fails only if the runtime is shutting down.
        _ = tokio::task::spawn_blocking(trim).await;
    }
}

#[allow(unsafe_code, reason = "no safe binding of `malloc_trim` exists")]
fn trim() {
    // SAFETY: the function is thread-safe, has no preconditions, and releases only free pages.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::malloc_trim(0);
    }
}
