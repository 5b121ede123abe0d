//! The client of the fairness phase. It sends each request once, and records its latency or its failure.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::WriteAction;
use caucus_api::shard::Write;
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::Router;
use futures::future::BoxFuture;
use tokio::time::{Duration, Instant, timeout};

use crate::scene::put;

/// The length of a step, in ms.
pub(super) const STEP: u64 = 10;
/// The prefix of the load's directories.
pub(super) const ROOT: &str = "/fair/";
/// The key in each directory that every load of transactions locks.
pub(super) const HOT: &str = "k00";
/// The interval at which a probe looks for the end of background work.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A sequence of requests. It returns `None` if it needs the result of one that has failed.
pub(super) type ProbeScript = fn(Prober) -> BoxFuture<'static, Option<()>>;

/// Calls a method of the router or a function of a recipe as a probe of that name. The macro adds the deadline, and a
/// recipe's frontend.
macro_rules! probe {
    ($client:ident . $method:ident ($($argument:expr),*) $(, $variant:literal)?) => {
        $client.request(
            concat!("Router::", stringify!($method) $(, " ", $variant)?),
            $client.router.$method($($argument,)* $client.deadline()),
        ).await
    };
    ($client:ident, $module:ident :: $function:ident ($($argument:expr),*)) => {
        $client.request(
            concat!(stringify!($module), "::", stringify!($function)),
            $module::$function(&$client.accessor, $($argument,)* $client.deadline()),
        ).await
    };
}
pub(super) use probe;

/// The results of the probes, or those of the load.
#[derive(Default)]
pub(super) struct ProbeResults {
    pub(super) successes: u64,
    pub(super) worst_ms: BTreeMap<&'static str, u64>,
    /// The first failure of each operation.
    pub(super) failures: BTreeMap<&'static str, String>,
}

#[derive(Clone)]
pub(super) struct Prober {
    /// The router, whose timeout is the bound of a request.
    pub(super) router: Router,
    pub(super) accessor: Accessor,
    /// Directories of three groups, in key order. The first group therefore coordinates the transactions.
    pub(super) directories: Arc<[String]>,
    /// A lease that outlasts the phase.
    pub(super) lease: u64,
    pub(super) results: Arc<Mutex<ProbeResults>>,
}

impl Prober {
    pub(super) fn key(&self, directory: usize, name: &str) -> Bytes {
        format!("{}{name}", self.directories[directory]).into()
    }

    pub(super) fn bound(&self) -> Duration {
        self.router.options().timeout
    }

    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.bound()
    }

    pub(super) fn results(&self) -> MutexGuard<'_, ProbeResults> {
        self.results.lock().expect("the mutex is not poisoned")
    }

    pub(super) fn record_latency(&self, name: &'static str, latency: Duration) {
        let mut results = self.results();
        let worst = results.worst_ms.entry(name).or_default();
        *worst = (*worst).max(latency.as_millis() as u64);
    }

    pub(super) fn fail(&self, name: &'static str, latency: Duration, why: impl Display) {
        let failure = format!("after {} ms: {why}", latency.as_millis());
        self.results().failures.entry(name).or_insert(failure);
    }

    /// Runs an operation that must succeed within the bound of a request.
    pub(super) fn request<'a, T: Send + 'a, E: Debug + Send + 'a>(
        &'a self,
        name: &'static str,
        operation: impl Future<Output = Result<T, E>> + Send + 'a,
    ) -> BoxFuture<'a, Option<T>> {
        self.within(name, self.bound(), Box::pin(operation))
    }

    pub(super) fn within<'a, T: Send + 'a, E: Debug + Send + 'a>(
        &'a self,
        name: &'static str,
        bound: Duration,
        operation: BoxFuture<'a, Result<T, E>>,
    ) -> BoxFuture<'a, Option<T>> {
        Box::pin(async move {
            let begun = Instant::now();
            let result = timeout(bound, operation).await;
            self.record_latency(name, begun.elapsed());
            match result {
                Ok(Ok(value)) => {
                    self.results().successes += 1;
                    return Some(value);
                }
                Ok(Err(error)) => self.fail(name, begun.elapsed(), format!("{error:?}")),
                Err(_) => self.fail(name, begun.elapsed(), "not finished"),
            }
            None
        })
    }

    /// Executes a transaction, which may take either branch.
    pub(super) async fn transact(&self, name: &'static str, txn: TxnBuilder) -> Option<()> {
        let operation = async {
            let result = self.router.txn(txn.build(), None, self.deadline()).await;
            match result.map_err(describe)?.done.problem {
                Some(problem) => Err(describe(problem)),
                None => Ok(()),
            }
        };
        self.request(name, operation).await
    }

    /// Returns a revision that no participant of the load's transactions has applied.
    pub(super) async fn write_unrelated_key(&self) -> Option<Revision> {
        let (client, write) = (self, plain_put(self.key(0, "unrelated")));
        let written = probe!(client.write(write, None), "unrelated")?;
        Some(Revision(written.outcome.revision))
    }
}

pub(super) fn plain_put(key: Bytes) -> Write {
    Write {
        key,
        action: Some(WriteAction::Put(put(1))),
        ..Write::default()
    }
}

pub(super) fn describe(cause: impl Debug) -> String {
    format!("{cause:?}")
}

/// Turns an unexpected response into a failure.
pub(super) fn require(is_expected: bool, response: impl Debug) -> Result<(), String> {
    match is_expected {
        true => Ok(()),
        false => Err(describe(response)),
    }
}
