//! The requests that topics send to their group, for a topic in the layout of all releases.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{Item, List, Listed, OpResponse, Ranged, Record, Txn, TxnDone, Write};
use caucus_api::txn::{TxnBuilder, reads_only};
use caucus_api::{Failure, ReplyBody, RequestBody, TxnOp, TxnOpResponse, WriteAction};
use caucus_frontend::Accessor;
use caucus_node_client::AuthCache;
use caucus_recipes::topics::{
    self, Policy, StartOffset, Subscription, TopicDelivery, TopicGeneration,
};
use prost::Message;
use tokio::time::Instant;

use crate::cancellations::{CallbackGroups, router};
use crate::disconnects::requests::{exchange, server};

const GENERATION: u64 = 3;

/// A topic of 2,000 messages that records its writes, and applies only those of trimming.
#[derive(Default)]
struct CountedTopic {
    items: Vec<Item>,
    /// The first key of each listing.
    listing_starts: Vec<Bytes>,
    listed_keys: usize,
    listed_values: usize,
    writes: Vec<Txn>,
    txns: usize,
    /// The number of the transaction that fails, counted from 1.
    failing_txn: usize,
}

impl CountedTopic {
    fn start(batch_messages: usize) -> (Accessor, Arc<Mutex<CountedTopic>>, Instant) {
        let mut topic = CountedTopic::default();
        for offset in (0..2000).step_by(batch_messages) {
            topic.set(&batch_name(offset), &b"\x0a\x00".repeat(batch_messages));
        }
        topic.set("b", b"4000");
        topic.set("n", b"2000");
        topic.set("p", br#"{"messages_max": 1999}"#);
        let topic = Arc::new(Mutex::new(topic));
        let (shared, open) = (topic.clone(), Mutex::default());
        let respond = move |request: RequestBody| match request {
            RequestBody::List(list) => Some(shared.lock().unwrap().list(&list)),
            RequestBody::Write(write) => match Write::decode(write).unwrap().action {
                Some(WriteAction::Txn(txn)) => Some(shared.lock().unwrap().execute(txn)),
                _ => None,
            },
            _ => None,
        };
        let router = router(Arc::new(CallbackGroups { respond, open }), || ());
        let accessor = Accessor::new(router, AuthCache::without_users(), None);
        (accessor, topic, Instant::now() + Duration::from_secs(20))
    }

    fn set(&mut self, name: &str, value: &[u8]) {
        let item = Item {
            key: key(name),
            record: Some(Record {
                create_revision: GENERATION,
                // An older retention state would be stale. A newer batch than the reply would repeat its listing.
                mod_revision: if name == "r" { GENERATION } else { 0 },
                value: value.to_vec().into(),
                ..Record::default()
            }),
        };
        match self.items.binary_search_by(|it| it.key.cmp(&item.key)) {
            Ok(at) => self.items[at] = item,
            Err(at) => self.items.insert(at, item),
        }
    }

    /// Stores a retention state, and keeps the batches from the offset `stored`.
    fn set_first(&mut self, first: usize, stored: usize) {
        let state = format!(
            r#"{{"first": {first}, "bytes": {}, "first_time_ms": 0}}"#,
            2 * first
        );
        self.set("r", state.as_bytes());
        let removed = key("m/")..key(&batch_name(stored));
        self.items.retain(|it| !removed.contains(&it.key));
    }

    fn apply_trim(&mut self, txn: &Txn) {
        for step in &txn.then {
            match &step.operation {
                Some(TxnOp::Remove(remove)) => {
                    let removed = &remove.span.as_ref().unwrap().start;
                    self.items.retain(|it| it.key != *removed);
                }
                Some(TxnOp::Place(place)) if place.key == key("r") => {
                    self.set("r", &place.put.as_ref().unwrap().value);
                }
                _ => {}
            }
        }
    }

    fn list(&mut self, list: &List) -> ReplyBody {
        let mut found = self
            .items
            .iter()
            .filter(|it| it.key >= list.start && it.key < list.end);
        let items = Vec::from_iter(found.by_ref().take(list.limit as usize).cloned());
        let more = found.next().is_some();
        self.listing_starts.push(list.start.clone());
        self.listed_keys += items.len();
        self.listed_values += usize::from(!list.keys_only) * items.len();
        ReplyBody::Listed(Listed {
            items,
            more,
            ..Listed::default()
        })
    }

    fn execute(&mut self, txn: Txn) -> ReplyBody {
        self.txns += 1;
        if self.txns == self.failing_txn {
            return ReplyBody::Error(Failure::Invalid("x".to_owned()).into());
        }
        let mut done = TxnDone {
            revision: 5,
            path: vec![true],
            ..TxnDone::default()
        };
        for step in &txn.then {
            let mut ranged = Ranged::default();
            if let Some(TxnOp::Range(range)) = &step.operation {
                let key = &range.span.as_ref().unwrap().start;
                ranged
                    .items
                    .extend(self.items.iter().find(|it| it.key == *key).cloned());
            }
            let response = Some(TxnOpResponse::Ranged(ranged));
            done.responses.push(OpResponse { response });
        }
        if !reads_only(&txn) {
            self.apply_trim(&txn);
            self.writes.push(txn);
        }
        ReplyBody::Txn(done)
    }
}

fn key(name: &str) -> Bytes {
    format!("/@topic/t/{name}").into()
}

fn batch_name(offset: usize) -> String {
    format!("m/{offset:020}")
}

/// Trims a topic to its stored policy, and returns the first retained offset.
async fn trim(accessor: &Accessor, deadline: Instant) -> u64 {
    let policy = Policy::default();
    let changed = topics::set_policy(accessor, "t", &policy, None, deadline);
    changed.await.unwrap();
    topics::show(accessor, "t", deadline).await.unwrap().first
}

#[tokio::test]
async fn trimming_reads_in_proportion_to_its_removals_for_every_limit() {
    // The removed batches, and the resulting numbers of listed batches and of listings.
    let cases = [(0, 2, 1), (1, 2, 1), (2, 4, 2), (20, 32, 5), (768, 771, 11)];
    for (removed, listed, listings) in cases {
        let (first, kept) = (100 + removed, 1900 - removed);
        for policy in [
            format!(r#"{{"messages_max": {kept}}}"#),
            format!(r#"{{"bytes_max": {}}}"#, 2 * kept),
            r#"{"age_seconds_max": 60}"#.to_owned(),
        ] {
            let (accessor, topic, deadline) = CountedTopic::start(1);
            {
                let mut topic = topic.lock().unwrap();
                topic.set_first(100, 100);
                topic.set("p", policy.as_bytes());
                // This batch has a time in the future, and the others have the time 0.
                topic.set(
                    &batch_name(first),
                    b"\x0a\x00\x10\xff\xff\xff\xff\xff\xff\x7f",
                );
            }
            assert_eq!(trim(&accessor, deadline).await, first as u64, "{policy}");
            let topic = topic.lock().unwrap();
            let counts = (topic.listed_values, topic.listing_starts.len());
            assert_eq!(counts, (listed, listings), "{policy}: {removed}");
            assert_eq!(topic.listing_starts[0], key(&batch_name(100)));
            assert_eq!(topic.items[1].key, key(&batch_name(first)));
        }
    }
}

#[tokio::test]
async fn trimming_keeps_the_newest_publication() {
    let (accessor, topic, deadline) = CountedTopic::start(400);
    topic.lock().unwrap().set("p", br#"{"messages_max": 1}"#);
    assert_eq!(trim(&accessor, deadline).await, 1600);
}

#[tokio::test]
async fn trimming_removes_the_messages_below_a_stale_retention_state() {
    let (accessor, topic, deadline) = CountedTopic::start(1);
    topic.lock().unwrap().set_first(100, 0);
    topic.lock().unwrap().set("p", br#"{"messages_max": 1800}"#);
    assert_eq!(trim(&accessor, deadline).await, 200);
    assert_eq!(topic.lock().unwrap().items[1].key, key(&batch_name(200)));
}

#[tokio::test]
async fn a_read_searches_below_the_first_offset_only_if_that_is_inside_a_batch() {
    for (first, lowest_start) in [(1200, 1200), (1300, 350)] {
        let (accessor, topic, deadline) = CountedTopic::start(400);
        topic.lock().unwrap().set_first(first, 1200);
        let (from, any) = (StartOffset::Offset(1350), TopicGeneration::ANY);
        let page = topics::page(&accessor, "t", from, any, (1, 1 << 20), deadline);
        assert_eq!(page.await.unwrap().messages[0].offset, 1350);
        let lowest = topic.lock().unwrap().listing_starts.iter().min().cloned();
        assert_eq!(lowest, Some(key(&batch_name(lowest_start))));
    }
}

#[tokio::test]
async fn a_read_loads_only_the_publication_that_it_returns() {
    for (batch_messages, offset, keys) in [(1, 0, 1), (1, 1999, 1), (2, 1501, 6), (1000, 1999, 2)] {
        let (accessor, topic, deadline) = CountedTopic::start(batch_messages);
        let from = StartOffset::Offset(offset);
        let page = topics::page(
            &accessor,
            "t",
            from,
            TopicGeneration::ANY,
            (1, 1 << 20),
            deadline,
        );
        let page = page.await.unwrap();
        assert_eq!((page.messages[0].offset, page.after), (offset, offset + 1));
        assert_eq!(page.generation.0, GENERATION);
        let topic = topic.lock().unwrap();
        assert_eq!((topic.listed_keys, topic.listed_values), (keys, 1));
    }
}

#[tokio::test]
async fn a_subscription_reads_a_backlog_once_and_in_bounded_steps() {
    let (accessor, topic, deadline) = CountedTopic::start(400);
    let opened = Subscription::open(&accessor, "t", StartOffset::First, deadline);
    let (mut subscription, mut delivered) = (opened.await.unwrap(), 0);
    while delivered < 2000 {
        let TopicDelivery::Messages(messages) = subscription.next().await.unwrap() else {
            panic!("the subscription has a gap at {delivered}");
        };
        assert!(messages.len() <= 250);
        assert!(topic.lock().unwrap().listed_values * 400 <= delivered + 1200);
        delivered += messages.len();
        assert_eq!(subscription.position().offset, delivered as u64);
    }
    assert_eq!(topic.lock().unwrap().listed_keys, 5);
}

#[tokio::test]
async fn a_policy_a_trim_and_a_new_consumer_compare_the_generation() {
    let (accessor, topic, deadline) = CountedTopic::start(1);
    topics::set_policy(&accessor, "t", &Policy::default(), None, deadline)
        .await
        .unwrap();
    topics::create_consumer(&accessor, "t", "c", StartOffset::Last, false, deadline)
        .await
        .unwrap();
    let guard = TxnBuilder::new()
        .if_created(&"/@topic/t/n".into(), GENERATION)
        .build();
    let topic = topic.lock().unwrap();
    let guarded = topic
        .writes
        .iter()
        .map(|txn| txn.compares.starts_with(&guard.compares));
    assert_eq!(Vec::from_iter(guarded), [true; 3]);
}

#[tokio::test]
async fn a_failed_read_does_not_deny_the_change_of_a_policy() {
    let request = "PUT /v1/topics/t HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
                   content-type: application/json\r\ncontent-length: 2\r\n\r\n{}";
    let mut last_txn = 0;
    for expected in ["HTTP/1.1 200", r#""outcome":"unknown""#] {
        let (accessor, topic, _) = CountedTopic::start(1);
        topic.lock().unwrap().failing_txn = last_txn;
        let response = exchange(&server(&accessor), request, None).await.unwrap();
        assert!(response.contains(expected), "{response}");
        last_txn = topic.lock().unwrap().txns;
    }
}
