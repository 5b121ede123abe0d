//! Tests of range deletions that are too large for one transaction.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::compare::Target;
use caucus_api::shard::{
    Item, List, Listed, OpResponse, Problem, Record, Removed, Span, Txn, TxnDone, Write,
};
use caucus_api::txn::TxnBuilder;
use caucus_api::{Failure, ProblemKind, ReplyBody, RequestBody, TxnOp, TxnOpResponse, WriteAction};
use caucus_router::{Error, IdempotencyKey, Reason, Router};
use futures::FutureExt as _;
use prost::Message;
use tokio::time::{Instant, sleep, timeout};

use crate::cancellations::{CallbackGroups, router};
use crate::support::groups::REMOVED_MAX;

const KEYS: usize = 2 * REMOVED_MAX + 17;
/// The revision of the oracle and of all transactions.
const START: u64 = 5;
const LIMIT: Duration = Duration::from_secs(10);

/// One directory, with the create revision of each key.
#[derive(Default)]
struct ChunkedDirectory {
    keys: BTreeMap<Bytes, u64>,
    snapshot: BTreeMap<Bytes, u64>,
    fingerprints: HashMap<u64, u64>,
    /// The number of keys that a writer appends after each transaction.
    write_rate: usize,
    written: usize,
    /// Whether the group is down from the end of the first chunk.
    fails: bool,
    /// Whether the group refuses writes from the end of the first chunk, so that the router retries them.
    is_leaderless: bool,
}

fn key(name: impl std::fmt::Display) -> Bytes {
    format!("/one/place/{name}").into()
}

impl ChunkedDirectory {
    fn within(&self, span: &Span) -> Vec<Bytes> {
        let keys = self.keys.keys();
        let keys = keys.filter(|key| **key == span.start || (&span.start..&span.end).contains(key));
        keys.cloned().collect()
    }

    fn execute(&mut self, txn: &Txn, done: &mut TxnDone) {
        let holds = txn.compares.iter().all(|compare| {
            let Some(Target::CreateRevision(bound)) = compare.target else {
                panic!("unexpected comparison");
            };
            let keys = self.within(compare.span.as_ref().unwrap());
            keys.iter().all(|key| self.keys[key] < bound as u64)
        });
        done.path.push(holds);
        for operation in txn.then.iter().filter(|_| holds) {
            match operation.operation.as_ref().unwrap() {
                TxnOp::Txn(inner) => self.execute(inner, done),
                TxnOp::Remove(remove) => {
                    let keys = self.within(remove.span.as_ref().unwrap());
                    if keys.len() > REMOVED_MAX {
                        let kind = ProblemKind::TooManyKeys as i32;
                        done.problem = Some(Problem { operation: 0, kind });
                        return;
                    }
                    self.keys.retain(|key, _| keys.binary_search(key).is_err());
                    done.responses.push(removed(keys.len()));
                }
                other => panic!("unexpected operation {other:?}"),
            }
        }
    }

    fn write(&mut self, write: Write) -> ReplyBody {
        let (Some(id), Some(WriteAction::Txn(txn))) = (write.id, write.action) else {
            panic!("unexpected write");
        };
        let known = self.fingerprints.get(&id.sequence);
        if known.is_some_and(|known| *known != write.fingerprint) {
            return ReplyBody::Error(Failure::IdempotencyKeyReused.into());
        }
        let mut done = TxnDone {
            revision: START,
            ..TxnDone::default()
        };
        self.execute(&txn, &mut done);
        if done.problem.is_none() {
            self.fingerprints.insert(id.sequence, write.fingerprint);
        }
        for _ in 0..self.write_rate {
            self.written += 1;
            assert!(self.written < 100 * KEYS, "the deletion does not end");
            let appended = key(format!("z{:06}", self.written));
            self.keys.insert(appended, START + 1);
        }
        ReplyBody::Txn(done)
    }

    fn list(&self, list: &List) -> ReplyBody {
        let keys = match list.revision {
            0 => &self.keys,
            _ => &self.snapshot,
        };
        let keys = keys.range(list.start.clone()..);
        let keys = keys.filter(|(_, at)| list.filter.is_none_or(|it| **at <= it.create_max));
        let mut items = keys.map(|(key, _)| Item {
            key: key.clone(),
            record: Some(Record::default()),
        });
        ReplyBody::Listed(Listed {
            items: items.by_ref().take(list.limit as usize).collect(),
            more: items.next().is_some(),
            ..Listed::default()
        })
    }
}

fn removed(count: usize) -> OpResponse {
    let response = Some(TxnOpResponse::Removed(Removed {
        count: count as u64,
        ..Removed::default()
    }));
    OpResponse { response }
}

fn filled() -> (Router, Arc<Mutex<ChunkedDirectory>>) {
    let keys = BTreeMap::from_iter((0..KEYS).map(|n| (key(n), 1)));
    let directory = Arc::new(Mutex::new(ChunkedDirectory {
        snapshot: keys.clone(),
        keys,
        ..ChunkedDirectory::default()
    }));
    let shared = directory.clone();
    let respond = move |body: RequestBody| {
        let mut directory = shared.lock().unwrap();
        match body {
            _ if directory.fails && directory.keys.len() < KEYS => None,
            RequestBody::Write(_) if directory.is_leaderless && directory.keys.len() < KEYS => {
                Some(ReplyBody::Error(Failure::NotLeader { leader: None }.into()))
            }
            RequestBody::Write(write) => Some(directory.write(Write::decode(write).unwrap())),
            RequestBody::List(list) => Some(directory.list(&list)),
            _ => None,
        }
    };
    let open = Mutex::default();
    let groups = Arc::new(CallbackGroups { respond, open });
    (router(groups, || ()), directory)
}

/// With a `body`, the request has an idempotency key.
async fn delete(router: &Router, body: Option<&str>) -> Result<Vec<OpResponse>, Error> {
    let name = body.map(|body| IdempotencyKey::new(&[], b"once", &[body.as_bytes()]));
    let txn = TxnBuilder::new().remove_below(&key("")).build();
    let transacted = router.txn(txn, name, Instant::now() + LIMIT).await?;
    Ok(transacted.done.responses)
}

#[tokio::test]
async fn a_large_range_is_deleted_in_chunks() {
    let (router, directory) = filled();
    let outside = Bytes::from("/one/planet");
    directory.lock().unwrap().keys.insert(outside, START + 1);
    assert_eq!(delete(&router, None).await.unwrap(), [removed(KEYS)]);
    assert_eq!(directory.lock().unwrap().keys.len(), 1);
    assert_eq!(delete(&router, None).await.unwrap(), [removed(0)]);
}

#[tokio::test]
async fn a_repeated_large_deletion_spares_later_keys_and_reports_the_whole_count() {
    let (router, directory) = filled();
    assert_eq!(delete(&router, Some("a")).await.unwrap(), [removed(KEYS)]);
    // The old keys stand for the remainder after a crash.
    let keys = [(key(1), 1), (key(2), START + 1), (key(3), 1)];
    directory.lock().unwrap().keys.extend(keys);
    for _ in 0..2 {
        assert_eq!(delete(&router, Some("a")).await.unwrap(), [removed(KEYS)]);
        assert!(directory.lock().unwrap().keys.keys().eq([&key(2)]));
    }
    let other = delete(&router, Some("b")).await.unwrap_err();
    assert_eq!(other.reason, Reason::IdempotencyKeyReused);
}

#[tokio::test]
async fn a_large_deletion_ends_under_a_faster_writer() {
    for body in [None, Some("a")] {
        let (router, directory) = filled();
        directory.lock().unwrap().write_rate = REMOVED_MAX + 1;
        delete(&router, body).await.unwrap();
        let directory = directory.lock().unwrap();
        assert!(directory.keys.values().all(|at| *at > START));
    }
}

#[tokio::test]
async fn an_abandoned_large_deletion_continues_and_spares_later_keys() {
    let (router, directory) = filled();
    // The groups respond at once, so the first poll ends where the request waits for its task.
    assert!(delete(&router, None).now_or_never().is_none());
    directory.lock().unwrap().keys.insert(key(7), START + 1);
    let left = || Vec::from_iter(directory.lock().unwrap().keys.keys().cloned());
    let finished = async {
        while left().len() > 1 {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(LIMIT, finished).await.expect("the task continues");
    assert_eq!(left(), [key(7)]);
}

#[tokio::test(start_paused = true)]
async fn a_large_deletion_outlasts_an_outage_of_its_group() {
    for body in [None, Some("a")] {
        let (router, directory) = filled();
        let outage = 3 * router.options().timeout_max;
        directory.lock().unwrap().fails = true;
        delete(&router, body).await.unwrap_err();
        sleep(outage).await;
        directory.lock().unwrap().keys.insert(key("new"), START + 1);
        directory.lock().unwrap().fails = false;
        sleep(outage).await;
        assert!(directory.lock().unwrap().keys.keys().eq([&key("new")]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_chunk_that_outlasts_its_request_spares_later_keys() {
    let (router, directory) = filled();
    directory.lock().unwrap().is_leaderless = true;
    let abandoned = timeout(Duration::from_millis(200), delete(&router, None)).await;
    assert!(abandoned.is_err());
    // The client repeats the deletion through another node, and creates the keys again.
    let recreated = BTreeMap::from_iter((0..KEYS).map(|n| (key(n), START + 1)));
    directory.lock().unwrap().keys = recreated;
    directory.lock().unwrap().is_leaderless = false;
    sleep(router.options().timeout_max).await;
    assert_eq!(directory.lock().unwrap().keys.len(), KEYS);
}
