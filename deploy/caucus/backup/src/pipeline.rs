//! The write requests of a restore that are in flight.

use std::collections::HashSet;

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{Entry, Kind};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};

use crate::{Error, RestoreTarget};

/// A request is closed at this size.
const BATCH_BYTES: usize = 256 << 10;
/// The requests in flight: enough to keep the log of a single group busy.
pub(crate) const IN_FLIGHT_MAX: usize = 16;

/// The entries of one request.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) keys: Vec<Bytes>,
    pub(crate) body: BytesMut,
}

impl Batch {
    /// Takes at most `count_max` entries. Returns `None` if no entries remain.
    pub(crate) fn take(
        entries: &mut impl Iterator<Item = (Bytes, Kind)>,
        count_max: usize,
    ) -> Option<Batch> {
        let mut batch = Batch::default();
        for (key, entry) in entries.take(count_max) {
            batch.keys.push(key);
            Entry::from(entry).append(&mut batch.body);
            if batch.body.len() >= BATCH_BYTES {
                break;
            }
        }
        (!batch.keys.is_empty()).then_some(batch)
    }
}

/// A sliding window of requests. No key is in two of them, so the changes of a key arrive in order.
pub(crate) struct Pipeline<'a> {
    target: &'a dyn RestoreTarget,
    /// Each request resolves to its keys.
    requests: FuturesUnordered<BoxFuture<'a, Result<Vec<Bytes>, String>>>,
    keys: HashSet<Bytes>,
}

impl<'a> Pipeline<'a> {
    pub(crate) fn new(target: &'a dyn RestoreTarget) -> Pipeline<'a> {
        Pipeline {
            target,
            requests: FuturesUnordered::new(),
            keys: HashSet::new(),
        }
    }

    /// Adds a request as soon as the window has room for it and for its keys.
    pub(crate) async fn push(&mut self, Batch { keys, body }: Batch) -> Result<(), Error> {
        while self.requests.len() >= IN_FLIGHT_MAX || keys.iter().any(|key| self.keys.contains(key))
        {
            self.finish_one().await?;
        }
        self.keys.extend(keys.iter().cloned());
        let written = self.target.write(body.freeze());
        self.requests
            .push(written.map(|done| done.map(|()| keys)).boxed());
        Ok(())
    }

    /// Drives the requests while `work` runs.
    pub(crate) async fn during<T>(
        &mut self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                finished = self.finish_one(), if !self.requests.is_empty() => finished?,
                done = &mut work => return done,
            }
        }
    }

    /// Waits for all requests, and returns the first error.
    pub(crate) async fn drain(&mut self) -> Result<(), Error> {
        let mut done = Ok(());
        while !self.requests.is_empty() {
            done = done.and(self.finish_one().await);
        }
        done
    }

    async fn finish_one(&mut self) -> Result<(), Error> {
        if let Some(finished) = self.requests.next().await {
            for key in finished.map_err(Error::Cluster)? {
                self.keys.remove(&key);
            }
        }
        Ok(())
    }
}
