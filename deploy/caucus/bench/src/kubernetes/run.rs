//! The phases of a run: check the store, preload it, apply the load, and wait for the last events.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_etcd_wire::etcdserverpb::RangeRequest;
use futures::future::join_all;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until};

use super::api_server::{self, ApiServer, CONSISTENT_LISTS_PER_S};
use super::client::{Client, SETUP_TIMEOUT, within};
use super::model::{KubernetesModel, ObjectKind};
use super::report::{KubernetesReport, must_fail};
use super::schedule::Schedule;
use super::watches::Deliveries;
use super::writes::{Objects, Write};
use crate::args::Args;
use crate::error::{Error, RequestFailure};
use crate::etcd_grpc::{Incoming, prefix_range};
use crate::process::UsageSample;

const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);
const VERDICT_INTERVAL: Duration = Duration::from_secs(1);

/// The state that the tasks of a run share. All tasks run on one thread.
pub(super) struct KubernetesRun {
    pub(super) args: Arc<Args>,
    pub(super) model: KubernetesModel,
    pub(super) servers: Vec<ApiServer>,
    pub(super) objects: Objects,
    pub(super) deliveries: Deliveries,
    pub(super) schedule: Schedule,
    /// The revision after the preload.
    pub(super) first_revision: i64,
    pub(super) pods_listed: Cell<Option<i64>>,
}

impl KubernetesRun {
    pub(super) fn prefix(&self) -> &str {
        &self.args.key_prefix
    }

    pub(super) fn compaction_key(&self) -> Bytes {
        compaction_key(&self.args)
    }
}

/// The key that an API server writes before it compacts.
fn compaction_key(args: &Args) -> Bytes {
    format!("{}/compact_rev_key", args.key_prefix).into()
}

/// Runs the workload for a cluster of `nodes`.
pub(crate) async fn drive(args: Arc<Args>, nodes: u32) -> Result<KubernetesReport, Error> {
    let phases = async {
        // An invalid process ID fails before anything is written.
        UsageSample::take(&args.pids)?;
        let model = KubernetesModel::new(nodes);
        let servers = connect(&args, &model).await?;
        if !args.kubernetes.force {
            require_empty(&args, &servers[0].client).await?;
        }
        let run = prepare(Arc::clone(&args), model, servers).await;
        let run = run.map_err(|failure| failure.unprepared(&args.endpoints.join(",")))?;
        let (measured, ()) = tokio::join!(measure(&run), load(&run));
        let (duration, used) = measured?;
        while expire(&run) > 0 {
            sleep(EXPIRY_INTERVAL).await;
        }
        Ok(KubernetesReport::new(&run, duration, &used))
    };
    LocalSet::new().run_until(phases).await
}

async fn connect(args: &Args, model: &KubernetesModel) -> Result<Vec<ApiServer>, Error> {
    let mut servers = Vec::new();
    for endpoint in args.endpoints.iter().cycle().take(model.api_servers) {
        let client = Client::connect(args, endpoint).await;
        servers.push(ApiServer {
            client: client.map_err(|failure| failure.unprepared(endpoint))?,
            watches: Vec::new(),
        });
    }
    Ok(servers)
}

/// Rejects a store with keys that the load would overwrite, or whose history its compactions would discard.
async fn require_empty(args: &Args, client: &Client) -> Result<(), Error> {
    let prefix = format!("{}/", args.key_prefix);
    let all = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..RangeRequest::default()
    };
    let overwritten = format!("below {prefix}, which the workload would overwrite");
    let compacted = format!("outside {prefix}, whose history the workload would compact");
    for (range, risk) in [(prefix_range(&prefix), overwritten), (all, compacted)] {
        let request = RangeRequest {
            limit: 1,
            keys_only: true,
            ..range
        };
        let found = within(Instant::now(), SETUP_TIMEOUT, client.range(&request)).await;
        let found = found.map_err(|failure| failure.unprepared(&args.endpoints[0]))?;
        if !found.kvs.is_empty() {
            return Err(Error::NotEmpty(risk));
        }
    }
    Ok(())
}

/// Preloads the store, opens the watches and begins the warm-up.
async fn prepare(
    args: Arc<Args>,
    model: KubernetesModel,
    mut servers: Vec<ApiServer>,
) -> Result<Rc<KubernetesRun>, RequestFailure> {
    let objects = Objects::preload(&servers, &args.key_prefix, &model).await?;
    let client = &servers[0].client;
    let first_revision = client.put(compaction_key(&args), Bytes::new()).await?;
    let mut responses = Vec::new();
    for (server, endpoint) in servers.iter_mut().zip(args.endpoints.iter().cycle()) {
        responses.push(server.watch_all(&args, endpoint, first_revision).await?);
    }
    // etcd ignores progress requests until the store has reached the watch's start revision.
    let client = &servers[0].client;
    client.put(compaction_key(&args), Bytes::new()).await?;
    let run = Rc::new(KubernetesRun {
        deliveries: Deliveries::new(servers.len()),
        schedule: Schedule::begin(args.warmup),
        pods_listed: Cell::new(None),
        args,
        model,
        servers,
        objects,
        first_revision,
    });
    for (server, responses) in responses.into_iter().enumerate() {
        for (kind, responses) in responses.into_iter().enumerate() {
            spawn_local(follow(Rc::clone(&run), server, kind, responses));
        }
    }
    Ok(run)
}

async fn follow(run: Rc<KubernetesRun>, server: usize, kind: usize, responses: Incoming) {
    let (watch, lag) = (&run.servers[server].watches[kind], &run.schedule.watch_lag);
    let ended = watch.follow(responses, |event| {
        run.deliveries.receive(server, event, lag)
    });
    lag.fail(ended.await.message());
}

fn expire(run: &KubernetesRun) -> usize {
    run.deliveries
        .expire(Instant::now(), &run.schedule.watch_lag)
}

/// Sends writes and consistent lists until the schedule ends.
async fn load(run: &Rc<KubernetesRun>) {
    let (schedule, model) = (&run.schedule, &run.model);
    let rates = [
        (ObjectKind::PODS, model.pod_writes_per_s),
        (ObjectKind::NODES, model.node_updates_per_s),
        (ObjectKind::LEASES, model.heartbeats_per_s),
        (ObjectKind::EVENTS, model.events_per_s),
    ];
    let writes = rates.map(|(kind, per_s)| {
        schedule.pace(per_s, &schedule.writes, move |number, due| {
            let run = Rc::clone(run);
            async move {
                let write = Write {
                    run: &run,
                    kind,
                    number,
                    due,
                };
                write.perform().await;
            }
        })
    });
    let lists_per_s = CONSISTENT_LISTS_PER_S * model.api_servers as f64;
    let lists = schedule.pace(lists_per_s, &schedule.progress, |number, due| {
        let run = Rc::clone(run);
        async move { api_server::consistent_list(&run, number, due).await }
    });
    let expiry = async {
        while schedule.reaches(Instant::now() + EXPIRY_INTERVAL).await {
            expire(run);
        }
    };
    tokio::join!(join_all(writes), lists, expiry);
}

/// Runs the measured window, and ends the schedule. The window is extended until the API server has started.
async fn measure(run: &Rc<KubernetesRun>) -> Result<(Duration, UsageSample), Error> {
    let (schedule, duration) = (&run.schedule, run.args.duration);
    let from = schedule.measured_from;
    sleep_until(from).await;
    let before = UsageSample::take(&run.args.pids);
    sleep_until(from + duration / 4).await;
    // The first compaction keeps the revision that the starting API server lists.
    let client = &run.servers[0].client;
    let revision = client.put(run.compaction_key(), Bytes::new()).await;
    let window = async {
        let due = Instant::now();
        let started = api_server::start(run, due).await;
        schedule.api_server_start.record(due, started);
        finish_window(run, from + duration).await;
        schedule.end();
        (from.elapsed(), UsageSample::take(&run.args.pids))
    };
    let compactions = async {
        if let Err(failure) = async { compact(run, revision?).await }.await {
            schedule.compactions.fail(failure.message());
        }
    };
    let ((measured, after), ()) = tokio::join!(window, compactions);
    Ok((measured, after?.since(&before?)))
}

/// Waits for the end of the window. The API server has started, so nothing extends the window any more.
async fn finish_window(run: &KubernetesRun, end: Instant) {
    while Instant::now() < end && !(run.args.kubernetes.fail_fast && must_fail(run)) {
        sleep_until(end.min(Instant::now() + VERDICT_INTERVAL)).await;
    }
}

/// Compacts periodically, each time up to the revision recorded in the previous round. The first compaction is due
/// halfway through the window at the latest, so that every run has one.
async fn compact(run: &KubernetesRun, mut revision: i64) -> Result<(), RequestFailure> {
    let (client, quarter) = (&run.servers[0].client, run.args.duration / 4);
    let interval = run.args.kubernetes.compact_interval;
    let mut due = run.schedule.measured_from + quarter + interval.min(quarter);
    while run.schedule.reaches(due).await {
        let current = client.put(run.compaction_key(), Bytes::new()).await?;
        within(due, SETUP_TIMEOUT, client.compact(revision)).await?;
        run.schedule.compactions.record(due, Ok(()));
        (revision, due) = (current, due + interval);
    }
    Ok(())
}
