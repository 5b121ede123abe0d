//! Tests of mergers and their shared frontier, with mock followers.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::*;
use crate::fan_out::frontier::FollowerSet;
use crate::watch::progress_requests::ProgressRequests;

const INTERVAL: Duration = Duration::from_millis(50);
const MOMENT: Duration = Duration::from_millis(1);

/// A mock follower of one group.
struct MockFollower {
    /// The group watch of each merger.
    inputs: Vec<WatchSender>,
    commands: mpsc::UnboundedReceiver<Command>,
    requests: ProgressRequests,
    position: u64,
}

/// Running mergers of groups that are numbered from 1, whose inputs are synced.
struct MergerRig {
    groups: Vec<MockFollower>,
    merged: mpsc::UnboundedReceiver<WatchMessage>,
    _wants: Vec<mpsc::UnboundedSender<u64>>,
}

impl MergerRig {
    fn start(mergers: u64) -> MergerRig {
        MergerRig::with_groups(mergers, 2)
    }

    /// Starts mergers of three groups, of which group 2 is held at revision 5.
    fn with_hold(mergers: u64) -> MergerRig {
        let rig = MergerRig::with_groups(mergers, 3);
        for input in &rig.groups[1].inputs {
            input.signal(MergeSignal::Held, 5);
        }
        rig
    }

    fn with_groups(mergers: u64, groups: u32) -> MergerRig {
        let (outlet, merged) = mpsc::unbounded_channel();
        let (frontiers, mut followers) = (SharedFrontiers::default(), FollowerSet::new());
        let groups = (1..=groups).map(|group| {
            let (follower, commands) = mpsc::unbounded_channel();
            followers.insert(group, follower);
            MockFollower {
                inputs: Vec::new(),
                commands,
                requests: ProgressRequests::default(),
                position: 0,
            }
        });
        let mut groups: Vec<MockFollower> = groups.collect();
        let start = |watch| {
            let (inlet, messages) = mpsc::unbounded_channel();
            let input = |group| WatchSender::new((watch, 1), group, inlet.clone()).for_merger();
            let output = WatchSender::new((watch, 1), 0, outlet.clone());
            let mut merger = Merger::new(output, 0, (frontiers.clone(), INTERVAL), input(0));
            for (mock, (group, follower)) in groups.iter_mut().zip(&followers) {
                merger.add(*group, follower.clone(), watch);
                input(*group).signal(MergeSignal::Synced, 0);
                mock.inputs.push(input(*group));
            }
            let (wants, wanted) = mpsc::unbounded_channel();
            tokio::spawn(merger.run(messages, wanted));
            wants
        };
        MergerRig {
            _wants: (0..mergers).map(start).collect(),
            groups,
            merged,
        }
    }

    /// Advances a group. Only group 1 has an event at that revision.
    fn send(&mut self, group: usize, revision: u64) {
        let mock = &mut self.groups[group - 1];
        mock.position = revision;
        for input in mock.inputs.iter().filter(|_| group == 1) {
            let event = Event {
                revision,
                key: Bytes::new(),
                record: None,
                previous: None,
                event_order: 0,
            };
            offer(input, vec![Arc::new(event)], revision);
        }
    }

    /// Waits, and returns the progress requests to lagging groups, and the revisions of the delivered events.
    async fn after(&mut self, time: Duration) -> (Vec<(u32, u64)>, Vec<u64>) {
        let (mut requests, mut revisions) = (Vec::new(), Vec::new());
        for pause in [time, MOMENT] {
            sleep(pause).await;
            for (mock, group) in self.groups.iter_mut().zip(1..) {
                while let Ok(command) = mock.commands.try_recv() {
                    if let Command::Advance(request) = command {
                        requests.extend(
                            Some((group, request.target)).filter(|it| it.1 > mock.position),
                        );
                        mock.requests.add_frontier(request);
                    } else if let Command::Reach(_, revision) = command {
                        requests.push((group, revision));
                    }
                }
                mock.requests.report_frontier(group, mock.position);
            }
        }
        while let Ok(message) = self.merged.try_recv() {
            if let WatchUpdate::Events { events, .. } = message.update {
                revisions.extend(events.iter().map(|event| event.revision));
            }
        }
        (requests, revisions)
    }
}

fn offer(input: &WatchSender, events: Vec<Arc<Event>>, through: u64) {
    let update = WatchUpdate::Events { events, through };
    assert_eq!(input.offer(update), Offered::Taken);
}

#[tokio::test(start_paused = true)]
async fn a_hundred_watches_share_one_progress_request() {
    let mut rig = MergerRig::start(100);
    rig.send(1, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![(2, 10)], vec![]));
    rig.send(2, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![10; 100]));
}

#[tokio::test(start_paused = true)]
async fn the_frontier_does_not_pass_an_input_that_is_catching_up() {
    let mut rig = MergerRig::start(3);
    rig.groups[1].inputs[0].signal(MergeSignal::Unsynced, 5);
    rig.send(1, 10);
    rig.send(2, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![10; 2]));
    offer(&rig.groups[1].inputs[0], Vec::new(), 9);
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![]));
    rig.groups[1].inputs[0].signal(MergeSignal::Synced, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![10]));
}

#[tokio::test(start_paused = true)]
async fn only_a_held_group_receives_a_request_from_each_watch() {
    let mut rig = MergerRig::with_hold(100);
    rig.send(1, 10);
    let mut requests = vec![(2, 10); 100];
    requests.push((3, 10));
    assert_eq!(rig.after(MOMENT).await, (requests, vec![]));
    rig.send(3, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![]));
    for input in &rig.groups[1].inputs {
        offer(input, Vec::new(), 10);
    }
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![10; 100]));
}

#[tokio::test(start_paused = true)]
async fn idle_watches_share_one_request_after_a_release() {
    let mut rig = MergerRig::with_hold(100);
    for input in &rig.groups[1].inputs {
        input.signal(MergeSignal::Released, 6);
    }
    rig.send(1, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![(2, 10), (3, 10)], vec![]));
    rig.send(2, 10);
    rig.send(3, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![10; 100]));
}

#[tokio::test(start_paused = true)]
async fn an_earlier_frontier_does_not_pass_a_released_group() {
    let mut rig = MergerRig::with_hold(2);
    rig.send(1, 10);
    assert!(rig.after(MOMENT).await.1.is_empty());
    // The second merger keeps the frontier of the groups 1 and 3 running.
    rig.groups[1].inputs[0].signal(MergeSignal::Released, 6);
    rig.send(3, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![(2, 10)], vec![]));
    rig.send(2, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![10]));
}

#[test]
fn order_within_a_revision_does_not_depend_on_arrival() {
    let event = |(key, event_order): (&'static str, u32)| {
        Arc::new(Event {
            revision: 7,
            key: key.into(),
            record: None,
            previous: None,
            event_order,
        })
    };
    let parts = [[("d", 0), ("b", 1)], [("c", 0), ("a", 2)]];
    for arrival in [[0, 1], [1, 0]] {
        let mut buffer = MergeBuffer::default();
        for part in arrival {
            buffer.add(parts[part].map(event).into(), None);
        }
        let keys: Vec<Bytes> = buffer.up_to(7).iter().map(|it| it.key.clone()).collect();
        assert_eq!(keys, ["c", "d", "b", "a"]);
    }
}

#[tokio::test(start_paused = true)]
async fn events_within_an_interval_share_a_round() {
    let mut rig = MergerRig::start(1);
    rig.send(1, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![(2, 10)], vec![]));
    rig.send(2, 10);
    rig.send(1, 11);
    rig.send(1, 12);
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![10]));
    assert_eq!(rig.after(INTERVAL).await, (vec![(2, 12)], vec![]));
    rig.send(1, 13);
    let during_a_round = rig.after(2 * INTERVAL).await;
    assert_eq!(during_a_round, (vec![], vec![]));
    rig.send(2, 12);
    assert_eq!(rig.after(MOMENT).await, (vec![(2, 13)], vec![11, 12]));
}

#[tokio::test(start_paused = true)]
async fn an_idle_watch_resumes_at_the_position_of_the_move() {
    for (other_moves, resume) in [(false, 91), (true, 81)] {
        let mut rig = MergerRig::start(1);
        rig.groups[0].inputs[0].end(GroupWatchEnd::moved(91));
        assert_eq!(rig.after(MOMENT).await, (vec![(2, 90)], vec![]));
        match other_moves {
            true => rig.groups[1].inputs[0].end(GroupWatchEnd::moved(81)),
            false => offer(&rig.groups[1].inputs[0], Vec::new(), 95),
        }
        let message = rig.merged.recv().await.unwrap();
        assert!(message.has_moved);
        let expected = End::Lagging { resume };
        assert!(matches!(message.update, WatchUpdate::Ended(end) if end == expected));
    }
}

#[tokio::test(start_paused = true)]
async fn round_starts_early_before_the_credits_run_out() {
    let mut rig = MergerRig::start(1);
    rig.send(1, 10);
    rig.send(2, 10);
    assert_eq!(rig.after(MOMENT).await, (vec![], vec![10]));
    for revision in 11..18 {
        rig.send(1, revision);
        assert_eq!(rig.after(MOMENT).await, (vec![], vec![]));
    }
    rig.send(1, 18);
    assert_eq!(rig.after(MOMENT).await, (vec![(2, 18)], vec![]));
}
