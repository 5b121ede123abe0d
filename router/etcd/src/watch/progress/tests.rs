//! Tests of the order of a stream's events and progress notifications.

use std::collections::BTreeMap;

use caucus_etcd_wire::mvccpb::KeyValue;

use super::*;

/// A sent update: its watch, the revisions of its events, and its own revision.
type SentUpdate = (i64, Vec<u64>, u64);

fn update(watch: i64, revisions: &[u64], revision: u64) -> Update {
    let event = |revision: &u64| Event {
        kv: Some(KeyValue {
            mod_revision: *revision as i64,
            ..KeyValue::default()
        }),
        ..Event::default()
    };
    Update {
        watch,
        events: revisions.iter().map(event).collect(),
        revision,
    }
}

fn sent(stream: &mut StreamProgress) -> Vec<SentUpdate> {
    let revision = |event: &Event| event.kv.as_ref().unwrap().mod_revision as u64;
    std::iter::from_fn(|| stream.pop())
        .map(|it| {
            (
                it.watch,
                it.events.iter().map(revision).collect(),
                it.revision,
            )
        })
        .collect()
}

fn advance(
    stream: &mut StreamProgress,
    watch: i64,
    events: &[u64],
    through: u64,
) -> Vec<SentUpdate> {
    stream.advance(update(watch, events, through), false, Instant::now());
    sent(stream)
}

/// Returns a stream with the watches 1 and 2 from revision 1, and a progress request at revision 10.
fn requested() -> StreamProgress {
    let mut stream = StreamProgress::default();
    stream.add(1, 0, 0);
    stream.add(2, 0, 0);
    stream.request(10);
    assert_eq!(stream.take_unasked(), Some(10));
    stream
}

#[test]
fn later_events_follow_the_notification() {
    let mut stream = requested();
    assert_eq!(advance(&mut stream, 1, &[9, 12], 13), [(1, vec![9], 10)]);
    assert_eq!(
        advance(&mut stream, 2, &[], 10),
        [(NO_WATCH, vec![], 10), (1, vec![12], 13)]
    );
    assert_eq!(stream.hold_deadline(), None);
}

#[test]
fn stalled_watch_delays_the_others_once() {
    let mut stream = requested();
    let arrival = Instant::now();
    stream.advance(update(1, &[12], 12), false, arrival);
    assert_eq!(stream.hold_deadline(), Some(arrival + HOLD_MIN));
    stream.stop_holding();
    assert_eq!(sent(&mut stream), [(1, vec![12], 12)]);
    stream.request(12);
    assert_eq!(advance(&mut stream, 1, &[13], 13), [(1, vec![13], 13)]);
    // Revision 10 is now below an event, so the next round has a higher target and holds for longer.
    assert_eq!(advance(&mut stream, 2, &[], 10), []);
    assert_eq!(stream.take_unasked(), Some(13));
    stream.advance(update(1, &[14], 14), false, arrival);
    assert_eq!(stream.hold_deadline(), Some(arrival + 2 * HOLD_MIN));
    let notification = (NO_WATCH, vec![], 13);
    assert_eq!(
        advance(&mut stream, 2, &[], 13),
        [notification.clone(), notification, (1, vec![14], 14)]
    );
}

#[test]
fn held_events_are_bounded() {
    let mut stream = requested();
    for revision in 11..16 {
        let mut large = update(1, &[revision], revision);
        large.events[0].kv.as_mut().unwrap().value = vec![0; HELD_BYTES_MAX / 3].into();
        stream.advance(large, false, Instant::now());
        assert!(stream.held_bytes <= HELD_BYTES_MAX);
    }
    assert_eq!(sent(&mut stream).len(), 5);
}

#[test]
fn no_notification_lies_below_the_start_of_a_watch() {
    let mut stream = requested();
    assert_eq!(advance(&mut stream, 1, &[12], 12), []);
    stream.add(3, 99, 12);
    assert_eq!(sent(&mut stream), [(1, vec![12], 12)]);
    stream.request(20);
    for watch in [1, 2] {
        assert_eq!(advance(&mut stream, watch, &[], 20), []);
    }
    assert!(stream.has_started(1, 20) && !stream.has_started(3, 20));
    stream.request(99);
    assert_eq!(advance(&mut stream, 1, &[], 99), []);
    assert_eq!(advance(&mut stream, 2, &[], 99), [(NO_WATCH, vec![], 99)]);
    assert!(stream.has_started(3, 20));
}

#[test]
fn cancelled_watch_does_not_delay_the_notification() {
    let mut stream = requested();
    assert_eq!(advance(&mut stream, 1, &[], 10), []);
    stream.remove(2);
    assert_eq!(sent(&mut stream), [(NO_WATCH, vec![], 10)]);
}

/// A watch on a store in which every third revision is an event.
struct ModelWatch {
    /// The revision up to which the stream has received the events, and the highest that it has asked for.
    position: u64,
    asked: u64,
    /// The revision from which the client would resume, minus one.
    seen: u64,
}

fn events_between(after: u64, through: u64) -> Vec<u64> {
    (after + 1..=through).filter(|it| it % 3 == 0).collect()
}

/// Checks the sent updates as a client sees them. Returns the number of notifications for all watches.
fn check(stream: &mut StreamProgress, watches: &mut BTreeMap<i64, ModelWatch>, store: u64) -> u32 {
    let mut notifications = 0;
    for (id, events, revision) in sent(stream) {
        assert!(revision <= store, "the revision has been granted");
        notifications += u32::from(id == NO_WATCH);
        let covered = watches.iter_mut();
        for (_, watch) in covered.filter(|(other, _)| [NO_WATCH, **other].contains(&id)) {
            assert!(revision >= watch.seen, "the watch goes backwards");
            assert_eq!(events, events_between(watch.seen, revision));
            watch.seen = revision;
        }
    }
    let asked = stream.take_unasked().unwrap_or(0);
    for watch in watches.values_mut() {
        watch.asked = watch.asked.max(asked);
    }
    notifications
}

/// Runs a random schedule, and then lets each watch reach only the revisions that it was asked for.
fn run_schedule(seed: u64) -> u32 {
    let mut random = fastrand::Rng::with_seed(seed);
    let (mut stream, mut watches) = (StreamProgress::default(), BTreeMap::new());
    let (mut store, mut notifications) = (20, 0);
    for _ in 0..200 {
        store += random.u64(..3);
        let id = random.i64(..).rem_euclid(4);
        match (random.u8(..12), watches.get_mut(&id)) {
            (0, _) => stream.stop_holding(),
            (1 | 2, _) => stream.request(store),
            (_, None) => {
                let after = store + 3 - random.u64(..20);
                stream.add(id, after, store);
                let asked = stream.wanted().unwrap_or(0);
                let (position, seen) = (after, after);
                watches.insert(
                    id,
                    ModelWatch {
                        position,
                        asked,
                        seen,
                    },
                );
            }
            (3, Some(_)) => {
                watches.remove(&id);
                stream.remove(id);
            }
            (kind, Some(watch)) => {
                let through = (store - random.u64(..6)).max(watch.position);
                let events = events_between(watch.position, through);
                watch.position = through;
                let notifies = kind == 4 && stream.has_started(id, store);
                stream.advance(update(id, &events, through), notifies, Instant::now());
            }
        }
        notifications += check(&mut stream, &mut watches, store);
    }
    while let Some((id, watch)) = watches.iter_mut().find(|(_, it)| it.position < it.asked) {
        let events = events_between(watch.position, watch.asked);
        watch.position = watch.asked;
        stream.advance(update(*id, &events, watch.asked), false, Instant::now());
        notifications += check(&mut stream, &mut watches, store);
    }
    assert_eq!(stream.wanted(), None, "seed {seed}: a request is left");
    for watch in watches.values() {
        assert!(events_between(watch.seen, watch.position).is_empty());
    }
    notifications
}

#[test]
fn no_schedule_moves_a_watch_backwards_or_loses_an_event() {
    let notifications: u32 = (0..500).map(run_schedule).sum();
    assert!(notifications > 5000, "{notifications}");
}

#[test]
fn the_floor_covers_sent_updates_but_no_future_start() {
    let mut progress = StreamProgress::default();
    progress.add(1, 3, 5);
    progress.add(2, 100, 5);
    let update = Update {
        watch: 1,
        events: Vec::new(),
        revision: 9,
    };
    progress.advance(update, true, Instant::now());
    assert_eq!(progress.floor(), 9);
}
