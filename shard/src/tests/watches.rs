//! Tests of the long-poll watch protocol between a router and a group's leader.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{
    Command, Compact, Follow, Followed, Interest, Record, Replay, Reply, Request, Span, Txn,
};
use caucus_api::txn::TxnBuilder;
use caucus_api::{CommandBody, Failure, ReplyBody, RequestBody, WriteAction};
use caucus_engine::{Space, WriteBatch, keys};
use caucus_state::feed::Since;
use caucus_state::layout;
use prost::Message;

use super::lock_queue::assert_prepared;
use super::support::{TestShardCluster, failure, outcome, until, without_oracle_timeout};
use super::transactions::place;

/// A router that watches group 1.
struct MockWatchRouter {
    turn: u64,
}

impl MockWatchRouter {
    fn new() -> MockWatchRouter {
        MockWatchRouter { turn: 0 }
    }

    fn next(&mut self, follow: Follow) -> RequestBody {
        self.turn += 1;
        RequestBody::Follow(Follow {
            watcher: 9,
            turn: self.turn,
            wait_ms: 60_000,
            ..follow
        })
    }

    /// Starts a watch session at the current revision.
    fn begin(&mut self, add: Vec<Interest>) -> RequestBody {
        self.next(Follow {
            reset: true,
            now: true,
            add,
            ..Follow::default()
        })
    }
}

fn key_interest(key: &Bytes) -> Interest {
    Interest {
        span: Some(Span {
            start: key.clone(),
            ..Span::default()
        }),
        previous: true,
    }
}

fn all_of(cluster: &TestShardCluster, group: u32) -> Interest {
    Interest {
        span: Some(Span {
            range: true,
            vnodes: cluster.vnodes(group).to_packed().into(),
            ..Span::default()
        }),
        previous: true,
    }
}

#[track_caller]
fn followed(reply: Reply) -> Followed {
    match reply.body {
        Some(ReplyBody::Followed(followed)) => followed,
        other => panic!("{other:?}"),
    }
}

/// Returns the revision, value and previous value of each event.
fn seen(followed: &Followed) -> Vec<(u64, Option<Bytes>, Option<Bytes>)> {
    let value = |stored: &Bytes| match stored.is_empty() {
        true => None,
        false => Some(Record::decode(stored.clone()).unwrap().value),
    };
    let events = followed.events.iter();
    events
        .map(|event| (event.revision, value(&event.record), value(&event.previous)))
        .collect()
}

fn text(text: &'static str) -> Option<Bytes> {
    Some(Bytes::from_static(text.as_bytes()))
}

#[tokio::test]
async fn poll_waits_for_a_watched_change() {
    let cluster = TestShardCluster::one().await;
    let (key, other) = (cluster.key(1, 0), cluster.key(1, 1));
    let mut watcher = MockWatchRouter::new();
    let begin = watcher.next(Follow {
        reset: true,
        now: true,
        partial: true,
        ..Follow::default()
    });
    let begun = followed(cluster.call(cluster.request(begin)).await);
    assert!(begun.events.is_empty());
    let add = watcher.next(Follow {
        add: vec![key_interest(&key)],
        ..Follow::default()
    });
    let mut pending = cluster.send(1, cluster.request(add));
    let first = outcome(cluster.call(cluster.put(&other, "not watched")).await).revision;
    assert!(pending.is_open());
    let one = outcome(cluster.call(cluster.put(&key, "one")).await).revision;
    let response = followed(pending.reply().await);
    assert_eq!(seen(&response), [(one, text("one"), None)]);
    assert!(response.position >= one && one > first);

    let two = outcome(cluster.call(cluster.put(&key, "two")).await).revision;
    let gone = outcome(cluster.call(cluster.delete(&key)).await).revision;
    let next = watcher.next(Follow::default());
    let response = followed(cluster.call(cluster.request(next)).await);
    assert_eq!(
        seen(&response),
        [(two, text("two"), text("one")), (gone, None, text("two"))]
    );
    cluster.end().await;
}

/// Converts group 1, which the test map never lets its leader do.
async fn separate_values(cluster: &TestShardCluster) {
    let group = cluster.group(1, cluster.leader(1).await);
    let view = group.view();
    let step = layout::next_step(&**view.engine(), view.storage(), usize::MAX).unwrap();
    let command = Command {
        command: step.map(CommandBody::Convert),
    };
    let proposed = group.propose(group.leadership().term, command.encode_to_vec().into());
    proposed.await.unwrap().await.unwrap();
}

#[tokio::test]
async fn large_values_reach_a_watcher_that_arrives_after_their_writes() {
    let cluster = TestShardCluster::one().await;
    let published = cluster.nodes[&1].shard.published(1);
    separate_values(&cluster).await;
    until("the watch task", || !published.is_watched()).await;
    let key = cluster.key(1, 0);
    let [one, two, three] = ["1", "2", "3"].map(|digit| &*digit.repeat(2000).leak());
    let put = async |value| outcome(cluster.call(cluster.put(&key, value)).await).revision;
    let (first, second) = (put(one).await, put(two).await);
    assert_eq!(published.changes_since(first, &|_| true).1, Since::Older);

    let mut watcher = MockWatchRouter::new();
    let resume = watcher.next(Follow {
        reset: true,
        after: first,
        add: vec![key_interest(&key)],
        ..Follow::default()
    });
    let response = followed(cluster.call(cluster.request(resume)).await);
    assert_eq!(seen(&response), [(second, text(two), text(one))]);

    let third = put(three).await;
    assert_ne!(published.changes_since(second, &|_| true).1, Since::Older);
    let next = watcher.next(Follow::default());
    let response = followed(cluster.call(cluster.request(next)).await);
    assert_eq!(seen(&response), [(third, text(three), text(two))]);
    cluster.end().await;
}

#[tokio::test]
async fn second_poll_completes_the_first_and_a_gap_is_detected() {
    let cluster = TestShardCluster::one().await;
    let (key, other) = (cluster.key(1, 0), cluster.key(1, 1));
    let mut watcher = MockWatchRouter::new();
    let begin = watcher.begin(vec![key_interest(&key)]);
    let first = cluster.send(1, cluster.request(begin));
    let more = watcher.next(Follow {
        add: vec![key_interest(&other)],
        ..Follow::default()
    });
    let second = cluster.send(1, cluster.request(more));
    let response = followed(first.reply().await);
    assert!(response.events.is_empty());
    let put = outcome(cluster.call(cluster.put(&other, "x")).await).revision;
    let response = followed(second.reply().await);
    assert_eq!(seen(&response), [(put, text("x"), None)]);

    let remove = watcher.next(Follow {
        remove: vec![key_interest(&other).span.unwrap()],
        ..Follow::default()
    });
    let third = cluster.send(1, cluster.request(remove));
    outcome(cluster.call(cluster.put(&other, "y")).await);
    let put = outcome(cluster.call(cluster.put(&key, "z")).await).revision;
    assert_eq!(
        seen(&followed(third.reply().await)),
        [(put, text("z"), None)]
    );

    watcher.turn += 1;
    let late = watcher.next(Follow::default());
    assert!(followed(cluster.call(cluster.request(late)).await).out_of_step);
    cluster.end().await;
}

#[tokio::test]
async fn idle_group_advances_its_resolved_revision() {
    let cluster = TestShardCluster::one().await;
    let mine = cluster.key(1, 0);
    let mut watcher = MockWatchRouter::new();
    let begin = watcher.begin(vec![all_of(&cluster, 1)]);
    let begin = cluster.send(1, cluster.request(begin));
    // Another group takes a revision.
    let theirs = Request {
        group: 2,
        ..cluster.put(&cluster.key(2, 0), "x")
    };
    let elsewhere = outcome(cluster.send(1, theirs).reply().await).revision;
    let reach = watcher.next(Follow {
        reach: elsewhere,
        ..Follow::default()
    });
    let reached = cluster.send(1, cluster.request(reach));
    assert!(followed(begin.reply().await).events.is_empty());
    let response = followed(reached.reply().await);
    assert!(response.events.is_empty());
    assert!(response.position >= elsewhere);
    let put = outcome(cluster.call(cluster.put(&mine, "y")).await).revision;
    let next = watcher.next(Follow::default());
    let response = followed(cluster.call(cluster.request(next)).await);
    assert_eq!(seen(&response), [(put, text("y"), None)]);
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn compaction_completes_an_idle_poll() {
    let cluster = TestShardCluster::one().await;
    let (idle, other) = (cluster.key(1, 0), cluster.key(1, 1));
    let mut watcher = MockWatchRouter::new();
    let begin = watcher.begin(vec![key_interest(&idle)]);
    let mut pending = cluster.send(1, cluster.request(begin));
    let wait = Duration::from_millis(10);
    tokio::time::sleep(wait).await;
    let revision = outcome(cluster.call(cluster.put(&other, "x")).await).revision;
    // The watch server sees the revision first, so the Compact entry must wake it again.
    tokio::time::sleep(wait).await;
    assert!(pending.is_open());
    let compact = RequestBody::Compact(Compact {
        revision,
        keeps_history: false,
        breaks_pins: false,
    });
    outcome(cluster.call(cluster.request(compact)).await);
    let reply = tokio::time::timeout(wait, pending.reply()).await;
    let response = followed(reply.expect("the compaction completes the poll"));
    assert!(response.events.is_empty());
    assert!(response.position >= revision);

    let mut next = cluster.send(1, cluster.request(watcher.next(Follow::default())));
    tokio::time::sleep(wait).await;
    assert!(next.is_open(), "a compaction completes only one poll");
    cluster.end().await;
}

// On a real clock, the recovery of the participant could commit before the assertions.
#[tokio::test(start_paused = true)]
async fn prepared_transaction_holds_back_later_changes() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let other = cluster.key(2, 1);
    let of_two = |body| Request {
        group: 2,
        ..cluster.request(body)
    };
    let mut watcher = MockWatchRouter::new();
    let begin = watcher.begin(vec![all_of(&cluster, 2)]);
    let mut response = cluster.send(1, of_two(begin));
    // The participant does not receive the commit.
    cluster.reach.gate(|_, body| {
        let RequestBody::Write(write) = body else {
            return true;
        };
        let write = caucus_api::shard::Write::decode(write.clone()).unwrap();
        !matches!(write.action, Some(WriteAction::Commit(_)))
    });
    let both = Txn {
        then: vec![place(&mine, "both"), place(&theirs, "both")],
        ..Txn::default()
    };
    let done = cluster.call(cluster.over_both(&mine, both)).await;
    let Some(ReplyBody::Txn(done)) = done.body else {
        panic!("{done:?}")
    };
    let later = Request {
        group: 2,
        ..cluster.put(&other, "later")
    };
    let later = outcome(cluster.send(1, later).reply().await).revision;
    assert!(later > done.revision);
    assert!(
        response.is_open(),
        "the later change must not precede the earlier commit"
    );
    cluster.reach.open();
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(seen(&followed(response.reply().await)));
        let next = watcher.next(Follow::default());
        response = cluster.send(1, of_two(next));
    }
    assert_eq!(
        events,
        [
            (done.revision, text("both"), None),
            (later, text("later"), None)
        ]
    );
    cluster.end().await;
}

/// Leaves a transaction undecided in group 1, which compares key 0, and deletes key 1 in its second branch.
async fn leave_undecided(cluster: &TestShardCluster) {
    let [read, written] = [0, 1].map(|number| cluster.key(1, number));
    cluster.block_status_queries();
    let txn = TxnBuilder::new()
        .if_there(&read)
        .otherwise()
        .remove(&written);
    let prepare = cluster.prepare_step((1, &cluster.key(2, 0)), txn, [1000; 2], true);
    assert_prepared(cluster.call(prepare).await);
}

/// Returns the revision of a change to key 2, which an undecided transaction holds back.
async fn hold_a_change(cluster: &TestShardCluster) -> u64 {
    leave_undecided(cluster).await;
    let free = cluster.key(1, 2);
    outcome(cluster.call(cluster.put(&free, "held")).await).revision
}

#[tokio::test]
async fn quiet_held_group_confirms_the_revision_of_another_group() {
    let cluster = TestShardCluster::one().await;
    leave_undecided(&cluster).await;
    let mut theirs = cluster.put(&cluster.key(2, 1), "x");
    theirs.group = 2;
    let reach = outcome(cluster.send(1, theirs).reply().await).revision;
    let (mut watcher, mut through) = (MockWatchRouter::new(), 0);
    while through < reach {
        assert!(watcher.turn < 40, "the revision is never confirmed");
        let poll = watcher.next(Follow {
            reset: watcher.turn == 0,
            now: watcher.turn == 0,
            reach,
            ahead_after: Some(reach - 1),
            ..Follow::default()
        });
        let response = followed(cluster.call(cluster.request(poll)).await);
        assert!(response.position < reach);
        through = response.undecided.unwrap().through;
    }
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn lasting_hold_is_reported() {
    let cluster = TestShardCluster::one().await;
    let held = hold_a_change(&cluster).await;
    let mut watcher = MockWatchRouter::new();
    let begin = watcher.begin(vec![all_of(&cluster, 1)]);
    let mut poll = cluster.send(1, cluster.request(begin));
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(poll.is_open(), "a short hold causes no response");
    tokio::time::sleep(Duration::from_secs(10)).await;
    let response = followed(poll.reply().await);
    assert!(response.is_held && response.position < held);
    assert_eq!(response.undecided.map(|hold| hold.highest), Some(held));
    cluster.end().await;
}

#[tokio::test]
async fn held_changes_are_read_ahead_after_a_restart() {
    let mut cluster = TestShardCluster::one().await;
    let held = hold_a_change(&cluster).await;
    let engine = cluster.stop_node(1).await;
    cluster.start_node(1, engine).await;
    cluster.leader(1).await;
    let mut watcher = MockWatchRouter::new();
    let begin = watcher.begin(vec![all_of(&cluster, 1)]);
    let position = followed(cluster.call(cluster.request(begin)).await).position;
    let ahead = watcher.next(Follow {
        ahead_after: Some(position),
        ..Follow::default()
    });
    let response = followed(cluster.call(cluster.request(ahead)).await);
    assert_eq!((response.position, response.events.len()), (position, 0));
    let hold = response.undecided.unwrap();
    assert_eq!((hold.after, hold.through), (position, hold.highest));
    assert!(hold.events.iter().map(|it| it.revision).eq([held]));
    let prepared = hold.prepared.into_iter().map(|it| (it.start, it.floor));
    assert_eq!(Vec::from_iter(prepared), [(cluster.key(1, 1), position)]);

    cluster.unlock(1, &cluster.key(2, 0), 1000).await;
    let next = watcher.next(Follow::default());
    let response = followed(cluster.call(cluster.request(next)).await);
    assert_eq!(seen(&response), [(held, text("held"), None)]);
    assert_eq!(response.undecided, None);
    cluster.end().await;
}

#[tokio::test]
async fn changes_evicted_from_memory_are_read_from_the_index() {
    let mut cluster = TestShardCluster::one().await;
    let (key, other) = (cluster.key(1, 0), cluster.key(1, 1));
    let mut expected = Vec::new();
    let mut before = None;
    for (number, value) in ["one", "two", "three"].into_iter().enumerate() {
        let put = outcome(cluster.call(cluster.put(&key, value)).await).revision;
        expected.push((put, text(value), before.clone()));
        before = text(value);
        outcome(cluster.call(cluster.put(&other, value)).await);
        if number == 1 {
            let gone = outcome(cluster.call(cluster.delete(&key)).await).revision;
            expected.push((gone, None, before.take()));
        }
    }
    let engine = cluster.stop_node(1).await;
    cluster.start_node(1, engine).await;
    cluster.leader(1).await;
    let mut watcher = MockWatchRouter::new();
    let begin = watcher.next(Follow {
        reset: true,
        after: expected[0].0 - 1,
        add: vec![key_interest(&key)],
        ..Follow::default()
    });
    let response = followed(cluster.call(cluster.request(begin)).await);
    assert_eq!(seen(&response), expected);

    let replay = |after| {
        cluster.request(RequestBody::Replay(Replay {
            interests: vec![key_interest(&key)],
            after,
            through: 0,
        }))
    };
    let response = followed(cluster.call(replay(expected[0].0)).await);
    assert_eq!(seen(&response), expected[1..]);
    let compact = RequestBody::Compact(Compact {
        revision: expected[1].0,
        keeps_history: false,
        breaks_pins: false,
    });
    cluster.call(cluster.request(compact)).await;
    // The changes of the compacted revision itself are kept, with their previous records.
    let response = followed(cluster.call(replay(expected[0].0)).await);
    assert_eq!(seen(&response), expected[1..]);

    remove_as_before(&cluster, expected[1].0);
    let compacted = Failure::Compacted {
        revision: expected[1].0 + 1,
    };
    assert_eq!(
        failure(cluster.call(replay(expected[0].0)).await),
        compacted
    );
    let response = followed(cluster.call(replay(expected[1].0)).await);
    assert_eq!(seen(&response), expected[2..]);
    let begin = watcher.next(Follow {
        reset: true,
        after: expected[0].0,
        add: vec![key_interest(&key)],
        ..Follow::default()
    });
    assert_eq!(
        failure(cluster.call(cluster.request(begin)).await),
        compacted
    );
    cluster.end().await;
}

#[tokio::test]
async fn new_interests_do_not_interrupt_a_history_read() {
    let mut cluster = TestShardCluster::one().await;
    let (key, idle) = (cluster.key(1, 0), cluster.key(1, 1));
    let put = outcome(cluster.call(cluster.put(&key, "one")).await).revision;
    let engine = cluster.stop_node(1).await;
    cluster.start_node(1, engine).await;
    cluster.leader(1).await;
    cluster.call(cluster.get(&key)).await;
    let mut watcher = MockWatchRouter::new();
    for (watched, events) in [(&key, 1), (&idle, 0)] {
        let begin = watcher.next(Follow {
            reset: true,
            after: put - 1,
            add: vec![key_interest(watched)],
            ..Follow::default()
        });
        let add = watcher.next(Follow {
            partial: true,
            add: vec![key_interest(&cluster.key(1, 2))],
            ..Follow::default()
        });
        let [first, second] = [begin, add].map(|body| cluster.send(1, cluster.request(body)));
        let response = followed(first.reply().await);
        assert_eq!(response.events.len(), events);
        assert!(response.position >= put);
        assert!(followed(second.reply().await).position >= put);
    }
    // An empty page completes its poll, which would otherwise last for ten seconds.
    let begin = watcher.next(Follow {
        reset: true,
        after: put - 1,
        add: vec![key_interest(&idle)],
        ..Follow::default()
    });
    let poll = cluster.call(cluster.request(begin));
    let reply = tokio::time::timeout(Duration::from_secs(9), poll).await;
    assert!(followed(reply.expect("the empty page is reported")).position >= put);
    cluster.end().await;
}

/// Compacts group 1's change index on the only node like an earlier release, which also removed the changes of the
/// compacted revision and the compaction marker.
fn remove_as_before(cluster: &TestShardCluster, upto: u64) {
    let group = cluster.group(1, 1);
    let storage = group.view().storage();
    let mut batch = WriteBatch::new();
    let gone = keys::changes(storage, 0)..keys::changes(storage, upto + 1);
    batch.delete_range(Space::State, gone);
    group.view().engine().write(batch).unwrap();
}

#[tokio::test]
async fn watch_resumes_on_a_new_leader() {
    let mut cluster = TestShardCluster::start(3, without_oracle_timeout()).await;
    let key = cluster.key(1, 0);
    let old = cluster.leader(1).await;
    let mut watcher = MockWatchRouter::new();
    let begin = watcher.begin(vec![key_interest(&key)]);
    let pending = cluster.send(old, cluster.request(begin));
    let one = outcome(cluster.call(cluster.put(&key, "one")).await).revision;
    assert_eq!(seen(&followed(pending.reply().await)).len(), 1);
    let next = watcher.next(Follow::default());
    let pending = cluster.send(old, cluster.request(next));
    cluster.stop_node(old).await;
    drop(pending);
    let new = cluster.leader(1).await;
    let next = watcher.next(Follow::default());
    let lost = cluster.send(new, cluster.request(next)).reply().await;
    assert!(followed(lost).out_of_step);
    let again = watcher.next(Follow {
        reset: true,
        after: one,
        add: vec![key_interest(&key)],
        ..Follow::default()
    });
    let pending = cluster.send(new, cluster.request(again));
    let two = outcome(cluster.call(cluster.put(&key, "two")).await).revision;
    let response = followed(pending.reply().await);
    assert_eq!(seen(&response), [(two, text("two"), text("one"))]);
    cluster.end().await;
}

#[tokio::test]
async fn keys_of_other_groups_cannot_be_watched() {
    let cluster = TestShardCluster::one().await;
    let theirs = cluster.key(2, 0);
    let mut watcher = MockWatchRouter::new();
    for add in [key_interest(&theirs), all_of(&cluster, 2)] {
        let begin = watcher.begin(vec![add]);
        let refused = failure(cluster.call(cluster.request(begin)).await);
        assert_eq!(refused, Failure::Moved { epoch: 0 });
    }
    cluster.end().await;
}
