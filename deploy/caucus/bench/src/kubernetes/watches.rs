//! Watches, progress requests, and the check that every write reaches every API server.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use caucus_etcd_wire::mvccpb::Event;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::client::{Client, revision_of};
use super::schedule::Series;
use crate::error::RequestFailure;
use crate::etcd_grpc::{Incoming, Outgoing, prefix_range};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// An event that has not arrived this long after its write was due is a failure.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// One watch on a dedicated stream.
pub(super) struct KindWatch {
    requests: RefCell<Outgoing>,
    /// The highest revision of an event or progress notification.
    reached: watch::Sender<i64>,
}

impl KindWatch {
    /// Watches a directory for changes after a revision.
    pub(super) async fn open(
        client: &Client,
        directory: &str,
        after_revision: i64,
    ) -> Result<(KindWatch, Incoming), RequestFailure> {
        let range = prefix_range(directory);
        let create = request(RequestUnion::CreateRequest(WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision: after_revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        }));
        let head = client.0.head("/etcdserverpb.Watch/Watch")?;
        let (requests, mut responses) = client.0.clone().stream(head, &create).await?;
        if !next(&mut responses).await?.created {
            return Err(RequestFailure::Refused(
                "the watch was not created".to_owned(),
            ));
        }
        let watch = KindWatch {
            requests: RefCell::new(requests),
            reached: watch::Sender::new(0),
        };
        Ok((watch, responses))
    }

    /// Passes each event to `receive` until the watch fails.
    pub(super) async fn follow(
        &self,
        mut responses: Incoming,
        receive: impl Fn(&Event),
    ) -> RequestFailure {
        loop {
            let response = match next(&mut responses).await {
                Ok(response) => response,
                Err(failure) => return failure,
            };
            response.events.iter().for_each(&receive);
            let revision = match response.events.last() {
                Some(event) => event.kv.as_ref().map(|kv| kv.mod_revision),
                None => revision_of(response.header.as_ref()).ok(),
            };
            if let Some(revision) = revision {
                let before = self.reached.send_replace(revision);
                if revision < before {
                    return RequestFailure::Refused(format!(
                        "the watch went back from revision {before} to {revision}"
                    ));
                }
            }
        }
    }

    /// Sends progress requests until the watch has reached `revision`. Like an API server, it sends none if the watch
    /// has already reached it.
    pub(super) async fn reach(&self, revision: i64) -> Result<(), RequestFailure> {
        let progress = request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let mut reached = self.reached.subscribe();
        while *reached.borrow() < revision {
            self.requests.borrow_mut().send(&progress)?;
            let confirmed = reached.wait_for(|&reached| reached >= revision);
            _ = timeout(PROGRESS_INTERVAL, confirmed).await;
        }
        Ok(())
    }
}

fn request(request: RequestUnion) -> WatchRequest {
    WatchRequest {
        request_union: Some(request),
    }
}

async fn next(responses: &mut Incoming) -> Result<WatchResponse, RequestFailure> {
    let response: WatchResponse = responses.next().await?;
    if response.canceled {
        return Err(RequestFailure::Refused(format!(
            "the watch was canceled (compact revision {}): {}",
            response.compact_revision, response.cancel_reason
        )));
    }
    Ok(response)
}

/// The writes whose event has not reached all API servers.
///
/// The key and its previous revision identify a write, so an event without the right `prev_kv` counts as missing.
pub(super) struct Deliveries {
    api_servers: usize,
    pending: RefCell<HashMap<(Bytes, i64), Delivery>>,
}

struct Delivery {
    due: Instant,
    /// One bit for each API server that lacks the event.
    missing: u64,
}

impl Deliveries {
    pub(super) fn new(api_servers: usize) -> Deliveries {
        Deliveries {
            api_servers,
            pending: RefCell::default(),
        }
    }

    pub(super) fn expect(&self, key: Bytes, previous_revision: i64, due: Instant) {
        let missing = (1 << self.api_servers) - 1;
        let mut pending = self.pending.borrow_mut();
        pending.insert((key, previous_revision), Delivery { due, missing });
    }

    /// Records the lag of an event at one API server.
    pub(super) fn receive(&self, api_server: usize, event: &Event, lag: &Series) {
        let Some(kv) = &event.kv else { return };
        let previous = event.prev_kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let write = (kv.key.clone(), previous);
        let mut pending = self.pending.borrow_mut();
        if let Some(delivery) = pending.get_mut(&write)
            && delivery.missing & (1 << api_server) != 0
        {
            lag.record(delivery.due, Ok(()));
            delivery.missing &= !(1 << api_server);
            if delivery.missing == 0 {
                pending.remove(&write);
            }
        }
    }

    /// Records a failure for each overdue write, and returns the number of writes that remain pending.
    pub(super) fn expire(&self, now: Instant, lag: &Series) -> usize {
        let mut pending = self.pending.borrow_mut();
        for ((key, _), _) in pending.extract_if(|_, write| write.due + DELIVERY_TIMEOUT <= now) {
            let (key, limit) = (String::from_utf8_lossy(&key), DELIVERY_TIMEOUT.as_secs());
            lag.fail(&format!("no event for {key} within {limit} s"));
        }
        pending.len()
    }
}

#[cfg(test)]
mod tests {
    use caucus_etcd_wire::mvccpb::KeyValue;

    use super::*;
    use crate::kubernetes::schedule::Schedule;

    #[test]
    fn a_write_fails_unless_every_api_server_receives_it_with_prev_kv() {
        let kv = |mod_revision| KeyValue {
            key: "k".into(),
            mod_revision,
            ..KeyValue::default()
        };
        let complete = Some(kv(5));
        for (second_server, prev_kv, failures) in [
            (1, complete.clone(), 0),
            (0, complete.clone(), 1),
            (1, None, 1),
        ] {
            let lag = Schedule::begin(Duration::ZERO).watch_lag;
            let (deliveries, due) = (Deliveries::new(2), Instant::now());
            deliveries.expect("k".into(), 5, due);
            for (server, prev_kv) in [(0, complete.clone()), (second_server, prev_kv)] {
                let event = Event {
                    kv: Some(kv(6)),
                    prev_kv,
                    ..Event::default()
                };
                deliveries.receive(server, &event, &lag);
            }
            assert_eq!(deliveries.expire(due, &lag) as u64, failures);
            assert_eq!(deliveries.expire(due + DELIVERY_TIMEOUT, &lag), 0);
            assert_eq!(lag.tally.borrow().errors, failures);
        }
    }
}
