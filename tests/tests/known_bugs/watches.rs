//! The known bugs of etcd's watches, each reproduced in isolation and as deterministically as possible.

use caucus_history::Recorder;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caucus_history::Violation;
use caucus_tests::wait::{LIMIT, wait_until};
use serde_json::{Value, json};

use crate::clients::Client;
use crate::gateway::{EtcdGatewayClient, GatewayWatchStream, range, revision};
use crate::members::{COUNT, Members, number};
use crate::scene::{EndRunOnDrop, failing_checkers, judge, turn};
use crate::watchers::RecordedWatch;

/// etcd's leader retains 5,000 entries for lagging followers, and more until its next snapshot.
const ENTRIES_KEPT: u64 = 5000;
const SNAPSHOT_COUNT: &str = "100";
/// The number of messages that the leader sends before it waits for a response. Each carries at most the writers'
/// in-flight writes.
const MESSAGES_AHEAD: u64 = 512;
const WRITERS: u64 = 4;
const NOT_IN_SNAPSHOT: u64 = 20;
/// The delay of the remaining log. etcd checks a restored watch ten times per second, and its election timeout is one
/// second.
const LATE: Duration = Duration::from_millis(500);
const ATTEMPTS: usize = 5;

/// Reads a watch until it has reached a revision.
fn read(
    recorder: &Recorder,
    received: &mut RecordedWatch,
    watch: &mut GatewayWatchStream,
    until: u64,
) {
    while received.last < until {
        let message = watch.message().expect("failed to read the watch");
        let message = message.expect("the watch ended unexpectedly");
        assert_eq!(
            received.take(recorder, &message),
            None,
            "nothing is compacted"
        );
    }
}

fn whys(found: &[Violation]) -> Vec<&str> {
    found.iter().map(|violation| &violation.why[..]).collect()
}

/// etcd issues 18089 and 19179: a watch may start at the compacted revision, but misses a deletion at that revision.
/// Fixed in 3.4.36.
#[test]
fn deletion_at_the_compacted_revision_is_lost() {
    let _turn = turn();
    let Some(members) = Members::start(&[]) else {
        return;
    };
    let recorder = Recorder::new();
    let mut client = Client::new(&recorder, &members.addresses(), 0);
    client.write("/r/0", json!(1)).expect("the write failed");
    let removed = client.delete("/r/0").expect("the delete failed");
    let compact = json!({"revision": removed.to_string(), "physical": true});
    EtcdGatewayClient::new(&members.address(0)).must("kv/compaction", &compact);
    let mut received = RecordedWatch::new(&recorder, "/r/", removed);
    let mut watch = received.open(&members.address(0), false).expect("a watch");
    let last = client.write("/r/1", json!(2)).expect("the write failed");
    read(&recorder, &mut received, &mut watch, last);
    let found = judge("etcd compaction", &recorder.history());
    assert_eq!(failing_checkers(&found), ["watched"]);
    assert_eq!(whys(&found), [format!("/r/0 at {removed} is missing")]);
}

/// etcd issue 15220: a requested progress notification can be ahead of the events that the watch has delivered. Fixed
/// in 3.4.25.
#[test]
fn progress_notification_overtakes_events() {
    let _turn = turn();
    let Some(members) = Members::start(&[]) else {
        return;
    };
    let recorder = Recorder::new();
    let mut client = Client::new(&recorder, &members.addresses(), 0);
    let mut last = 0;
    for value in 1..=20 {
        last = client
            .write("/r/0", json!(value))
            .expect("the write failed");
    }
    // The bug does not show if the events arrive immediately, so try several watches.
    for _ in 0..ATTEMPTS {
        let mut received = RecordedWatch::new(&recorder, "/r/", 1);
        let mut watch = received.open(&members.address(0), true).expect("a watch");
        read(&recorder, &mut received, &mut watch, last);
        while let Ok(Some(message)) = watch.message() {
            received.take(&recorder, &message);
            if message["events"].is_array() || message["watch_id"] == json!("-1") {
                break;
            }
        }
    }
    let found = judge("etcd progress", &recorder.history());
    assert_eq!(failing_checkers(&found), ["watched"]);
    assert!(
        whys(&found)[0].contains("comes after all up to"),
        "{found:?}"
    );
}

/// etcd issue 15271: a watch resumes on a member that was partitioned. The member then receives an older snapshot and
/// delivers events again. Fixed in 3.4.25.
#[test]
fn watch_repeats_events_after_a_snapshot() {
    let _turn = turn();
    for attempt in 1..=ATTEMPTS {
        // Use a new cluster each time, because a leader retains its entries for 30 seconds after it sends a snapshot.
        let Some(members) = Members::start(&["--snapshot-count", SNAPSHOT_COUNT]) else {
            return;
        };
        let recorder = lag(&members);
        let found = judge("etcd snapshot", &recorder.history());
        if found.is_empty() {
            continue;
        }
        eprintln!("attempt {attempt}");
        assert_eq!(failing_checkers(&found), ["watched"]);
        assert!(
            whys(&found)[0].contains("comes after all up to"),
            "{found:?}"
        );
        return;
    }
    panic!("no watch repeated events in {ATTEMPTS} attempts");
}

/// Pauses a member until it needs a snapshot, and holds the snapshot back while more keys are written and a watch of
/// later revisions is opened on that member. Then releases the snapshot and delays the rest of the log.
fn lag(members: &Members) -> Arc<Recorder> {
    let recorder = Arc::new(Recorder::new());
    let leader = members.leader(0).expect("a leader");
    let behind = (leader + 1) % COUNT;
    let others: Vec<String> = (0..COUNT)
        .filter(|member| *member != behind)
        .map(|member| members.address(member))
        .collect();
    members.pause(behind);
    write_much(&recorder, &others);
    let (to_it, from_leader) = ([(0, number(behind))], [(number(leader), 0)]);
    members.wires.cut(&to_it);
    members.proceed(behind);
    wait_until("a snapshot to be in flight", LIMIT, || {
        members.sends_snapshot(leader)
    });
    let mut client = Client::new(&recorder, &others, 0);
    let mut write = || {
        let written = client.write("/r/hot/0", Value::from(recorder.value()));
        written.expect("the write failed")
    };
    let last = (0..NOT_IN_SNAPSHOT).map(|_| write()).max();
    // A watch on another member would have received everything up to this revision.
    let from = last.expect("some") + 1;
    let mut received = RecordedWatch::new(&recorder, "/r/hot", from);
    let mut watch = received
        .open(&members.address(behind), false)
        .expect("a watch");
    let created = watch.message().expect("failed to read the watch");
    assert_eq!(
        created.expect("the watch ended unexpectedly")["created"],
        json!(true)
    );
    members.wires.delay(&from_leader, LATE);
    members.wires.reopen(&to_it);
    let end = write();
    read(&recorder, &mut received, &mut watch, end);
    recorder
}

/// Writes until a member that receives nothing needs a snapshot.
fn write_much(recorder: &Arc<Recorder>, addresses: &[String]) {
    let ends = EndRunOnDrop(recorder);
    let begun = revision(&EtcdGatewayClient::new(&addresses[0]).must("kv/range", &range("/")));
    let last = AtomicU64::new(begun);
    let lag = ENTRIES_KEPT + MESSAGES_AHEAD * WRITERS + 1000;
    std::thread::scope(|threads| {
        for n in 0..WRITERS {
            let last = &last;
            threads.spawn(move || write(recorder, addresses, n, last));
        }
        // The limit applies to each step, because etcd's throughput depends on the machine's load.
        for written in (0..lag).step_by(1000).chain([lag]) {
            wait_until("the member to need a snapshot", LIMIT, || {
                last.load(Ordering::Acquire) > begun + written
            });
        }
        drop(ends);
    });
}

/// Writes this writer's key repeatedly until the run ends.
fn write(recorder: &Recorder, addresses: &[String], writer: u64, last: &AtomicU64) {
    let mut client = Client::new(recorder, addresses, writer as usize);
    while !recorder.is_over() {
        let key = format!("/r/cold/{writer}");
        if let Some(revision) = client.write(&key, Value::from(recorder.value())) {
            last.fetch_max(revision, Ordering::AcqRel);
        }
    }
}
