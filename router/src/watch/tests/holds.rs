//! Tests of watches on a group that an undecided transaction holds back.

use super::*;

/// Completes the open poll of a group that has applied revision 12, optionally with the page of that change.
async fn report_hold(leader: &MockLeader, has_page: bool) {
    {
        let mut played = leader.0.lock().unwrap();
        let mut undecided = shard::Undecided {
            highest: 12,
            ..shard::Undecided::default()
        };
        if has_page {
            (undecided.after, undecided.through) = (9, 12);
            undecided.events.push(shard::Event {
                revision: 12,
                key: KEY,
                ..shard::Event::default()
            });
        }
        let followed = Followed {
            position: played.position,
            undecided: Some(Box::new(undecided)),
            ..Followed::default()
        };
        let (call, reply) = played.open.take().unwrap();
        respond(call, reply, ReplyBody::Followed(followed));
    }
    tokio::time::sleep(Duration::from_millis(10)).await;
}

#[tokio::test(start_paused = true)]
async fn reported_hold_releases_events_but_no_progress() {
    let (mut watches, leader) = play(past());
    let requested = || leader.0.lock().unwrap().ahead_after;
    open(&mut watches, 1, 10, false).await;
    watches.reach(1, Revision(12));
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(requested(), None, "only a report enables the new field");
    report_hold(&leader, false).await;
    assert_eq!(requested(), Some(9));
    report_hold(&leader, true).await;
    assert_eq!(requested(), None);
    assert_eq!(next(&mut watches).await, Ok(vec![12]));
    assert!(watches.try_next().is_none());
}

/// Returns the event revisions and the position of the next update, if one is ready.
fn ready(watches: &mut Watches) -> Option<(Vec<u64>, u64)> {
    let WatchUpdate::Events { events, through } = watches.try_next()?.update else {
        panic!("the watch has ended");
    };
    Some((events.iter().map(|event| event.revision).collect(), through))
}

#[tokio::test(start_paused = true)]
async fn empty_page_reports_progress_only_to_a_watch_that_opts_in() {
    for reports_read_ahead in [false, true] {
        let (mut watches, leader) = play(past());
        let spec = WatchSpec {
            start: Bytes::from_static(b"/a/b/quiet"),
            from: Some(Revision(10)),
            reports_read_ahead,
            ..WatchSpec::default()
        };
        watches.open(1, &spec, Instant::now()).await.unwrap();
        watches.reach(1, Revision(12));
        tokio::time::sleep(Duration::from_millis(10)).await;
        report_hold(&leader, false).await;
        report_hold(&leader, true).await;
        assert_eq!(
            ready(&mut watches),
            reports_read_ahead.then_some((Vec::new(), 12))
        );
    }
}

/// Completes the open poll with the changes after revision 9, at position 12.
async fn resolve(leader: &MockLeader) {
    {
        let mut played = leader.0.lock().unwrap();
        played.position = 12;
        let (call, reply) = played.open.take().unwrap();
        respond(call, reply, played.followed(9));
    }
    tokio::time::sleep(Duration::from_millis(50)).await;
}

#[tokio::test(start_paused = true)]
async fn multi_group_watch_passes_a_held_group_but_its_progress_waits() {
    let (maps, second) = (Maps::default(), Arc::new(MockLeader(Mutex::new(past()))));
    let played = MockLeaderState {
        second_group: Some(second.clone()),
        ..past()
    };
    let (mut watches, held) = play_with(played, maps.clone());
    maps.publish(two_groups(1, Rule::WholeKey, 0));
    let spec = WatchSpec {
        start: Bytes::from_static(b"/a/b/"),
        end: Some(Bytes::from_static(b"/a/b0")),
        from: Some(Revision(10)),
        ..WatchSpec::default()
    };
    watches.open(1, &spec, Instant::now()).await.unwrap();
    let wait = Duration::from_millis(50);
    tokio::time::sleep(wait).await;
    second.0.lock().unwrap().changes.push(12);
    resolve(&second).await;
    report_hold(&held, false).await;
    assert_eq!(ready(&mut watches), None);
    report_hold(&held, true).await;
    assert_eq!(ready(&mut watches), Some((vec![12], 12)));

    watches.reach(1, Revision(12));
    tokio::time::sleep(wait).await;
    assert_eq!(ready(&mut watches), None);
    resolve(&held).await;
    assert_eq!(ready(&mut watches), Some((Vec::new(), 12)));
}
