//! Scenario workloads: many watchers, many waiters for one lock, and many leases. All use etcd's gRPC API, so that the
//! same code benchmarks etcd and Caucus.
//!
//! In addition to throughput and latency, the scenarios report named *figures*, such as the memory per watcher, lost
//! events and leases, and the delay of lease expiry.

mod leases;
mod waiters;
mod watchers;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::lease_client::LeaseClient;
use caucus_etcd_wire::etcdserverpb::{LeaseGrantRequest, PutRequest};
use futures::{StreamExt as _, TryStreamExt as _};
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};

use super::args::{Args, Workload};
use super::dial::Dial;
use super::driver::BenchOutcome;
use super::error::Error;
use super::process::UsageSample;
use super::tally::Tally;

/// The maximum number of concurrent requests during preparation.
const PREPARING: usize = 64;
/// The maximum time to wait for the effects of the load after it has ended.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the selected scenario.
pub(super) async fn drive(args: &Args) -> Result<BenchOutcome, Error> {
    match args.workload {
        Workload::Waiters => waiters::drive(args).await,
        Workload::Leases => leases::drive(args).await,
        _ => watchers::drive(args).await,
    }
}

/// Opens the connections, distributed round-robin over the servers.
async fn connect(args: &Args) -> Result<Vec<Channel>, Error> {
    let mut channels = Vec::new();
    for (_, endpoint) in (0..args.connections()).zip(args.endpoints.iter().cycle()) {
        let failed = |cause: tonic::transport::Error| Error::Prepare {
            endpoint: endpoint.clone(),
            cause: caucus_tls::root_cause(&cause),
        };
        let dial = Dial::new(args, endpoint, "h2").map_err(|it| it.unprepared(endpoint))?;
        let target = Endpoint::from_shared(format!("http://{}", dial.authority));
        let dialer = tower::service_fn(move |_: Uri| {
            let dial = dial.clone();
            async move { dial.connect().await.map(TokioIo::new) }
        });
        let target = target.map_err(failed)?;
        channels.push(
            target
                .connect_with_connector(dialer)
                .await
                .map_err(failed)?,
        );
    }
    Ok(channels)
}

/// Writes keys concurrently.
async fn put_all(
    channels: &[Channel],
    puts: impl Iterator<Item = PutRequest>,
) -> Result<(), Error> {
    let puts = puts.zip(channels.iter().cycle()).map(|(put, channel)| {
        let mut client = KvClient::new(channel.clone());
        async move { client.put(put).await.map(|_| ()) }
    });
    let puts = futures::stream::iter(puts).buffer_unordered(PREPARING);
    Ok(puts.try_collect::<()>().await?)
}

/// The state that the tasks of a run share: the measured window, the results and the stop flag.
struct ScenarioRun {
    from: Instant,
    until: Instant,
    over: AtomicBool,
    tally: Mutex<Tally>,
}

impl ScenarioRun {
    /// Starts the warm-up.
    fn begin(warmup: Duration, duration: Duration) -> Arc<ScenarioRun> {
        let from = Instant::now() + warmup;
        Arc::new(ScenarioRun {
            from,
            until: from + duration,
            over: AtomicBool::new(false),
            tally: Mutex::new(Tally::new()),
        })
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("the mutex is not poisoned")
    }

    fn has_ended(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Records an operation that completes now, if it is inside the measured window.
    fn succeeded(&self, began: Instant) {
        let now = Instant::now();
        if (self.from..self.until).contains(&now) {
            self.tally().record_success(1, now - began);
        }
    }

    fn failed(&self, status: &tonic::Status) {
        let measured = (self.from..self.until).contains(&Instant::now());
        self.tally().record_failure(&status.to_string(), measured);
    }

    /// Waits for the end of the measured window, and returns the resources used in it.
    async fn measure(&self, args: &Args) -> Result<UsageSample, Error> {
        let used = UsageSample::during(&args.pids, self.from, self.until).await?;
        self.over.store(true, Ordering::Relaxed);
        Ok(used)
    }

    /// Takes the results. Call this after all tasks have stopped recording.
    fn take(&self) -> Tally {
        std::mem::replace(&mut self.tally(), Tally::new())
    }
}

/// Grants a lease, and returns its ID.
async fn grant(channel: &Channel, ttl: i64) -> Result<i64, tonic::Status> {
    let mut client = LeaseClient::new(channel.clone());
    let granted = client.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
    Ok(granted.into_inner().id)
}

/// Polls at an interval until the condition holds or the timeout expires.
async fn settled(interval: Duration, mut is_true: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !is_true().await {
            tokio::time::sleep(interval).await;
        }
    };
    // The figures of the report show a timeout.
    _ = tokio::time::timeout(SETTLE_TIMEOUT, polling).await;
}

/// Returns the total resident memory of all servers, in bytes.
fn resident(args: &Args) -> Result<f64, Error> {
    let reading = UsageSample::take(&args.pids)?;
    let servers = reading.servers.iter();
    Ok(servers.map(|server| server.rss_bytes as f64).sum())
}
