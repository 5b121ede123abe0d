//! The free-space guard, which stops user writes while there is still space for deletes.
//!
//! A full disk is hard to recover from. Freeing space requires writes (a delete is a WAL record, and compaction needs
//! space for its output), and a failed WAL write requires reopening the engine. User writes are therefore rejected
//! while some free space remains, and essential writes continue.

use caucus_metrics::BackgroundTask;
use caucus_sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::SpaceState;
use crate::error::{AtPath, Result};
use std::path::{Path, PathBuf};

/// Deletes are rejected too when less than this fraction of the reserve is free.
const FULL_DIVISOR: u64 = 4;

/// The cached free space of a file system. The fields are independent hints, so relaxed ordering suffices.
pub(super) struct SpaceGuard {
    path: PathBuf,
    reserve_bytes: u64,
    free_bytes: AtomicU64,
    /// The bytes written since the last check, so that a fast writer cannot exhaust the reserve within one refresh
    /// period.
    written_bytes: AtomicU64,
    low: AtomicBool,
}

impl SpaceGuard {
    pub(super) fn new(path: &Path, reserve_bytes: u64) -> Result<Self> {
        let guard = Self {
            path: path.to_owned(),
            reserve_bytes,
            free_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            low: AtomicBool::new(false),
        };
        guard.refresh();
        Ok(guard)
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Relaxed)
    }

    pub(super) fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes
    }

    /// Returns whether space was low at the last check.
    pub(super) fn is_low(&self) -> bool {
        self.low.load(Relaxed)
    }

    /// Counts bytes that are about to be written.
    pub(super) fn written(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the state, refreshing it if too much was written since the last check.
    pub(super) fn state(&self) -> SpaceState {
        if self.written_bytes.load(Relaxed) > self.reserve_bytes / 4 {
            self.refresh();
        }
        match self.low.load(Relaxed) {
            true if self.free_bytes.load(Relaxed) < self.reserve_bytes / FULL_DIVISOR => {
                SpaceState::Full
            }
            true => SpaceState::Low,
            false => SpaceState::Ok,
        }
    }

    /// Queries the file system, which may block.
    pub(super) fn refresh(&self) {
        self.written_bytes.store(0, Relaxed);
        match file_system(&self.path) {
            Ok((free, _)) => {
                self.free_bytes.store(free, Relaxed);
                // Hysteresis: leaving the low state requires 25% more free space than entering it.
                let was_low = self.low.load(Relaxed);
                let margin = if was_low { self.reserve_bytes / 4 } else { 0 };
                let low = free < self.reserve_bytes + margin;
                if low != was_low {
                    self.low.store(low, Relaxed);
                    tracing::warn!(low, free_bytes = free, "storage space state changed");
                }
            }
            Err(error) => BackgroundTask::Storage.failed(format_args!(
                "failed to determine the free disk space: {error}"
            )),
        }
    }
}

/// Returns the available and total bytes of the file system that holds `path`.
pub(super) fn file_system(path: &Path) -> Result<(u64, u64)> {
    let fs = rustix::fs::statvfs(path)
        .map_err(std::io::Error::from)
        .at(path)?;
    Ok((
        fs.f_bavail.saturating_mul(fs.f_frsize),
        fs.f_blocks.saturating_mul(fs.f_frsize),
    ))
}
