//! The connection to the model of etcd. A request outlives its caller, and may be delayed or lost, as may its response.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::backup::ClusterMetadata;
use caucus_api::shard::{Item, MovedRequest, RequestCursor, RequestPage};
use caucus_api::standby::PrimaryRequests;
use caucus_follow::{
    ChangeBatch, Connector, Source, SourceError, SourceHead, SourceLease, SourceOptions,
    SourceResult, SourceStream, Ticket,
};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::store::EtcdModel;

const TIMEOUT: Duration = Duration::from_millis(1500);
/// The pause of a stream that has no new changes.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// The delay of a late request, in ms. Most callers have given up by then.
pub(super) const LATE_MS: Range<u64> = 1000..4000;
/// The share of the requests for claims and fences that suffer a fault, in thousandths.
const FENCE_RISK: u32 = 150;
/// The address of another store, which never responds.
pub(super) const LOST_ADDRESS: &str = "lost";

type Delivery = Box<dyn FnOnce(&mut EtcdModel) + Send>;

/// The source, and the requests on their way to it.
pub(super) struct SourceSide {
    pub(super) store: EtcdModel,
    /// Whether all new requests are lost.
    pub(super) is_unreachable: bool,
    /// Whether single requests suffer faults.
    pub(super) has_faults: bool,
    /// Whether one client watches the store.
    pub(super) has_client: bool,
    /// Whether the store's count of watches lacks the follower's, so that the client's passes for it.
    pub(super) is_watch_opening: bool,
    /// Whether streams deliver nothing, while other requests succeed.
    pub(super) is_stream_paused: bool,
    /// The additional time that each response of a stream takes.
    pub(super) transfer_time: Option<Duration>,
    /// The number of idempotency records. Each page has one record, and takes a second.
    pub(super) records: u64,
    /// The number of requests for leases or accounts.
    pub(super) metadata_reads: u64,
    /// The share of the ordinary requests that suffer a fault, in thousandths.
    risk: u32,
    /// The maximum one-way delay, in ms.
    delay_max: u64,
    random: fastrand::Rng,
    now: u64,
    /// The number of requests, including lost ones.
    pub(super) sent: u64,
    /// The highest revision that the follower has taken from a stream.
    pub(super) streamed: u64,
    /// The requests by their time of arrival and their number.
    queue: BTreeMap<(u64, u64), Delivery>,
}

impl SourceSide {
    /// Executes the requests that have arrived. Must be called once per step.
    pub(super) fn advance(&mut self, now: u64) {
        self.now = now;
        while let Some(next) = self.queue.first_entry().filter(|it| it.key().0 <= now) {
            let deliver = next.remove();
            deliver(&mut self.store);
        }
    }

    /// Sends a request, and returns the time until its response arrives, unless that is lost.
    fn send(&mut self, is_for_fence: bool, delivery: Delivery) -> Option<Duration> {
        self.sent += 1;
        let risk = if is_for_fence { FENCE_RISK } else { self.risk };
        let is_hit = self.has_faults && self.random.u32(0..1000) < risk;
        let (there, is_answered) = match is_hit.then(|| self.random.u8(0..4)) {
            _ if self.is_unreachable => return None,
            Some(0) => return None,
            Some(1) => (self.random.u64(0..=self.delay_max), false),
            Some(_) => (self.random.u64(LATE_MS), true),
            None => (self.random.u64(0..=self.delay_max), true),
        };
        self.queue.insert((self.now + there, self.sent), delivery);
        let back = self.random.u64(0..=self.delay_max);
        is_answered.then_some(Duration::from_millis(there + back))
    }
}

/// A client of the model. Clones are cheap.
#[derive(Clone)]
pub(super) struct SimSource(Arc<Mutex<SourceSide>>);

impl SimSource {
    pub(super) fn new(store: EtcdModel, mut random: fastrand::Rng) -> SimSource {
        SimSource(Arc::new(Mutex::new(SourceSide {
            store,
            is_unreachable: false,
            has_faults: true,
            has_client: false,
            is_watch_opening: false,
            is_stream_paused: false,
            transfer_time: None,
            records: 0,
            metadata_reads: 0,
            risk: [0, 2, 8][random.usize(0..3)],
            delay_max: random.u64(1..=40),
            random,
            now: 0,
            sent: 0,
            streamed: 0,
            queue: BTreeMap::new(),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SourceSide> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    fn exchange<T: Send + 'static>(
        &self,
        is_for_fence: bool,
        request: impl FnOnce(&mut EtcdModel) -> T + Send + 'static,
    ) -> SourceResult<'static, T> {
        let (sender, response) = oneshot::channel();
        let deliver = move |store: &mut EtcdModel| _ = sender.send(request(store));
        let round_trip = self.lock().send(is_for_fence, Box::new(deliver));
        let arrival = round_trip.map(|time| Instant::now() + time);
        let responding = async move {
            let (Some(arrival), Ok(response)) = (arrival, response.await) else {
                return pending::<T>().await;
            };
            sleep_until(arrival).await;
            response
        };
        let timed_out = |_| SourceError::Unavailable("the request timed out".to_owned());
        timeout(TIMEOUT, responding)
            .map(move |result| result.map_err(timed_out))
            .boxed()
    }

    fn call<T: Send + 'static>(
        &self,
        request: impl FnOnce(&mut EtcdModel) -> T + Send + 'static,
    ) -> SourceResult<'static, T> {
        self.exchange(false, request)
    }

    /// Sends a step of raising or lifting the fence of an attempt.
    fn call_for<T: Send + 'static>(
        &self,
        ticket: &Ticket,
        step: fn(&mut EtcdModel, u64) -> T,
    ) -> SourceResult<'static, T> {
        let attempt = ticket.attempt;
        self.exchange(true, move |store| step(store, attempt))
    }
}

impl Connector for SimSource {
    fn connect(&self, options: &SourceOptions) -> Result<Arc<dyn Source>, SourceError> {
        if options.endpoints == [LOST_ADDRESS] {
            let lost = SimSource::new(EtcdModel::new(), fastrand::Rng::with_seed(0));
            lost.lock().is_unreachable = true;
            return Ok(Arc::new(lost));
        }
        Ok(Arc::new(self.clone()))
    }
}

impl Source for SimSource {
    fn head(&self, _: u64) -> SourceResult<'_, SourceHead> {
        self.call(|store| store.head())
    }

    fn read(&self, revision: u64, start: Bytes) -> SourceStream<Vec<Item>> {
        let page = move |(source, start): (SimSource, Bytes)| async move {
            let request = source.call(move |store| store.page(revision, start));
            let items = request.await??;
            let next = items.last().map(|last| [&last.key[..], &[0]].concat());
            Ok::<_, SourceError>(next.map(|next| (items, (source, Bytes::from(next)))))
        };
        stream::try_unfold((self.clone(), start), page).boxed()
    }

    fn changes(&self, after: u64) -> SourceStream<ChangeBatch> {
        let poll = |(source, after): (SimSource, u64)| async move {
            loop {
                while source.lock().is_stream_paused {
                    sleep(POLL_EVERY).await;
                }
                let batches = source.call(move |store| store.stream(after)).await??;
                if let Some(through) = batches.last().map(|last| last.through) {
                    let transfer_time = source.lock().transfer_time;
                    if let Some(time) = transfer_time {
                        sleep(time).await;
                    }
                    let batches = stream::iter(batches).map(Ok::<ChangeBatch, SourceError>);
                    return Ok::<_, SourceError>(Some((batches, (source, through))));
                }
                sleep(POLL_EVERY).await;
            }
        };
        let responses = stream::try_unfold((self.clone(), after), poll);
        let source = self.clone();
        let count = move |batch: &ChangeBatch| {
            let mut side = source.lock();
            side.streamed = side.streamed.max(batch.through);
        };
        responses.try_flatten().inspect_ok(count).boxed()
    }

    fn leases(&self) -> SourceResult<'_, Vec<SourceLease>> {
        self.lock().metadata_reads += 1;
        self.call(|store| store.list_leases())
    }

    fn accounts(&self) -> SourceResult<'_, Arc<ClusterMetadata>> {
        self.lock().metadata_reads += 1;
        self.call(|_| Arc::default())
    }

    fn requests(&self) -> SourceResult<'_, PrimaryRequests> {
        let groups = Vec::from_iter((self.lock().records > 0).then_some(1));
        Box::pin(ready(Ok(PrimaryRequests {
            groups,
            ..PrimaryRequests::default()
        })))
    }

    fn request_page(&self, cursor: RequestCursor) -> SourceResult<'_, RequestPage> {
        let (records, sequence) = (self.lock().records, cursor.sequence + 1);
        let mut page = RequestPage {
            next: Some(cursor),
            ..RequestPage::default()
        };
        Box::pin(async move {
            if sequence <= records {
                sleep(Duration::from_secs(1)).await;
                let outcome = Some(Default::default());
                page.requests.push(MovedRequest {
                    session: 1,
                    sequence,
                    outcome,
                    ..MovedRequest::default()
                });
                (page.next, page.more) = (Some(RequestCursor { sequence, ..cursor }), true);
            }
            Ok(page)
        })
    }

    /// etcd has no history holds.
    fn retain(&self, _: u64, _: Option<u64>) -> SourceResult<'_, ()> {
        ready(Ok(())).boxed()
    }

    fn until_streaming(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while self.lock().is_watch_opening {
                sleep(POLL_EVERY).await;
            }
        })
    }

    fn blockers(&self, _: u64, _: bool) -> SourceResult<'_, Vec<String>> {
        let side = self.lock();
        let sees_client = side.has_client && !side.is_watch_opening;
        drop(side);
        self.call(move |_| Vec::from_iter(sees_client.then(|| "a client watches".to_owned())))
    }

    fn fence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, u64> {
        Box::pin(async move {
            self.call_for(ticket, EtcdModel::claim).await??;
            self.call_for(ticket, EtcdModel::fence).await?;
            self.call(|store| store.revision()).await
        })
    }

    fn has_fence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, bool> {
        let attempt = ticket.attempt;
        self.call(move |store| store.has_fence(attempt))
    }

    fn unfence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, ()> {
        Box::pin(async move {
            self.call_for(ticket, EtcdModel::unfence).await?;
            self.call_for(ticket, EtcdModel::unclaim).await
        })
    }

    fn hand_over<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, ()> {
        match ticket.diverged_at {
            0 => ready(Ok(())).boxed(),
            _ => self.call_for(ticket, EtcdModel::fence),
        }
    }
}
