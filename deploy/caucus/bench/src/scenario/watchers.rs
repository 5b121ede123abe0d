//! The watchers scenario: many watchers of one key each, on distinct keys or on shared ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::watch_client::WatchClient;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use caucus_etcd_wire::mvccpb::Event;
use fastrand::Rng;
use futures::{StreamExt as _, stream};
use tokio::task::JoinSet;
use tonic::Streaming;
use tonic::transport::Channel;

use super::{ScenarioRun, connect, put_all, resident, settled};
use crate::args::Args;
use crate::driver::BenchOutcome;
use crate::error::Error;
use crate::etcd_grpc::put_request;
use crate::keyspace;

/// The maximum number of undelivered events per writer and watcher of a key. A backlog throttles the writers.
const UNDELIVERED_MAX: u64 = 2;
/// The interval for polling the number of undelivered events after the load.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state that the writers and the readers share.
struct WatchedKeys {
    keys: Vec<String>,
    watchers_of_a_key: u64,
    /// The origin of the timestamps in the values.
    base: Instant,
    load: Arc<ScenarioRun>,
    expected: AtomicU64,
    seen: AtomicU64,
}

pub(super) async fn drive(args: &Args) -> Result<BenchOutcome, Error> {
    let channels = connect(args).await?;
    let keys = keyspace::keys(args);
    let put = |key: &String| put_request(key.clone(), vec![b'-'; args.value_size]);
    put_all(&channels, keys.iter().map(put)).await?;
    let before = resident(args)?;
    let mut streams = Vec::new();
    for (number, channel) in channels.iter().enumerate() {
        let watchers = (number..args.clients).step_by(channels.len());
        let watched = watchers.map(|watcher| &keys[watcher % keys.len()]);
        streams.push(open(channel, watched).await?);
    }
    let memory = (resident(args)? - before) / args.clients as f64;

    let run = Arc::new(WatchedKeys {
        keys,
        watchers_of_a_key: (args.clients / args.keys).max(1) as u64,
        base: Instant::now(),
        load: ScenarioRun::begin(args.warmup, args.duration),
        expected: AtomicU64::new(0),
        seen: AtomicU64::new(0),
    });
    let read = |stream| Arc::clone(&run).read(stream);
    let mut readers: JoinSet<()> = streams.into_iter().map(read).collect();
    let backlog_max = UNDELIVERED_MAX * args.writers as u64 * run.watchers_of_a_key;
    let mut writers = JoinSet::new();
    for (seed, channel) in (1..=args.writers as u64).zip(channels.iter().cycle()) {
        writers.spawn(Arc::clone(&run).write(channel.clone(), seed, backlog_max, args.value_size));
    }
    let used = run.load.measure(args).await?;
    while writers.join_next().await.is_some() {}
    settled(POLL_INTERVAL, async || run.undelivered() == 0).await;
    let lost = run.undelivered();
    readers.shutdown().await;
    Ok(BenchOutcome {
        tally: run.load.take(),
        used,
        figures: vec![
            ("rss_bytes_a_watcher", memory),
            ("events_lost", lost as f64),
        ],
    })
}

/// Opens watches on one stream, and waits until all are created.
async fn open(
    channel: &Channel,
    keys: impl Iterator<Item = &String>,
) -> Result<Streaming<WatchResponse>, Error> {
    let create = |key: &String| WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.clone().into(),
            ..WatchCreateRequest::default()
        })),
    };
    let requests: Vec<_> = keys.map(create).collect();
    let mut count = requests.len();
    // The request stream stays open for as long as the watches.
    let requests = stream::iter(requests).chain(stream::pending());
    let opened = WatchClient::new(channel.clone()).watch(requests).await?;
    let mut stream = opened.into_inner();
    while count > 0 {
        match stream.message().await? {
            Some(message) if message.created && !message.canceled => count -= 1,
            Some(_) => {}
            None => return Err(tonic::Status::cancelled("the watch stream closed").into()),
        }
    }
    Ok(stream)
}

impl WatchedKeys {
    fn undelivered(&self) -> u64 {
        let seen = self.seen.load(Relaxed);
        self.expected.load(Relaxed).saturating_sub(seen)
    }

    /// Reads a stream's events and records their latency.
    async fn read(self: Arc<Self>, mut stream: Streaming<WatchResponse>) {
        let load = &self.load;
        loop {
            let message = match stream.message().await {
                Ok(Some(message)) => message,
                Ok(None) => return,
                Err(status) => return load.failed(&status),
            };
            if message.canceled {
                load.failed(&tonic::Status::cancelled(message.cancel_reason.clone()));
            }
            let sent_micros = |event: &Event| {
                let value = std::str::from_utf8(&event.kv.as_ref()?.value).ok()?;
                value.split('-').next()?.parse::<u64>().ok()
            };
            for micros in message.events.iter().filter_map(sent_micros) {
                self.seen.fetch_add(1, Relaxed);
                load.succeeded(self.base + Duration::from_micros(micros));
            }
        }
    }

    /// Writes the current time as the value until the load ends.
    async fn write(self: Arc<Self>, channel: Channel, seed: u64, backlog_max: u64, bytes: usize) {
        let (mut client, mut random) = (KvClient::new(channel), Rng::with_seed(seed));
        while !self.load.has_ended() {
            if self.undelivered() > backlog_max {
                tokio::time::sleep(Duration::from_millis(1)).await;
                continue;
            }
            let key = self.keys[random.usize(..self.keys.len())].clone();
            let mut value = self.base.elapsed().as_micros().to_string();
            // The value has at least one separator, and the timestamp is never truncated.
            value.push_str(&"-".repeat(bytes.saturating_sub(value.len()).max(1)));
            self.expected.fetch_add(self.watchers_of_a_key, Relaxed);
            if let Err(status) = client.put(put_request(key, value)).await {
                self.expected.fetch_sub(self.watchers_of_a_key, Relaxed);
                self.load.failed(&status);
            }
        }
    }
}
