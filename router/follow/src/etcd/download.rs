//! A download that outlives its callers, and backs off after failures.

use std::time::Duration;

use caucus_sync::Backoff;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::SourceError;

/// The pause after the second failure in a row, which then doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Runs at most one download of a `T`, for a version `V`. Dropping it cancels the download.
pub(super) struct DetachedDownload<V, T> {
    version: Option<V>,
    task: JoinSet<Result<T, SourceError>>,
    /// The last error, and the earliest time of the next attempt.
    failure: Option<(SourceError, Instant)>,
    /// The number of failures in a row.
    failures: u32,
}

impl<V, T> Default for DetachedDownload<V, T> {
    fn default() -> Self {
        DetachedDownload {
            version: None,
            task: JoinSet::new(),
            failure: None,
            failures: 0,
        }
    }
}

impl<V: PartialEq, T: Send + 'static> DetachedDownload<V, T> {
    /// Joins the download of this version that a cancelled call has left, or else runs `work`.
    pub(super) async fn run(
        &mut self,
        version: V,
        work: impl Future<Output = Result<T, SourceError>> + Send + 'static,
    ) -> Result<T, SourceError> {
        if let Some((error, retry_at)) = &self.failure
            && Instant::now() < *retry_at
        {
            // Unlike `Unavailable`, this error does not interrupt the replication of the keys.
            return Err(SourceError::Refused(format!(
                "the download of etcd's accounts is paused after repeated failures: {error}"
            )));
        }
        if self.task.is_empty() || self.version.as_ref() != Some(&version) {
            (self.version, self.task) = (Some(version), JoinSet::new());
            self.task.spawn(work);
        }
        let joined = self.task.join_next().await.expect("the set has a task");
        let result = joined.unwrap_or_else(|why| Err(SourceError::Unavailable(why.to_string())));
        match &result {
            Ok(_) => (self.failure, self.failures) = (None, 0),
            Err(error) => {
                // Only one node downloads, so jitter would only add downloads.
                let ceiling = |retries| Backoff::new(PAUSE_MIN, PAUSE_MAX).ceiling(retries);
                let pause = self.failures.checked_sub(1).map_or(Duration::ZERO, ceiling);
                self.failure = Some((error.clone(), Instant::now() + pause));
                self.failures += 1;
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    async fn slowly(value: u32) -> Result<u32, SourceError> {
        sleep(Duration::from_secs(100)).await;
        Ok(value)
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_outlives_its_caller_but_not_its_version() {
        for (version, expected) in [(1, 10), (2, 20)] {
            let mut download = DetachedDownload::<u32, u32>::default();
            let first = timeout(Duration::from_secs(60), download.run(1, slowly(10))).await;
            assert!(first.is_err());
            assert_eq!(download.run(version, slowly(20)).await, Ok(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_hour_of_failures_costs_few_downloads() {
        let mut download = DetachedDownload::<u32, u32>::default();
        let mut attempts = 0;
        for _ in 0..3600 {
            let error = SourceError::Unavailable("no route".to_owned());
            let result = download.run(1, std::future::ready(Err(error))).await;
            attempts += u32::from(matches!(result, Err(SourceError::Unavailable(_))));
            sleep(Duration::from_secs(1)).await;
        }
        assert!((15..=25).contains(&attempts), "{attempts} attempts");
        sleep(PAUSE_MAX).await;
        assert_eq!(download.run(1, slowly(10)).await, Ok(10));
    }
}
