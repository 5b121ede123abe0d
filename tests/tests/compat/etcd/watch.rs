//! etcd's Watch service: the same exchange against a real etcd and against Caucus, and `etcdctl watch`.

mod compacted;
mod leader;

use std::time::Duration;

use caucus_etcd_wire::NO_WATCH;
use caucus_etcd_wire::OpRequest;
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::watch_client::WatchClient;
use caucus_etcd_wire::etcdserverpb::watch_create_request::FilterType;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, RequestOp, TxnRequest, WatchCancelRequest,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use caucus_etcd_wire::mvccpb::{Event, KeyValue};
use caucus_tests::{DevCluster, Options};
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::etcd::requests::put;
use crate::etcd::{node, real_etcd, run};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// A watch stream and a client that writes.
struct WatchExchange {
    kv: KvClient<Channel>,
    request_sender: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    /// The revisions of the writes so far.
    revisions: Vec<i64>,
    /// A transcript of all responses, with each revision replaced by the index of its write.
    transcript: Vec<String>,
}

impl WatchExchange {
    async fn begin(channel: Channel) -> WatchExchange {
        let (request_sender, request_receiver) = mpsc::unbounded_channel();
        let mut watch = WatchClient::new(channel.clone());
        // A real etcd responds to the call only after it has received a request.
        let first = WatchRequest {
            request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
        };
        request_sender.send(first).expect("a stream");
        let request_receiver =
            futures::stream::unfold(request_receiver, |mut request_receiver| async move {
                let request = request_receiver.recv().await?;
                Some((request, request_receiver))
            });
        let responses = watch.watch(request_receiver).await;
        let mut exchange = WatchExchange {
            kv: KvClient::new(channel),
            request_sender,
            responses: responses.expect("a stream").into_inner(),
            revisions: Vec::new(),
            transcript: Vec::new(),
        };
        exchange.next().await;
        exchange
    }

    fn send_request(&self, request: RequestUnion) {
        let request = WatchRequest {
            request_union: Some(request),
        };
        self.request_sender
            .send(request)
            .expect("the stream is open");
    }

    async fn next(&mut self) -> WatchResponse {
        let next = tokio::time::timeout(RESPONSE_TIMEOUT, self.responses.message()).await;
        let next =
            next.unwrap_or_else(|_| panic!("no further response after {:#?}", self.transcript));
        next.expect("the stream failed")
            .expect("the stream ended unexpectedly")
    }

    /// Records a response that carries no events.
    async fn note(&mut self, what: &str) -> WatchResponse {
        let response = self.next().await;
        let note = format!(
            "{what}: id {} created {} canceled {} reason {:?} compacted {} events {}",
            response.watch_id,
            response.created,
            response.canceled,
            response.cancel_reason,
            response.compact_revision > 0,
            response.events.len(),
        );
        self.transcript.push(note);
        response
    }

    /// Records `count` events of a watch. The events of one revision must arrive in one response.
    async fn note_events(&mut self, what: &str, count: usize) {
        let mut last = 0;
        let mut seen = 0;
        while seen < count {
            let response = self.next().await;
            let header = response.header.expect("a header").revision;
            assert!(!response.events.is_empty(), "{response:?}");
            seen += response.events.len();
            let events: Vec<Event> = response.events;
            for event in &events {
                let kv = event.kv.as_ref().expect("a key");
                assert!(
                    kv.mod_revision > last,
                    "a revision is split across responses: {event:?}"
                );
                assert!(header >= kv.mod_revision);
                let note = format!(
                    "{what} {}: {:?} {} before {}",
                    response.watch_id,
                    event.r#type(),
                    self.shown(kv),
                    event
                        .prev_kv
                        .as_ref()
                        .map_or("-".into(), |kv| self.shown(kv)),
                );
                self.transcript.push(note);
            }
            let newest = events.last().and_then(|event| event.kv.as_ref());
            last = newest.map_or(0, |kv| kv.mod_revision);
        }
        assert_eq!(seen, count, "{:#?}", self.transcript);
    }

    fn shown(&self, kv: &KeyValue) -> String {
        let number = |revision| match revision {
            0 => "none".to_owned(),
            known => match self.revisions.iter().position(|other| *other == known) {
                Some(number) => number.to_string(),
                None => format!("unknown {known}"),
            },
        };
        format!(
            "{}={} mod {} create {} version {}",
            String::from_utf8_lossy(&kv.key),
            String::from_utf8_lossy(&kv.value),
            number(kv.mod_revision),
            number(kv.create_revision),
            kv.version,
        )
    }

    fn wrote(&mut self, header: Option<caucus_etcd_wire::etcdserverpb::ResponseHeader>) {
        self.revisions.push(header.expect("a header").revision);
    }

    async fn put(&mut self, key: &str, value: &str) {
        let put = self.kv.put(put(key, value)).await.expect("a put");
        self.wrote(put.into_inner().header);
    }

    async fn delete(&mut self, key: &str) {
        let request = DeleteRangeRequest {
            key: key.to_owned().into(),
            ..DeleteRangeRequest::default()
        };
        let deleted = self.kv.delete_range(request).await.expect("a delete");
        self.wrote(deleted.into_inner().header);
    }

    async fn put_both(&mut self, keys: [&str; 2], value: &str) {
        let success = keys.map(|key| RequestOp {
            request: Some(OpRequest::RequestPut(put(key, value))),
        });
        let request = TxnRequest {
            success: success.into(),
            ..TxnRequest::default()
        };
        let done = self.kv.txn(request).await.expect("a transaction");
        self.wrote(done.into_inner().header);
    }
}

/// Returns a watch of the range from `/w/` to `/w0`, exclusive.
fn prefix() -> WatchCreateRequest {
    WatchCreateRequest {
        key: "/w/".into(),
        range_end: "/w0".into(),
        ..WatchCreateRequest::default()
    }
}

fn cancel(watch_id: i64) -> RequestUnion {
    RequestUnion::CancelRequest(WatchCancelRequest { watch_id })
}

async fn exchange(channel: Channel) -> Vec<String> {
    let mut exchange = WatchExchange::begin(channel).await;
    exchange.send_request(RequestUnion::CreateRequest(prefix()));
    exchange.note("all").await;
    exchange.put("/w/1/a", "1").await;
    exchange.put("/w/2/b", "2").await;
    exchange.put("/x/other", "-").await;
    exchange.put_both(["/w/3/c", "/w/1/a"], "both").await;
    exchange.delete("/w/1/a").await;
    exchange.note_events("all", 5).await;

    let twice = WatchCreateRequest {
        watch_id: 7,
        ..prefix()
    };
    exchange.send_request(cancel(0));
    exchange.note("cancel").await;
    exchange.send_request(cancel(99));
    exchange.send_request(RequestUnion::CreateRequest(WatchCreateRequest {
        start_revision: exchange.revisions[1],
        prev_kv: true,
        ..twice.clone()
    }));
    exchange.note("historical").await;
    exchange.note_events("historical", 4).await;
    exchange.send_request(RequestUnion::CreateRequest(twice));
    exchange.note("the same id").await;
    exchange.send_request(cancel(7));
    exchange.note("cancel").await;

    exchange.send_request(RequestUnion::CreateRequest(WatchCreateRequest {
        key: "b".into(),
        range_end: "a".into(),
        ..WatchCreateRequest::default()
    }));
    exchange.note("an empty range").await;
    exchange.send_request(RequestUnion::CreateRequest(WatchCreateRequest {
        start_revision: exchange.revisions[0],
        filters: vec![FilterType::Noput as i32],
        prev_kv: true,
        ..prefix()
    }));
    exchange.note("deletes").await;
    exchange.note_events("deletes", 1).await;
    exchange.send_request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let mark = exchange.note("progress").await;
    assert!(mark.header.expect("a header").revision >= exchange.revisions[4]);

    watch_one_key_and_compacted_history(&mut exchange).await;
    exchange.transcript
}

async fn watch_one_key_and_compacted_history(exchange: &mut WatchExchange) {
    let one = WatchCreateRequest {
        key: "/w/2/b".into(),
        filters: vec![FilterType::Nodelete as i32],
        ..WatchCreateRequest::default()
    };
    exchange.send_request(RequestUnion::CreateRequest(one));
    exchange.note("one key").await;
    exchange.put("/w/2/b0", "not that").await;
    exchange.put("/w/2/b", "3").await;
    exchange.note_events("one key", 1).await;

    // Do not compact at the revision of the deletion, whose event etcd before 3.4.36 loses.
    let compact = CompactionRequest {
        revision: exchange.revisions[3],
        ..CompactionRequest::default()
    };
    exchange.kv.compact(compact).await.expect("a compaction");
    exchange.send_request(RequestUnion::CreateRequest(WatchCreateRequest {
        start_revision: exchange.revisions[1],
        ..prefix()
    }));
    exchange.note("below the compacted revision").await;
    let ended = exchange.note("below the compacted revision").await;
    assert_eq!(ended.compact_revision, exchange.revisions[3]);
    exchange.send_request(RequestUnion::CreateRequest(WatchCreateRequest {
        start_revision: exchange.revisions[3],
        ..prefix()
    }));
    exchange.note("the compacted revision").await;
    exchange.note_events("the compacted revision", 5).await;
}

#[test]
fn watch_exchange_matches_etcd() {
    let cluster = DevCluster::start(Options::nodes(3));
    let ours = run(async { exchange(node(&cluster, 2)).await });
    let Some(etcd) = real_etcd() else {
        return;
    };
    let theirs = run(async { exchange(etcd.channel()).await });
    assert_eq!(ours, theirs);
}

/// A client applies a progress notification to all watches that exist at that time, and would resume from its revision.
#[test]
fn progress_notification_covers_all_watches() {
    const PAST: usize = 300;
    let cluster = DevCluster::start(Options::nodes(3));
    run(async {
        let mut exchange = WatchExchange::begin(node(&cluster, 1)).await;
        let mut first = None;
        for number in 0..PAST {
            let written = exchange.kv.put(put("/past/a", number.to_string())).await;
            let header = written.expect("the put failed").into_inner().header;
            first.get_or_insert(header.expect("a header").revision);
        }
        let progress = || RequestUnion::ProgressRequest(WatchProgressRequest {});
        for watch_id in 1..20 {
            let from_the_first = WatchCreateRequest {
                key: "/past/a".into(),
                start_revision: first.expect("the first write has a revision"),
                watch_id,
                ..WatchCreateRequest::default()
            };
            exchange.send_request(progress());
            exchange.send_request(RequestUnion::CreateRequest(from_the_first));
            exchange.send_request(progress());
            let (mut created, mut event_count, mut marks) = (false, 0, 0);
            while event_count < PAST || marks < 2 {
                let response = exchange.next().await;
                created |= response.created;
                event_count += response.events.len();
                if response.watch_id == NO_WATCH {
                    marks += 1;
                    assert!(
                        !created || event_count == PAST,
                        "only {event_count} of {PAST} events arrived before the progress notification"
                    );
                }
            }
            exchange.send_request(cancel(watch_id));
            assert!(exchange.next().await.canceled);
        }
    });
}
