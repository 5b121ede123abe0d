//! The requests that topics send to their group, for a topic in the layout of all releases and below format level 13.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use caucus_api::shard::{Answer, Item, List, Listed, Problem, Ranged, Record, Txn, TxnDone, Write};
use caucus_api::txn::{TxnBuilder, reads_only};
use caucus_api::{Failure, ProblemKind, ReplyBody, RequestBody, TxnOp, TxnOpAnswer, WriteAction};
use caucus_client::AuthCache;
use caucus_frontend::Frontend;
use caucus_recipes::topics::{
    self, Policy, StartOffset, Subscription, TopicDelivery, TopicGeneration,
};
use prost::Message;
use tokio::time::Instant;

use crate::cancellations::{CallbackGroups, router};
use crate::disconnects::requests::{exchange, server};

const GENERATION: u64 = 3;

/// A topic of 2,000 messages that records its writes without applying them.
#[derive(Default)]
struct CountedTopic {
    items: Vec<Item>,
    listed_keys: usize,
    listed_values: usize,
    writes: Vec<Txn>,
    refuses_next_txn: bool,
    txns: usize,
    /// The number of the transaction that fails, counted from 1.
    failing_txn: usize,
}

impl CountedTopic {
    fn start(batch_messages: usize) -> (Frontend, Arc<Mutex<CountedTopic>>, Instant) {
        let mut topic = CountedTopic::default();
        for offset in (0..2000).step_by(batch_messages) {
            topic.add(
                &format!("m/{offset:020}"),
                &b"\x0a\x00".repeat(batch_messages),
            );
        }
        topic.add("n", b"2000");
        topic.add("p", br#"{"messages_max": 1999}"#);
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
        let frontend = Frontend::new(router, AuthCache::without_users(), None);
        (frontend, topic, Instant::now() + Duration::from_secs(20))
    }

    fn add(&mut self, name: &str, value: &[u8]) {
        self.items.push(Item {
            key: format!("/@topic/t/{name}").into(),
            record: Some(Record {
                create_revision: GENERATION,
                value: value.to_vec().into(),
                ..Record::default()
            }),
        });
    }

    fn list(&mut self, list: &List) -> ReplyBody {
        let mut found = self
            .items
            .iter()
            .filter(|it| it.key >= list.start && it.key < list.end);
        let items = Vec::from_iter(found.by_ref().take(list.limit as usize).cloned());
        let more = found.next().is_some();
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
            let answer = Some(TxnOpAnswer::Ranged(ranged));
            done.answers.push(Answer { answer });
        }
        if std::mem::take(&mut self.refuses_next_txn) {
            let kind = ProblemKind::TooManyBytes as i32;
            done.problem = Some(Problem { operation: 0, kind });
        } else if !reads_only(&txn) {
            self.writes.push(txn);
        }
        ReplyBody::Txn(done)
    }
}

#[tokio::test]
async fn a_read_loads_only_the_publication_that_it_returns() {
    for (batch_messages, offset, keys) in [(1, 0, 1), (1, 1999, 1), (2, 1501, 6), (1000, 1999, 2)] {
        let (frontend, topic, deadline) = CountedTopic::start(batch_messages);
        let from = StartOffset::Offset(offset);
        let page = topics::page(
            &frontend,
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
    let (frontend, topic, deadline) = CountedTopic::start(400);
    let opened = Subscription::open(&frontend, "t", StartOffset::First, deadline);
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
    let (frontend, topic, deadline) = CountedTopic::start(1);
    topics::set_policy(&frontend, "t", &Policy::default(), None, deadline)
        .await
        .unwrap();
    topics::create_consumer(&frontend, "t", "c", StartOffset::Last, false, deadline)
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
async fn a_large_deletion_writes_no_tombstone_below_its_format_level() {
    let (frontend, topic, deadline) = CountedTopic::start(1);
    topic.lock().unwrap().refuses_next_txn = true;
    topics::remove(&frontend, "t", deadline).await.unwrap();
    let topic = topic.lock().unwrap();
    let steps = topic.writes.iter().flat_map(|txn| &txn.then);
    let removed = steps.map(|step| match &step.operation {
        Some(TxnOp::Remove(remove)) => remove.span.clone().unwrap().start,
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(removed), ["/@topic/t/m/", "/@topic/t/"]);
}

#[tokio::test]
async fn a_failed_read_does_not_deny_the_change_of_a_policy() {
    let request = "PUT /v1/topics/t HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
                   content-type: application/json\r\ncontent-length: 2\r\n\r\n{}";
    let mut last_txn = 0;
    for expected in ["HTTP/1.1 200", r#""outcome":"unknown""#] {
        let (frontend, topic, _) = CountedTopic::start(1);
        topic.lock().unwrap().failing_txn = last_txn;
        let response = exchange(&server(&frontend), request, None).await.unwrap();
        assert!(response.contains(expected), "{response}");
        last_txn = topic.lock().unwrap().txns;
    }
}
