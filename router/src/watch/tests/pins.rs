//! Tests of the history pins of watches.

use tokio::time::sleep;

use super::*;
use crate::state::Announcement;

/// A group that reports its compacted revision and leaves all other requests open, so that no catch-up ends.
struct StalledGroup(MockLeader, Mutex<Vec<ReplyTo>>);

impl Groups for StalledGroup {
    fn submit(&self, request: Request, reply: ReplyTo) {
        match matches!(request.body, Some(RequestBody::List(_))) {
            true => self.0.submit(request, reply),
            false => self.1.lock().unwrap().push(reply),
        }
    }

    fn progress(&self, _: SessionProgress) {}
}

fn router_of(groups: Arc<dyn Groups>) -> Router {
    let maps = Maps::default();
    maps.publish(map());
    local_router(groups, maps)
}

#[tokio::test(start_paused = true)]
async fn a_watch_pins_no_start_revision_that_is_compacted() {
    for strict in [false, true] {
        for (from, expected) in [(4, Announcement::Stop), (5, Announcement::Pin(4))] {
            let group = StalledGroup(MockLeader(Mutex::new(past())), Mutex::new(Vec::new()));
            let router = router_of(Arc::new(group));
            let mut watches = router.watches();
            open(&mut watches, 1, from, strict).await;
            sleep(Duration::from_secs(3)).await;
            let announcement = router.shared.pins.next_announcement();
            assert_eq!(announcement, expected, "{strict} {from}");
        }
    }
}

/// Completes the open poll at a position, and waits for the next poll.
async fn respond_at(leader: &MockLeader, position: u64) {
    {
        let mut played = leader.0.lock().unwrap();
        played.position = position;
        let (call, reply) = played.open.take().expect("a poll is open");
        respond(call, reply, played.followed(u64::MAX));
    }
    sleep(Duration::from_millis(20)).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_keeps_its_pin_until_a_new_session_advances() {
    let leader = Arc::new(MockLeader(Mutex::new(past())));
    let router = router_of(leader.clone());
    let mut watches = router.watches();
    open(&mut watches, 1, 9, true).await;
    assert_eq!(next(&mut watches).await, Ok(vec![9]));
    sleep(Duration::from_millis(100)).await;
    // The progress request causes a poll, whose refusal ends the session.
    leader.0.lock().unwrap().refuses_next = true;
    watches.reach(1, Revision(20));
    sleep(Duration::from_millis(100)).await;
    respond_at(&leader, 9).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(router.shared.pins.next_announcement(), Announcement::Pin(9));
    respond_at(&leader, 20).await;
    assert_eq!(router.shared.pins.next_announcement(), Announcement::Stop);
}
