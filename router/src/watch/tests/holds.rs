//! Tests of watches on a group that an undecided transaction holds back.

use super::*;

/// Completes the open poll of a group that has applied revision 12, optionally with the page of that change.
async fn report_hold(leader: &MockLeader, has_page: bool) {
    {
        let mut played = leader.0.lock().unwrap();
        let mut hold = shard::Hold {
            highest: 12,
            ..shard::Hold::default()
        };
        if has_page {
            (hold.after, hold.through) = (9, 12);
            hold.events.push(shard::Event {
                revision: 12,
                key: KEY,
                ..shard::Event::default()
            });
        }
        let followed = Followed {
            position: played.position,
            hold: Some(Box::new(hold)),
            ..Followed::default()
        };
        let (call, reply) = played.open.take().unwrap();
        answer(call, reply, ReplyBody::Followed(followed));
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
