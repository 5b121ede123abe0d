//! The leases scenario: many leases are kept alive, and then many expire at once under write load.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::lease_client::LeaseClient;
use caucus_etcd_wire::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseLeasesRequest, PutRequest, RangeRequest,
};
use futures::channel::mpsc;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::{PREPARING, SETTLE_TIMEOUT, ScenarioRun, connect, grant, settled};
use crate::args::Args;
use crate::driver::BenchOutcome;
use crate::error::Error;
use crate::etcd_grpc::{prefix_range, put_request};
use crate::tally::Tally;

/// The TTL of the leases that are kept alive. Each gets three keepalives per TTL.
const TTL_S: u64 = 30;
/// The number of leases that expire at once.
const ENDING: usize = 10_000;
/// The TTL of the expiring leases, long enough to grant all of them before the first one expires.
const ENDING_TTL_S: u64 = 15;
/// The interval for polling the number of remaining keys. Polling adds load too.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval between batches of keepalives.
const TICK: Duration = Duration::from_millis(20);

pub(super) async fn drive(args: &Args) -> Result<BenchOutcome, Error> {
    let channels = connect(args).await?;
    let lost = Arc::new(AtomicU64::new(0));
    let before = super::resident(args)?;
    let mut keepers = JoinSet::new();
    let mut lines = Vec::new();
    for channel in &channels {
        let (leases, line) = mpsc::unbounded();
        keepers.spawn(keep_alive(channel.clone(), line, Arc::clone(&lost)));
        lines.push(leases);
    }
    grant_all(&channels, args.clients, TTL_S, |at, id| {
        // The keepalive task runs until it is stopped.
        _ = lines[at % lines.len()].unbounded_send(id);
    })
    .await?;
    let memory = (super::resident(args)? - before) / args.clients as f64;

    // Writers run first with only the keepalives, and then during the mass expiry.
    let load = ScenarioRun::begin(args.warmup, args.duration);
    let writers = start_writers(args, &channels, &load);
    let used = load.measure(args).await?;
    writers.join_all().await;
    let calm = load.take();
    let (late_s, ending) = end_at_once(args, &channels).await?;

    let listed = LeaseClient::new(channels[0].clone())
        .lease_leases(LeaseLeasesRequest {})
        .await?;
    let alive = listed.into_inner().leases.len();
    keepers.shutdown().await;
    let lost = lost
        .load(Ordering::Relaxed)
        .max(args.clients.saturating_sub(alive) as u64);
    let p99 = |tally: &Tally| tally.latency_us.value_at_quantile(0.99) as f64;
    Ok(BenchOutcome {
        figures: vec![
            ("rss_bytes_a_lease", memory),
            ("leases_lost", lost as f64),
            ("ended_late_s", late_s),
            ("write_p99_us_before", p99(&calm)),
            ("write_p99_us_while_ending", p99(&ending)),
        ],
        tally: calm,
        used,
    })
}

/// Grants leases, and passes the index and ID of each to the callback.
async fn grant_all(
    channels: &[Channel],
    count: usize,
    ttl_s: u64,
    mut granted_ids: impl FnMut(usize, i64),
) -> Result<(), Error> {
    let grants = (0..count).map(|at| async move {
        let id = grant(&channels[at % channels.len()], ttl_s as i64).await?;
        Ok::<_, tonic::Status>((at, id))
    });
    let mut grants = futures::stream::iter(grants).buffer_unordered(PREPARING);
    while let Some((at, id)) = grants.try_next().await? {
        granted_ids(at, id);
    }
    Ok(())
}

/// Sends a keepalive for each received lease every third of its TTL, over one stream.
async fn keep_alive(
    channel: Channel,
    mut granted_ids: mpsc::UnboundedReceiver<i64>,
    lost: Arc<AtomicU64>,
) {
    let (requests, outgoing) = mpsc::unbounded();
    let Ok(responses) = LeaseClient::new(channel).lease_keep_alive(outgoing).await else {
        lost.fetch_add(1, Ordering::Relaxed);
        return;
    };
    let mut responses = responses.into_inner();
    let counting = async {
        while let Ok(Some(response)) = responses.message().await {
            lost.fetch_add(u64::from(response.ttl <= 0), Ordering::Relaxed);
        }
    };
    let sending = async {
        let (mut leases, mut at, mut due) = (Vec::new(), 0, 0.0);
        let mut ticks = tokio::time::interval(TICK);
        loop {
            ticks.tick().await;
            while let Ok(lease) = granted_ids.try_recv() {
                leases.push(lease);
            }
            due += leases.len() as f64 * TICK.as_secs_f64() * 3.0 / TTL_S as f64;
            while due >= 1.0 {
                due -= 1.0;
                at = (at + 1) % leases.len();
                let request = LeaseKeepAliveRequest { id: leases[at] };
                if requests.unbounded_send(request).is_err() {
                    return;
                }
            }
        }
    };
    tokio::select! {
        () = counting => {}
        () = sending => {}
    }
    // A closed stream counts as a lost lease.
    lost.fetch_add(1, Ordering::Relaxed);
}

fn start_writers(args: &Args, channels: &[Channel], load: &Arc<ScenarioRun>) -> JoinSet<()> {
    let writers = (0..args.writers).zip(channels.iter().cycle());
    writers
        .map(|(number, channel)| write(channel.clone(), number, Arc::clone(load)))
        .collect()
}

/// Overwrites a key in a closed loop.
async fn write(channel: Channel, number: usize, load: Arc<ScenarioRun>) {
    let mut client = KvClient::new(channel);
    while !load.has_ended() {
        let began = Instant::now();
        let put = put_request(format!("/bench/{number}/written"), vec![b'-'; 64]);
        match client.put(put).await {
            Ok(_) => load.succeeded(began),
            Err(status) => load.failed(&status),
        }
    }
}

/// Makes many leases with one key each expire at about the same time. Returns the seconds between the expiry of the
/// last lease and the deletion of the last key, and the writes during the expiry.
async fn end_at_once(args: &Args, channels: &[Channel]) -> Result<(f64, Tally), Error> {
    let mut leases = Vec::new();
    grant_all(channels, ENDING, ENDING_TTL_S, |_, id| leases.push(id)).await?;
    let granted = Instant::now();
    let put = |(at, lease): (usize, &i64)| PutRequest {
        lease: *lease,
        ..put_request(format!("/bench-ending/{}/{at}", at % 64), "1")
    };
    super::put_all(channels, leases.iter().enumerate().map(put)).await?;
    // The expiry time of the last lease that was granted.
    let due = granted + Duration::from_secs(ENDING_TTL_S);
    tokio::time::sleep_until((due - Duration::from_secs(2)).into()).await;
    let load = ScenarioRun::begin(Duration::ZERO, SETTLE_TIMEOUT);
    let writers = start_writers(args, channels, &load);
    let mut client = KvClient::new(channels[0].clone());
    let is_empty = async || {
        let all = RangeRequest {
            count_only: true,
            ..prefix_range("/bench-ending/")
        };
        let found = client.range(all).await;
        found.is_ok_and(|found| found.get_ref().count == 0)
    };
    settled(POLL_INTERVAL, is_empty).await;
    let late_s = Instant::now().saturating_duration_since(due).as_secs_f64();
    load.over.store(true, Ordering::Relaxed);
    writers.join_all().await;
    Ok((late_s, load.take()))
}
