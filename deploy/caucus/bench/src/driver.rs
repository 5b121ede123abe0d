//! The closed-loop driver: threads, phases and the client loop.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::{JoinSet, LocalSet};

use super::args::{Args, BenchTarget};
use super::error::{Error, RequestFailure};
use super::etcd_grpc::EtcdGrpc;
use super::http::{HintedConnection, HttpConnection};
use super::keyspace::Keyspace;
use super::process::UsageSample;
use super::rust_client::RustClientConnection;
use super::tally::Tally;
use super::target::BenchConnection;
use super::workload::Requests;
use super::zookeeper::Session;

/// The backoff after a broken connection, so that the load generator does not spin while a server is down.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);

/// The request timeout before and after the load phase. Requests under load have no timeout, because a timer per
/// request would cost more than it is worth.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The measured window, which all threads share.
#[derive(Debug, Clone, Copy)]
struct MeasuredWindow {
    from: Instant,
    until: Instant,
}

/// The results of a run.
#[derive(Debug)]
pub(super) struct BenchOutcome {
    /// The combined results of all clients.
    pub(super) tally: Tally,
    /// The resources used inside the measured window.
    pub(super) used: UsageSample,
    /// Additional named metrics.
    pub(super) figures: Vec<(&'static str, f64)>,
}

/// Connects, preloads the keys, applies the load and measures it.
pub(super) async fn drive(args: Arc<Args>) -> Result<BenchOutcome, Error> {
    let keyspace = Arc::new(Keyspace::new(&args));
    let (prepared, mut preparations) = mpsc::unbounded_channel();
    let (start, schedule) = watch::channel(None);
    let mut threads = JoinSet::new();
    for number in 0..args.threads() {
        let thread = LoadThread {
            args: Arc::clone(&args),
            keyspace: Arc::clone(&keyspace),
            number,
            prepared: prepared.clone(),
            schedule: schedule.clone(),
        };
        threads.spawn_blocking(move || thread.run());
    }
    for _ in 0..args.threads() {
        let response = preparations.recv().await;
        response.unwrap_or_else(|| Err(Error::Thread("the thread exited early".to_owned())))?;
    }

    let from = Instant::now() + args.warmup;
    let until = from + args.duration;
    start.send_replace(Some(MeasuredWindow { from, until }));
    let used = UsageSample::during(&args.pids, from, until).await?;

    let mut tally = Tally::new();
    while let Some(result) = threads.join_next().await {
        tally.merge(result.map_err(|error| Error::Thread(error.to_string()))??);
    }
    Ok(BenchOutcome {
        tally,
        used,
        figures: Vec::new(),
    })
}

/// One thread with its share of the clients. Each thread has its own single-threaded runtime, so no request moves
/// between cores or takes a cross-thread lock.
struct LoadThread {
    args: Arc<Args>,
    keyspace: Arc<Keyspace>,
    number: usize,
    prepared: mpsc::UnboundedSender<Result<(), Error>>,
    schedule: watch::Receiver<Option<MeasuredWindow>>,
}

impl LoadThread {
    fn run(self) -> Result<Tally, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Error::Thread(error.to_string()))?;
        let local = LocalSet::new();
        local.block_on(&runtime, async {
            match self.args.target {
                BenchTarget::Caucus if self.args.hints => self.load::<HintedConnection>().await,
                BenchTarget::Caucus | BenchTarget::EtcdJson => self.load::<HttpConnection>().await,
                BenchTarget::RustClient => self.load::<RustClientConnection>().await,
                BenchTarget::EtcdGrpc => self.load::<EtcdGrpc>().await,
                BenchTarget::Zookeeper => self.load::<Session>().await,
            }
        })
    }

    async fn load<C: BenchConnection>(mut self) -> Result<Tally, Error> {
        let clients = match self.prepare::<C>().await {
            Ok(clients) => clients,
            Err(error) => {
                // The receiver is dropped only if another thread has already failed.
                let _ = self.prepared.send(Err(error));
                return Ok(Tally::new());
            }
        };
        let _ = self.prepared.send(Ok(()));
        let started = self.schedule.wait_for(Option::is_some).await;
        let schedule = started.ok().and_then(|schedule| *schedule);
        match schedule {
            Some(schedule) => Ok(self.measure(clients, schedule).await),
            None => Ok(Tally::new()),
        }
    }

    /// Opens this thread's connections, assigns them to its clients, and preloads its share of the keys.
    async fn prepare<C: BenchConnection>(&self) -> Result<Vec<Rc<Mutex<C>>>, Error> {
        let args = &self.args;
        let mut connections = Vec::new();
        for number in (self.number..args.connections()).step_by(args.threads()) {
            let endpoint = &args.endpoints[number % args.endpoints.len()];
            let opened = with_timeout(C::open(args, endpoint)).await;
            let opened = opened.map_err(|failure| failure.unprepared(endpoint))?;
            connections.push(Rc::new(Mutex::new(opened)));
        }
        let mut clients = Vec::new();
        let numbers = (self.number..args.clients).step_by(args.threads());
        for (_, connection) in numbers.zip(connections.iter().cycle()) {
            let own = connection.lock().await.share();
            clients.push(own.map_or_else(|| Rc::clone(connection), |own| Rc::new(Mutex::new(own))));
        }
        if !args.skip_preload {
            self.preload(&clients).await?;
        }
        Ok(clients)
    }

    /// Writes every key of this thread once.
    async fn preload<C: BenchConnection>(&self, clients: &[Rc<Mutex<C>>]) -> Result<(), Error> {
        let mut writers = JoinSet::new();
        for (local, client) in clients.iter().enumerate() {
            let (client, keyspace) = (Rc::clone(client), Arc::clone(&self.keyspace));
            let first = self.number + local * self.args.threads();
            let step = self.args.clients;
            writers.spawn_local(async move {
                let mut random = Rng::with_seed(first as u64);
                for index in (first..keyspace.len()).step_by(step) {
                    let pair = keyspace.pair(index, &mut random);
                    with_timeout(client.lock().await.preload(pair)).await?;
                }
                Ok::<_, RequestFailure>(())
            });
        }
        while let Some(result) = writers.join_next().await {
            let result = result.map_err(|error| Error::Thread(error.to_string()))?;
            result.map_err(|failure| failure.unprepared("the servers"))?;
        }
        Ok(())
    }

    /// Runs the loop of every client until the schedule ends.
    async fn measure<C: BenchConnection>(
        &self,
        clients: Vec<Rc<Mutex<C>>>,
        schedule: MeasuredWindow,
    ) -> Tally {
        let tally = Rc::new(RefCell::new(Tally::new()));
        let mut loops = JoinSet::new();
        for (local, client) in clients.iter().enumerate() {
            let (client, tally) = (Rc::clone(client), Rc::clone(&tally));
            let (args, keyspace) = (Arc::clone(&self.args), Arc::clone(&self.keyspace));
            let number = self.number + local * self.args.threads();
            loops.spawn_local(async move {
                let requests = Requests::new(&args, &keyspace, number);
                let pace = RequestPacer::new(&args, number);
                request_on(&client, requests, schedule, pace, &tally).await;
            });
        }
        let drained = async {
            while loops.join_next().await.is_some() {}
            for client in &clients {
                client.lock().await.close().await;
            }
        };
        let deadline = schedule.until + RESPONSE_TIMEOUT;
        let timely = tokio::time::timeout_at(deadline.into(), drained).await;
        if timely.is_err() {
            for _ in 0..loops.len() {
                tally
                    .borrow_mut()
                    .record_failure("no response after the end of the load", true);
            }
        }
        tally.replace(Tally::new())
    }
}

/// The send times of a rate-limited client.
struct RequestPacer {
    next: Instant,
    every: Duration,
}

impl RequestPacer {
    fn new(args: &Args, client: usize) -> Option<RequestPacer> {
        let all_every = Duration::from_secs(1) / args.rate?;
        Some(RequestPacer {
            next: Instant::now() + all_every * client as u32,
            every: all_every * args.clients as u32,
        })
    }

    /// Waits until the next request is due or the load ends, and returns the time from which its latency is measured. A
    /// request that the previous one delayed is measured from its due time.
    async fn wait(&mut self, end: Instant) -> Instant {
        let due = self.next;
        self.next += self.every;
        if due <= Instant::now() {
            return due;
        }
        tokio::time::sleep_until(due.min(end).into()).await;
        Instant::now()
    }
}

/// Runs one client's closed loop until the schedule ends.
async fn request_on<C: BenchConnection>(
    client: &Mutex<C>,
    mut requests: Requests<'_>,
    schedule: MeasuredWindow,
    mut pace: Option<RequestPacer>,
    tally: &RefCell<Tally>,
) {
    let mut sent = Instant::now();
    while sent < schedule.until {
        if let Some(pace) = &mut pace {
            sent = pace.wait(schedule.until).await;
            if Instant::now() >= schedule.until {
                return;
            }
        }
        let request = requests.draw();
        let result = client.lock().await.execute(&request).await;
        let answered = Instant::now();
        let measured = answered >= schedule.from && answered < schedule.until;
        let waited = answered - sent;
        sent = answered;
        match result {
            Ok(()) if measured => {
                tally
                    .borrow_mut()
                    .record_success(request.operations(), waited);
            }
            Ok(()) => {}
            Err(failure) => {
                tally
                    .borrow_mut()
                    .record_failure(failure.message(), measured);
                if let RequestFailure::Broken(_) = failure {
                    tokio::time::sleep(RECONNECT_BACKOFF).await;
                    sent = Instant::now();
                }
            }
        }
    }
}

/// Applies the timeout to a request of the preparation phase.
async fn with_timeout<T>(
    work: impl Future<Output = Result<T, RequestFailure>>,
) -> Result<T, RequestFailure> {
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, work).await;
    response.unwrap_or_else(|_| Err(RequestFailure::Broken("no response within 10 s".to_owned())))
}
