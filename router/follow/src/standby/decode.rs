//! Decodes a primary's streams, whose bytes arrive in chunks with arbitrary boundaries. No I/O.

use bytes::BytesMut;
use caucus_accounts::EventGap;
use caucus_api::backup::{self, Kind};
use caucus_api::limits::PAGE_BYTES_MAX;
use caucus_api::shard::{Item, SourceChange};
use caucus_api::standby::ChangeFrame;
use caucus_api::znode::clear_importer;

use super::connection::malformed;
use crate::skipped::add_gap;
use crate::{ChangeBatch, SourceError};

/// The maximum size of one revision. It exceeds the largest transaction, because a lease may have any number of keys.
const REVISION_BYTES_MAX: usize = 1 << 30;

/// Combines frames into batches of whole revisions.
#[derive(Default)]
pub(super) struct BatchDecoder {
    pub(super) arrived: BytesMut,
    /// The changes of the incomplete revision.
    partial: Vec<SourceChange>,
    /// The size of the frames since the last batch.
    bytes: usize,
    through: u64,
    /// The gaps since the last batch.
    gaps: Vec<EventGap>,
}

impl BatchDecoder {
    pub(super) fn new(after: u64) -> BatchDecoder {
        BatchDecoder {
            through: after,
            ..BatchDecoder::default()
        }
    }

    /// Returns the next batch with its approximate size, or `None` until more bytes arrive. Every batch makes progress, so the
    /// first one covers the first revision.
    pub(super) fn next_batch(&mut self) -> Result<Option<(ChangeBatch, usize)>, SourceError> {
        loop {
            let before = self.arrived.len();
            let Some(frame) = ChangeFrame::take(&mut self.arrived).map_err(malformed)? else {
                return Ok(None);
            };
            match frame.failure {
                Some(failure) if failure.is_compacted => return Err(SourceError::Compacted),
                Some(failure) => return Err(SourceError::Unavailable(failure.reason)),
                None if frame.changes.is_empty() => {}
                None => self.bytes += before - self.arrived.len(),
            }
            if self.bytes > REVISION_BYTES_MAX {
                return Err(malformed("a revision exceeds 1 GiB"));
            }
            for gap in frame.gaps {
                add_gap(&mut self.gaps, gap);
            }
            for mut change in frame.changes {
                change.record.iter_mut().for_each(clear_importer);
                self.partial.push(change);
            }
            if frame.through > self.through {
                let through = frame.through;
                self.through = through;
                let whole = self.partial.partition_point(|it| it.revision <= through);
                let rest = self.partial.split_off(whole);
                let changes = std::mem::replace(&mut self.partial, rest);
                let bytes = std::mem::take(&mut self.bytes);
                let batch = ChangeBatch {
                    changes,
                    through,
                    gaps: std::mem::take(&mut self.gaps),
                };
                return Ok(Some((batch, bytes)));
            }
        }
    }
}

/// Combines the entries of a backup into pages.
#[derive(Default)]
pub(super) struct PageDecoder {
    pub(super) arrived: BytesMut,
    /// Whether the last page has been returned.
    pub(super) is_complete: bool,
    page: Vec<Item>,
    bytes: usize,
}

impl PageDecoder {
    /// Returns the next page with its size, or `None` until more bytes arrive. Only the last page may be empty.
    pub(super) fn next_page(&mut self) -> Result<Option<(Vec<Item>, usize)>, SourceError> {
        while self.bytes < PAGE_BYTES_MAX && !self.is_complete {
            let before = self.arrived.len();
            let Some(entry) = backup::take(&mut self.arrived).map_err(malformed)? else {
                return Ok(None);
            };
            self.bytes += before - self.arrived.len();
            match entry.kind {
                Some(Kind::Key(mut item)) => {
                    item.record.iter_mut().for_each(clear_importer);
                    self.page.push(item);
                }
                Some(Kind::End(_)) => self.is_complete = true,
                Some(Kind::Failed(why)) => return Err(SourceError::Unavailable(why)),
                Some(Kind::Deleted(_) | Kind::Lease(_) | Kind::Metadata(_)) | None => {
                    return Err(malformed("an entry is not a key"));
                }
            }
        }
        let page = std::mem::take(&mut self.page);
        Ok(Some((page, std::mem::take(&mut self.bytes))))
    }
}
