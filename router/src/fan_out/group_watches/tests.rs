//! Tests of the dispatch of events to group watches.

use tokio::sync::mpsc;

use super::*;

fn event(revision: u64) -> Arc<Event> {
    Arc::new(Event {
        revision,
        key: Bytes::from_static(b"k"),
        record: None,
        previous: None,
        event_order: 0,
    })
}

fn deliver(group_watches: &mut GroupWatches, events: &[Arc<Event>], through: u64) {
    group_watches.deliver(events, through, &|_| Some(Vnode(7)));
}

fn range(vnodes: &[u16], sender: WatchSender) -> GroupWatchSpec {
    let vnodes: caucus_ring::VnodeSet = vnodes.iter().copied().map(Vnode).collect();
    GroupWatchSpec {
        span: Span {
            range: true,
            vnodes: vnodes.to_packed().into(),
            ..Span::default()
        },
        ..spec(sender, 0)
    }
}

#[test]
fn range_watch_ignores_events_outside_its_vnodes() {
    let (messages, mut queue) = mpsc::unbounded_channel();
    let mut group_watches = GroupWatches::default();
    let sender = |watch| WatchSender::new((watch, 1), 2, messages.clone());
    // This watch receives vnode 7 from another group, which owned it when the watch was opened.
    group_watches.add(1, range(&[3, 5], sender(1)));
    group_watches.add(2, spec(sender(2), 0));
    group_watches.promote(1, 0, 0);
    group_watches.promote(2, 0, 0);
    deliver(&mut group_watches, &[event(4)], 4);
    assert_eq!(queue.try_recv().unwrap().watch, 2);
    assert!(queue.try_recv().is_err());
}

#[test]
fn watches_receive_only_their_own_vnodes_during_a_move() {
    let (messages, mut queue) = mpsc::unbounded_channel();
    let mut group_watches = GroupWatches::default();
    let sender = |watch| WatchSender::new((watch, 1), 2, messages.clone());
    group_watches.add(1, range(&[3, 5], sender(1)));
    // This watch was opened after vnode 7 moved here.
    group_watches.add(2, range(&[3, 5, 7], sender(2)));
    let unsent = group_watches.take_unsent(10, 1).add;
    let span = unsent[0].span.clone().unwrap_or_default();
    assert_eq!(
        vnodes(&span.vnodes).vnodes().len(),
        3,
        "the leader receives the union of the vnodes"
    );
    group_watches.promote(1, 0, 0);
    group_watches.promote(2, 0, 0);
    deliver(&mut group_watches, &[event(4)], 4);
    assert_eq!(queue.try_recv().unwrap().watch, 2);
    assert!(
        queue.try_recv().is_err(),
        "the first watch receives the event from another group"
    );
    // Vnode 7 moves away.
    let moved = group_watches.take_moved(|span| !vnodes(&span.vnodes).contains(Vnode(7), b"k"));
    assert_eq!(moved.len(), 1);
    assert!(moved[0].1 && group_watches.spec(1).is_some());
    let unsent = group_watches.take_unsent(10, 2).add;
    let span = unsent[0].span.clone().unwrap_or_default();
    assert_eq!(vnodes(&span.vnodes).vnodes().len(), 2);
}

fn spec(sender: WatchSender, after: u64) -> GroupWatchSpec {
    GroupWatchSpec {
        span: Span {
            start: Bytes::from_static(b"k"),
            ..Span::default()
        },
        rules: 0,
        previous: false,
        after,
        start_bound: None,
        poll_interval: Duration::ZERO,
        reports_read_ahead: false,
        sender,
    }
}

#[test]
fn events_read_during_catch_up_are_not_delivered_again() {
    let (messages, mut queue) = mpsc::unbounded_channel();
    let mut group_watches = GroupWatches::default();
    let group_watch = 1;
    group_watches.add(1, spec(WatchSender::new((1, 1), 2, messages), 3));
    assert!(
        !group_watches.is_registered(group_watch, 4),
        "the span is not registered yet"
    );
    let unsent = group_watches.take_unsent(10, 5);
    assert_eq!(unsent.add.len(), 1);
    assert!(group_watches.is_registered(group_watch, 4));
    deliver(&mut group_watches, &[event(4)], 4);
    assert!(queue.try_recv().is_err(), "the watch is not synced");
    // The watch has read up to 6, while the follower has received only up to 4.
    group_watches.promote(group_watch, 6, 0);
    deliver(&mut group_watches, &[event(5), event(6)], 6);
    assert!(queue.try_recv().is_err());
    deliver(&mut group_watches, &[event(7)], 8);
    let unsent = queue.try_recv().unwrap().update;
    let events = vec![event(7)];
    assert_eq!(unsent, WatchUpdate::Events { events, through: 8 });
}

#[test]
fn watches_on_the_same_span_share_one_registration() {
    let (messages, _queue) = mpsc::unbounded_channel();
    let sender = WatchSender::new((1, 1), 2, messages);
    let mut group_watches = GroupWatches::default();
    let (first, second, third) = (1, 2, 3);
    group_watches.add(first, spec(sender.clone(), 0));
    group_watches.add(second, spec(sender.clone(), 0));
    assert_eq!(group_watches.take_unsent(10, 1).add.len(), 1);
    let previous = GroupWatchSpec {
        previous: true,
        ..spec(sender, 0)
    };
    group_watches.add(third, previous);
    let more = group_watches.take_unsent(10, 2);
    assert!(
        more.add[0].previous,
        "the interest now includes the previous record"
    );
    group_watches.remove(first);
    group_watches.remove(third);
    assert!(!group_watches.has_unsent());
    group_watches.resend_all();
    assert!(
        !group_watches.is_registered(second, 2),
        "a new leader has no registrations"
    );
    assert_eq!(group_watches.take_unsent(10, 3).add.len(), 1);
    assert!(group_watches.is_registered(second, 2));
    group_watches.remove(second);
    let changes = group_watches.take_unsent(10, 3);
    assert_eq!((changes.add.len(), changes.remove.len()), (0, 1));
    assert!(group_watches.is_empty());
}

#[test]
fn large_spans_are_divided_among_requests() {
    let (messages, _queue) = mpsc::unbounded_channel();
    let mut group_watches = GroupWatches::default();
    for id in 0..3_u8 {
        let mut large = spec(WatchSender::new((1, 1), 2, messages.clone()), 0);
        large.span.start = vec![id; UPDATE_BYTES_MAX / 2].into();
        group_watches.add(id.into(), large);
    }
    let sent = [1, 2].map(|turn| group_watches.take_unsent(10, turn).add.len());
    assert_eq!(sent, [2, 1]);
}

#[test]
fn a_catch_up_ends_at_its_first_target_unless_the_backlog_overflows() {
    for (position, behind) in [(20, None), (5000, Some(5000))] {
        let (messages, mut queue) = mpsc::unbounded_channel();
        let mut group_watches = GroupWatches::default();
        group_watches.add(1, spec(WatchSender::new((1, 1), 2, messages), 3));
        assert_eq!(group_watches.promote(1, 3, 10), Some(10));
        deliver(
            &mut group_watches,
            &Vec::from_iter((11..=position).map(event)),
            position,
        );
        assert_eq!(group_watches.promote(1, 9, position), behind.or(Some(10)));
        assert_eq!(group_watches.promote(1, 18, position), behind);
        let events = vec![event(19), event(20)];
        let expected = behind.is_none().then_some(WatchUpdate::Events {
            events,
            through: 20,
        });
        assert_eq!(queue.try_recv().ok().map(|it| it.update), expected);
    }
}
