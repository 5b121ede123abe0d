//! `caucus bench pods`: one operation at a time on a large directory, over etcd's gRPC API.
//!
//! Keys depend only on their index, so one `fill` serves any number of later runs.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_etcd_wire::etcdserverpb::RangeRequest;
use futures::future::join_all;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep};

use super::api_server::list;
use super::client::{Client, ConditionalWrite, SETUP_TIMEOUT, delete, put, within};
use super::model::ObjectKind;
use super::options::PodOperation;
use super::schedule::Schedule;
use super::watches::KindWatch;
use crate::args::Args;
use crate::error::{Error, RequestFailure};
use crate::etcd_grpc::{key_range, prefix_range};
use crate::report::{Latency, milliseconds};

const LIST_TIMEOUT: Duration = Duration::from_secs(600);
/// A client's backoff after a failure, and the stagger between clients that list. Lists that start together could share
/// their reads.
const PAUSE: Duration = Duration::from_millis(100);
const EVENTS_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The result of a run.
#[derive(Debug, Serialize)]
pub(crate) struct PodsReport {
    workload: &'static str,
    operation: PodOperation,
    /// The time from the end of the warm-up until the last response and the last event.
    duration_s: f64,
    requests: u64,
    /// Keys that were written, returned or counted, including the warm-up and unfinished lists.
    keys: u64,
    events: u64,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
    latency_us: Latency,
}

impl PodsReport {
    pub(crate) fn to_table(&self) -> String {
        let latency = &self.latency_us;
        let [p50, p99, max] = [latency.p50, latency.p99, latency.max].map(milliseconds);
        format!(
            "{} requests, {} keys, {} events and {} errors in {:.1} s\n\
             latency: p50 {p50} ms, p99 {p99} ms, max {max} ms\n",
            self.requests, self.keys, self.events, self.errors, self.duration_s
        )
    }
}

/// The state that the tasks of a run share. All tasks run on one thread.
struct PodsRun {
    args: Arc<Args>,
    operation: PodOperation,
    directory: String,
    clients: Vec<Client>,
    /// The schedule, whose series `writes` records all requests.
    schedule: Schedule,
    /// The indexes that `fill` or `churn` has not started yet.
    remaining: RefCell<Range<usize>>,
    keys: Cell<u64>,
    events: Cell<u64>,
}

/// Runs the operation until it is complete, `--duration` has passed, or the process is interrupted.
pub(crate) async fn drive(args: Arc<Args>, operation: PodOperation) -> Result<PodsReport, Error> {
    let phases = async {
        let interrupt = signal(SignalKind::interrupt());
        let mut interrupt = interrupt.map_err(|error| Error::Thread(error.to_string()))?;
        let pods = PodsRun::prepare(Arc::clone(&args), operation).await;
        let pods = pods.map_err(|failure| failure.unprepared(&args.endpoints.join(",")))?;
        let mut load = std::pin::pin!(pods.load());
        tokio::select! {
            () = &mut load => {}
            _ = interrupt.recv() => {
                pods.schedule.end();
                // An outstanding write may be the slowest one, so only lists are abandoned.
                if operation != PodOperation::List {
                    load.await;
                }
            }
        }
        pods.await_events().await;
        Ok(pods.report())
    };
    LocalSet::new().run_until(phases).await
}

impl PodsRun {
    async fn prepare(
        args: Arc<Args>,
        operation: PodOperation,
    ) -> Result<Rc<PodsRun>, RequestFailure> {
        let directory = ObjectKind::PODS.directory(&args.key_prefix);
        let endpoints = || args.endpoints.iter().cycle();
        let mut clients = Vec::new();
        for endpoint in endpoints().take(args.connections()) {
            clients.push(Client::connect(&args, endpoint).await?);
        }
        let mut watches = Vec::new();
        for endpoint in endpoints().take(args.kubernetes.watches) {
            let client = Client::connect(&args, endpoint).await?;
            let open = async {
                let revision = client.revision(directory.clone().into()).await?;
                KindWatch::open(&client, &directory, revision).await
            };
            watches.push(within(Instant::now(), SETUP_TIMEOUT, open).await?);
        }
        let warmup = match operation.is_finite() {
            true => Duration::ZERO,
            false => args.warmup,
        };
        let pods = Rc::new(PodsRun {
            schedule: Schedule::begin(warmup),
            remaining: RefCell::new(args.kubernetes.first_key..args.keys),
            keys: Cell::new(0),
            events: Cell::new(0),
            args,
            operation,
            directory,
            clients,
        });
        for (watch, responses) in watches {
            let pods = Rc::clone(&pods);
            spawn_local(async move {
                let ended = watch.follow(responses, |_| pods.events.set(pods.events.get() + 1));
                pods.schedule.writes.fail(ended.await.message());
            });
        }
        Ok(pods)
    }

    async fn load(self: &Rc<Self>) {
        let schedule = &self.schedule;
        let clients = || join_all((0..self.args.clients).map(|number| self.client(number)));
        if self.operation.is_finite() {
            clients().await;
            return;
        }
        let end = async {
            schedule
                .reaches(schedule.measured_from + self.args.duration)
                .await;
            schedule.end();
        };
        let Some(rate) = self.args.rate else {
            tokio::join!(clients(), end);
            return;
        };
        let requests = schedule.pace(rate.into(), &schedule.writes, |number, due| {
            let pods = Rc::clone(self);
            async move {
                let result = pods.request(number, due).await;
                pods.schedule.writes.record(due, result);
            }
        });
        tokio::join!(requests, end);
    }

    /// One closed loop. It makes at least one request, so `--duration 0` measures a single list.
    async fn client(&self, number: usize) {
        if self.operation == PodOperation::List && number > 0 {
            sleep(PAUSE.mul_f64(number as f64)).await;
        }
        // Successive requests of a client use successive connections, and therefore all endpoints.
        for connection in number.. {
            let is_finite = self.operation.is_finite();
            if is_finite && self.remaining.borrow().is_empty() {
                return;
            }
            let due = Instant::now();
            let result = self.request(connection, due).await;
            let failed = result.is_err();
            self.schedule.writes.record(due, result);
            if failed && is_finite {
                self.remaining.replace(0..0);
            } else if failed {
                sleep(PAUSE).await;
            }
            if self.schedule.has_ended() {
                return;
            }
        }
    }

    async fn request(&self, mut connection: usize, due: Instant) -> Result<(), RequestFailure> {
        // Like etcd's client, a list sends each page to the next endpoint.
        let mut client = || {
            connection += 1;
            &self.clients[connection % self.clients.len()]
        };
        if self.operation == PodOperation::List {
            let page_size = self.args.kubernetes.page_size;
            let listed = list(client, &self.directory, page_size, |keys| self.count(keys));
            return within(due, LIST_TIMEOUT, listed).await.map(drop);
        }
        self.count(within(due, SETUP_TIMEOUT, self.call(client())).await?);
        Ok(())
    }

    /// Performs any operation but a list, and returns its number of keys.
    async fn call(&self, client: &Client) -> Result<usize, RequestFailure> {
        let any_key = || self.key(fastrand::usize(..self.args.keys));
        let range = match self.operation {
            PodOperation::Fill | PodOperation::Churn => return self.write_batch(client).await,
            PodOperation::Update => {
                let updated = client.overwrite(any_key(), self.args.value_size).await;
                return updated.map(|()| 1);
            }
            PodOperation::Get => key_range(any_key()),
            PodOperation::FirstPage | PodOperation::List => RangeRequest {
                limit: self.args.kubernetes.page_size.into(),
                ..prefix_range(&self.directory)
            },
            PodOperation::Count => RangeRequest {
                count_only: true,
                ..prefix_range(&self.directory)
            },
        };
        let response = client.range(&range).await?;
        match (response.count, range.count_only) {
            (0, _) => Err(RequestFailure::Refused(format!(
                "{} does not exist; run --operation fill first",
                String::from_utf8_lossy(&range.key)
            ))),
            (count, true) => Ok(count as usize),
            (_, false) => Ok(response.kvs.len()),
        }
    }

    /// Creates the next keys in one transaction; `churn` deletes them in a second one.
    async fn write_batch(&self, client: &Client) -> Result<usize, RequestFailure> {
        let keys: Vec<_> = (self.remaining.borrow_mut().by_ref())
            .take(self.args.batch_size)
            .map(|index| self.key(index))
            .collect();
        let create = |key| put(key, self.args.value_size, 0);
        if let [key] = &keys[..] {
            if let ConditionalWrite::Conflict(_) = client.write(key.clone(), 0, create(key)).await?
            {
                let key = String::from_utf8_lossy(key);
                return Err(RequestFailure::Refused(format!("{key} already exists")));
            }
        } else {
            client.batch(keys.iter().map(create)).await?;
        }
        if self.operation == PodOperation::Churn {
            client.batch(keys.iter().map(delete)).await?;
        }
        Ok(keys.len())
    }

    fn key(&self, index: usize) -> Bytes {
        ObjectKind::PODS.key(&self.args.key_prefix, index, 0)
    }

    fn count(&self, keys: usize) {
        self.keys.set(self.keys.get() + keys as u64);
    }

    /// Waits until every watch has received every update, so that a server gains nothing by delaying events.
    async fn await_events(&self) {
        let expected = self.keys.get() * self.args.kubernetes.watches as u64;
        let received = within(Instant::now(), SETUP_TIMEOUT, async {
            while self.events.get() < expected {
                sleep(EVENTS_POLL_INTERVAL).await;
            }
            Ok(())
        });
        if received.await.is_err() {
            let message = format!("{} of {expected} events arrived", self.events.get());
            self.schedule.writes.fail(&message);
        }
    }

    fn report(&self) -> PodsReport {
        let tally = self.schedule.writes.tally.borrow();
        PodsReport {
            workload: "pods",
            operation: self.operation,
            duration_s: self.schedule.measured_from.elapsed().as_secs_f64(),
            requests: tally.requests,
            keys: self.keys.get(),
            events: self.events.get(),
            errors: tally.errors,
            first_error: tally.first_error.clone(),
            latency_us: Latency::of(&tally),
        }
    }
}
