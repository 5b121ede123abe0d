//! Presents a recovered state to the backup writer as a cluster that never changes.

use std::ops::ControlFlow;
use std::sync::Arc;

use caucus_backup::{BackupSource, Contents, SourceError, SourceRequest};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use indicatif::ProgressBar;
use tokio::sync::mpsc;

use crate::plan::OfflineRecovery;

/// The number of chunks that the export may be ahead of the writer.
const CHUNKS_AHEAD: usize = 8;

pub(crate) struct RecoveredSource {
    pub(crate) recovery: Arc<OfflineRecovery>,
    pub(crate) cluster: String,
    pub(crate) bar: ProgressBar,
}

impl RecoveredSource {
    fn contents(&self, request: &SourceRequest) -> Result<Contents, SourceError> {
        if request.revision.is_some() {
            // An interrupted run may have read other directories, so its parts are discarded.
            let why = "a recovery cannot resume an interrupted backup";
            return Err(SourceError::Other(why.to_owned()));
        }
        let (sender, mut receiver) = mpsc::channel(CHUNKS_AHEAD);
        // The writer requests changes only to learn the cluster's ID.
        if request.after.is_none() {
            let (recovery, bar) = (self.recovery.clone(), self.bar.clone());
            // The wait for the destination must not count towards the estimated time.
            bar.reset();
            tokio::task::spawn_blocking(move || {
                let exported = recovery.export(&mut |chunk, keys| {
                    bar.set_position(keys);
                    match sender.blocking_send(Ok(chunk)) {
                        Ok(()) => ControlFlow::Continue(()),
                        Err(_) => ControlFlow::Break(()),
                    }
                });
                if let Err(error) = exported {
                    _ = sender.blocking_send(Err(error.to_string()));
                }
            });
        }
        Ok(Contents {
            cluster: self.cluster.clone(),
            generation: None,
            revision: self.recovery.report.backup_revision,
            entries: futures::stream::poll_fn(move |context| receiver.poll_recv(context)).boxed(),
        })
    }
}

impl BackupSource for RecoveredSource {
    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
        async move { self.contents(&request) }.boxed()
    }
}
