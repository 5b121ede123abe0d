//! Watch tests against a router with mock groups, whose leaders hold each request open until the next one arrives.

mod crowds;
mod holds;
mod pins;
mod removed_groups;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{self, Followed, Listed, Record, Reply, Request, SessionProgress};
use caucus_api::{Failure, Groups, ReplyBody, ReplyTo, RequestBody};
use caucus_node_client::{LinksOptions, Maps, NodeLinks, PlacementClient};
use caucus_peer::{Hello, Peers, PeersOptions, TcpNet};
use caucus_ring::{
    ClusterId, ClusterMap, Epoch, Group, GroupId, GroupState, MapContent, Node, NodeId, Replica,
    ReplicaId, ReplicaRole, Revision, Roles, Rule, RuleEntry, Rules, SplitDirectory, SplitMode,
    SplitRange,
};
use caucus_sync::Mutex;
use prost::Message;
use tokio::time::Instant;

use super::{End, WatchSpec, WatchUpdate, Watches};
use crate::{Router, RouterOptions};

const NODE: NodeId = NodeId(1);
const KEY: Bytes = Bytes::from_static(b"/a/b/key");

/// The mock leader.
#[derive(Default)]
struct MockLeader(Mutex<MockLeaderState>);

#[derive(Default)]
struct MockLeaderState {
    /// The revisions at which the key changed.
    changes: Vec<u64>,
    position: u64,
    compacted: u64,
    floor: u64,
    /// Whether the leader has already removed the events below the compacted revision.
    has_removed_events: bool,
    open: Option<(u64, ReplyTo)>,
    questions: usize,
    /// The number of Replay and List requests.
    reads: usize,
    /// If present, the maximum number of revisions in a page of history.
    page: Option<u64>,
    /// The next request is refused as moved, and the open one stays open.
    refuses_next: bool,
    /// The failure of the next List request.
    list_failure: Option<Failure>,
    /// The leader that receives the requests to group 2.
    second_group: Option<Arc<MockLeader>>,
    /// The `reach` of the last request.
    reach: u64,
    /// The `ahead_after` of the last request.
    ahead_after: Option<u64>,
    /// If present, the requests that get no response.
    unanswered: Option<Vec<ReplyTo>>,
}

fn respond(call: u64, reply: ReplyTo, body: ReplyBody) {
    reply(Reply {
        call,
        body: Some(body),
        ..Reply::default()
    });
}

impl MockLeaderState {
    fn followed(&self, after: u64) -> ReplyBody {
        let changes = self.changes.iter().filter(|revision| **revision > after);
        let event = |revision: &u64| shard::Event {
            revision: *revision,
            key: KEY,
            record: Record::default().encode_to_vec().into(),
            ..shard::Event::default()
        };
        ReplyBody::Followed(Followed {
            events: changes.map(event).collect(),
            position: self.position,
            ..Followed::default()
        })
    }

    fn replay(&self, after: u64) -> ReplyBody {
        if self.has_removed_events && after + 1 < self.compacted {
            let revision = self.compacted;
            return ReplyBody::Error(Failure::Compacted { revision }.into());
        }
        let mut body = self.followed(after);
        if let (ReplyBody::Followed(followed), Some(page)) = (&mut body, self.page) {
            followed.position = self.position.min(after + page);
            followed.events.retain(|it| it.revision <= after + page);
        }
        body
    }
}

impl Groups for MockLeader {
    fn submit(&self, request: Request, reply: ReplyTo) {
        if matches!(request.body, Some(RequestBody::PinHistory(_))) {
            return respond(request.call, reply, ReplyBody::Outcome(Default::default()));
        }
        let mut played = self.0.lock().unwrap();
        if let Some(leader) = played.second_group.clone().filter(|_| request.group == 2) {
            drop(played);
            return leader.submit(request, reply);
        }
        if let Some(unanswered) = &mut played.unanswered {
            unanswered.push(reply);
            return;
        }
        played.reads += usize::from(!matches!(request.body, Some(RequestBody::Follow(_))));
        let body = match request.body.expect("a question") {
            RequestBody::Follow(follow) => {
                played.questions += 1;
                (played.reach, played.ahead_after) = (follow.reach, follow.ahead_after);
                if std::mem::take(&mut played.refuses_next) {
                    let moved = ReplyBody::Error(Failure::Moved { epoch: 0 }.into());
                    return respond(request.call, reply, moved);
                }
                if let Some((call, before)) = played.open.take() {
                    respond(call, before, played.followed(u64::MAX));
                }
                if !follow.partial {
                    played.open = Some((request.call, reply));
                    return;
                }
                played.followed(u64::MAX)
            }
            RequestBody::Replay(replay) => played.replay(replay.after),
            RequestBody::List(_) if played.list_failure.is_some() => {
                ReplyBody::Error(played.list_failure.take().unwrap().into())
            }
            RequestBody::List(list) => ReplyBody::Listed(Listed {
                compacted: match list.below_floor {
                    true => played.compacted,
                    false => played.compacted.max(played.floor),
                },
                ..Listed::default()
            }),
            other => panic!("{other:?}"),
        };
        drop(played);
        respond(request.call, reply, body);
    }

    fn progress(&self, _: SessionProgress) {}
}

pub(crate) fn map() -> Arc<ClusterMap> {
    let group = |id: u32, replicas| Group {
        id: GroupId(id),
        state: GroupState::Active,
        replicas,
    };
    let replica = Replica {
        id: ReplicaId(1),
        node: NODE,
        role: ReplicaRole::Voter,
    };
    let content = MapContent {
        splits: Default::default(),
        epoch: Epoch(1),
        cluster_id: ClusterId([7; 16]),
        vnodes: 4096,
        rules: Rules::default(),
        nodes: vec![Node {
            id: NODE,
            peer_address: "127.0.0.1:1".to_owned(),
            client_address: "127.0.0.1:2".to_owned(),
            zone: "a".to_owned(),
            roles: Roles::ALL,
        }],
        groups: vec![group(1, vec![replica])],
        placement: group(0, Vec::new()),
        owners: vec![GroupId(1); 4096],
        pending: Default::default(),
    };
    Arc::new(ClusterMap::new(content).unwrap())
}

/// Returns the watches of a new router, and the mock leader of its group.
fn play(played: MockLeaderState) -> (Watches, Arc<MockLeader>) {
    play_with(played, Maps::default())
}

fn play_with(played: MockLeaderState, maps: Maps) -> (Watches, Arc<MockLeader>) {
    let leader = Arc::new(MockLeader(Mutex::new(played)));
    maps.publish(map());
    (local_router(leader.clone(), maps).watches(), leader)
}

/// Returns a router on the only node of the map.
pub(crate) fn local_router(groups: Arc<dyn Groups>, maps: Maps) -> Router {
    let hello = Hello::new("test", 0);
    let peers = Peers::new(Arc::new(TcpNet::default()), hello, PeersOptions::default());
    let local = Some((NODE, groups));
    let links = NodeLinks::new(peers.clone(), LinksOptions::default(), 42, local);
    let placement = PlacementClient::new(peers, Vec::new());
    Router::new(RouterOptions::default(), links, placement, maps)
}

async fn open(watches: &mut Watches, watch: u64, from: u64, strict: bool) {
    let spec = WatchSpec {
        start: KEY,
        from: Some(Revision(from)),
        strict,
        ..WatchSpec::default()
    };
    let deadline = Instant::now() + RouterOptions::default().timeout;
    watches.open(watch, &spec, deadline).await.unwrap();
}

/// Returns the event revisions of the next message, or the reason why the watch ended.
async fn next(watches: &mut Watches) -> Result<Vec<u64>, End> {
    match watches.next().await.update {
        WatchUpdate::Events { events, .. } => {
            Ok(events.iter().map(|event| event.revision).collect())
        }
        WatchUpdate::Ended(end) => Err(end),
    }
}

fn past() -> MockLeaderState {
    MockLeaderState {
        changes: vec![3, 5, 9],
        position: 9,
        compacted: 5,
        ..MockLeaderState::default()
    }
}

#[tokio::test]
async fn history_is_delivered_while_a_follow_request_is_open() {
    let (mut watches, leader) = play(past());
    open(&mut watches, 1, 5, true).await;
    assert_eq!(next(&mut watches).await, Ok(vec![5, 9]));
    {
        let played = leader.0.lock().unwrap();
        assert_eq!(
            played.questions, 2,
            "one request for the position, one for the spans"
        );
        assert!(played.open.is_some());
    }
    // A progress request does not wait for the response either.
    watches.reach(1, Revision(9));
    assert_eq!(next(&mut watches).await, Ok(vec![]));
    assert_eq!(leader.0.lock().unwrap().questions, 2);
    // A second watch on the same key.
    open(&mut watches, 2, 9, true).await;
    assert_eq!(next(&mut watches).await, Ok(vec![9]));
    assert_eq!(leader.0.lock().unwrap().questions, 2);
}

#[tokio::test]
async fn watch_from_a_compacted_revision_is_rejected() {
    let (mut watches, _leader) = play(past());
    open(&mut watches, 1, 4, true).await;
    let compacted = End::Compacted { revision: 5 };
    assert_eq!(next(&mut watches).await, Err(compacted));
    // A resumed (non-strict) watch succeeds, because it misses no event.
    open(&mut watches, 1, 4, false).await;
    assert_eq!(next(&mut watches).await, Ok(vec![5, 9]));
}

#[tokio::test]
async fn compacted_history_is_unreadable_across_a_change_of_the_routing_rules() {
    let compacted = Err(End::Compacted { revision: 5 });
    let complete = Ok(vec![5, 9]);
    for (since, from, expected) in [(4, 4, &compacted), (3, 4, &complete), (9, 5, &complete)] {
        let maps = Maps::default();
        let played = MockLeaderState { floor: 9, ..past() };
        let (mut watches, _leader) = play_with(played, maps.clone());
        let mut content = map().content().clone();
        (content.epoch, content.pending.rules.since) = (Epoch(2), Revision(since));
        maps.publish(Arc::new(ClusterMap::new(content).unwrap()));
        open(&mut watches, 1, from, false).await;
        assert_eq!(&next(&mut watches).await, expected, "{since} {from}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_start_check_is_retried_after_a_mismatch_of_the_routing_rules() {
    let (mut watches, _leader) = play(MockLeaderState {
        list_failure: Some(Failure::Rules),
        ..past()
    });
    open(&mut watches, 1, 4, true).await;
    let compacted = End::Compacted { revision: 5 };
    assert_eq!(next(&mut watches).await, Err(compacted));
}

/// Returns a map with a rule for `/a/b/`. Group 1 owns the default vnode of [`KEY`], and group 2 owns the others.
fn two_groups(version: u64, rule: Rule, since: u64) -> Arc<ClusterMap> {
    let mut content = map().content().clone();
    let mut second = content.groups[0].clone();
    (second.id, second.replicas[0].id) = (GroupId(2), ReplicaId(2));
    content.groups.push(second);
    content.owners.fill(GroupId(2));
    content.owners[usize::from(map().vnode(&KEY).0)] = GroupId(1);
    let prefix = b"/a/b/".to_vec();
    content.rules = Rules::new(version, vec![RuleEntry { prefix, rule }]).unwrap();
    (content.epoch, content.pending.rules.since) = (Epoch(version + 1), Revision(since));
    Arc::new(ClusterMap::new(content).unwrap())
}

/// Opens a watch in two groups, and then deselects the vnodes of the second one, which lags. Also returns both leaders.
async fn watch_after_narrowing(compacted: u64) -> (Watches, [Arc<MockLeader>; 2]) {
    let (maps, lagging) = (Maps::default(), Arc::new(MockLeader::default()));
    let played = MockLeaderState {
        position: 30,
        second_group: Some(lagging.clone()),
        ..past()
    };
    let (mut watches, current) = play_with(played, maps.clone());
    maps.publish(two_groups(1, Rule::WholeKey, 0));
    let spec = WatchSpec {
        start: Bytes::from_static(b"/a/b/"),
        end: Some(Bytes::from_static(b"/a/b0")),
        from: Some(Revision(9)),
        by_group: true,
        ..WatchSpec::default()
    };
    watches.open(1, &spec, Instant::now()).await.unwrap();
    assert_eq!(next(&mut watches).await, Ok(vec![9]));
    tokio::time::sleep(Duration::from_millis(100)).await;

    let narrowed = two_groups(2, Rule::Segments(2), 25);
    let selected = narrowed.route_range(b"/a/b/", b"/a/b0");
    assert!(selected.is_subset(&narrowed.owned_by(GroupId(1))));
    maps.publish(narrowed);
    for leader in [&current, &lagging] {
        let (call, reply) = {
            let mut played = leader.0.lock().unwrap();
            (played.position, played.compacted) = (30, compacted);
            played.open.take().unwrap()
        };
        let moved = Failure::Moved { epoch: 0 };
        respond(call, reply, ReplyBody::Error(moved.into()));
    }
    (watches, [current, lagging])
}

#[tokio::test(start_paused = true)]
async fn a_lagging_group_reports_compaction_after_new_rules_deselect_its_vnodes() {
    let (mut watches, _leaders) = watch_after_narrowing(20).await;
    let wait = Duration::from_millis(100);
    let update = tokio::time::timeout(wait, next(&mut watches)).await;
    assert_eq!(update, Ok(Err(End::Compacted { revision: 20 })));
}

#[tokio::test(start_paused = true)]
async fn a_group_of_deselected_vnodes_reports_a_stall() {
    let (mut watches, [current, lagging]) = watch_after_narrowing(5).await;
    watches.require_progress();
    lagging.0.lock().unwrap().unanswered = Some(Vec::new());
    let mut ends = Vec::new();
    for _ in 0..30 {
        let update = tokio::time::timeout(Duration::from_millis(500), next(&mut watches));
        if let Ok(Err(end)) = update.await {
            ends.push(end);
        }
        // The selected group keeps responding.
        let mut played = current.0.lock().unwrap();
        if let Some((call, reply)) = played.open.take() {
            respond(call, reply, played.followed(u64::MAX));
        }
    }
    assert_eq!(ends, [End::Stalled]);
}

#[tokio::test(start_paused = true)]
async fn a_split_adds_only_the_groups_within_the_watched_range() {
    for (boundary, is_within) in [(b"/a/b/f", true), (b"/a/b/t", false)] {
        let (maps, second) = (Maps::default(), Arc::new(MockLeader::default()));
        let played = MockLeaderState {
            second_group: Some(second.clone()),
            ..past()
        };
        let (mut watches, first) = play_with(played, maps.clone());
        let whole = two_groups(1, Rule::Segments(2), 0);
        maps.publish(whole.clone());
        let spec = WatchSpec {
            start: Bytes::from_static(b"/a/b/a"),
            end: Some(Bytes::from_static(b"/a/b/m")),
            from: Some(Revision(10)),
            by_group: true,
            ..WatchSpec::default()
        };
        watches.open(1, &spec, Instant::now()).await.unwrap();
        let wait = Duration::from_millis(100);
        tokio::time::sleep(wait).await;

        let mut content = whole.content().clone();
        let (start, group) = (boundary.to_vec(), GroupId(2));
        content.epoch = Epoch(3);
        content.splits.directories.push(SplitDirectory {
            prefix: b"/a/b/".to_vec(),
            vnode: whole.vnode(&KEY),
            mode: SplitMode::Manual,
            ranges: vec![SplitRange { start, group }],
            target: None,
        });
        maps.publish(Arc::new(ClusterMap::new(content).unwrap()));
        let (call, reply) = first.0.lock().unwrap().open.take().unwrap();
        let moved = Failure::Moved { epoch: 0 };
        respond(call, reply, ReplyBody::Error(moved.into()));
        let update = tokio::time::timeout(wait, next(&mut watches)).await;
        assert!(update.is_err(), "{update:?}");
        assert_eq!(second.0.lock().unwrap().open.is_some(), is_within);
    }
}

#[tokio::test(start_paused = true)]
async fn new_vnodes_are_watched_from_the_first_of_several_rule_changes() {
    assert_eq!(revisions_after_widening(2, 0).await, [28]);
    assert_eq!(revisions_after_widening(3, 0).await, [12, 20, 28]);
    assert_eq!(revisions_after_widening(3, 15).await, [20, 28]);
}

/// Opens a watch under version 1 of the rules, and returns its events from the group that a later version adds.
async fn revisions_after_widening(version: u64, first_since: u64) -> Vec<u64> {
    let second = MockLeaderState {
        changes: vec![5, 12, 20, 28],
        position: 30,
        ..MockLeaderState::default()
    };
    let played = MockLeaderState {
        position: 30,
        second_group: Some(Arc::new(MockLeader(Mutex::new(second)))),
        ..MockLeaderState::default()
    };
    let maps = Maps::default();
    let (mut watches, first) = play_with(played, maps.clone());
    maps.publish(two_groups(1, Rule::Segments(2), first_since));
    let spec = WatchSpec {
        start: Bytes::from_static(b"/a/b/"),
        end: Some(Bytes::from_static(b"/a/b0")),
        from: Some(Revision(9)),
        by_group: true,
        ..WatchSpec::default()
    };
    watches.open(1, &spec, Instant::now()).await.unwrap();
    let wait = Duration::from_millis(100);
    tokio::time::sleep(wait).await;

    maps.publish(two_groups(version, Rule::WholeKey, 25));
    let (call, reply) = first.0.lock().unwrap().open.take().unwrap();
    let moved = Failure::Moved { epoch: 0 };
    respond(call, reply, ReplyBody::Error(moved.into()));
    let mut revisions = Vec::new();
    while let Ok(update) = tokio::time::timeout(wait, next(&mut watches)).await {
        revisions.extend(update.unwrap());
    }
    revisions
}

/// While a vnode moves, a leader refuses a request and keeps the previous one open.
#[tokio::test(start_paused = true)]
async fn a_refused_request_does_not_wait_for_the_open_one() {
    let (mut watches, leader) = play(past());
    open(&mut watches, 1, 5, true).await;
    assert_eq!(next(&mut watches).await, Ok(vec![5, 9]));
    tokio::time::sleep(Duration::from_millis(100)).await;
    leader.0.lock().unwrap().refuses_next = true;
    watches.reach(1, Revision(12));
    tokio::time::sleep(Duration::from_millis(500)).await;
    let played = leader.0.lock().unwrap();
    assert_eq!(
        played.questions, 4,
        "the refused request, and a new session"
    );
    assert_eq!(played.reach, 12, "the new session requests the revision");
}

#[tokio::test(start_paused = true)]
async fn a_closed_watch_stops_waiting_for_an_unavailable_group() {
    let (mut watches, leader) = play(past());
    open(&mut watches, 1, 5, true).await;
    assert_eq!(next(&mut watches).await, Ok(vec![5, 9]));
    leader.0.lock().unwrap().unanswered = Some(Vec::new());
    open(&mut watches, 2, 5, true).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    let runtime = tokio::runtime::Handle::current().metrics();
    let tasks = runtime.num_alive_tasks();
    watches.close(2);
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert!(runtime.num_alive_tasks() < tasks);
    assert!(watches.try_next().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_compacted_session_ends_only_the_watches_that_miss_events() {
    let (mut watches, leader) = play(past());
    open(&mut watches, 1, 10, false).await;
    open(&mut watches, 2, 30, false).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    let (call, reply) = {
        let mut played = leader.0.lock().unwrap();
        (played.position, played.compacted) = (30, 20);
        played.has_removed_events = true;
        played.changes.push(30);
        played.open.take().unwrap()
    };
    let failure = Failure::Compacted { revision: 20 };
    respond(call, reply, ReplyBody::Error(failure.into()));
    let updates = [next(&mut watches).await, next(&mut watches).await];
    assert!(updates.contains(&Ok(vec![30])));
    assert!(updates.contains(&Err(End::Compacted { revision: 20 })));
}

#[tokio::test(start_paused = true)]
async fn a_response_is_delivered_by_the_routing_rules_of_its_request() {
    let maps = Maps::default();
    let (mut watches, leader) = play_with(past(), maps.clone());
    let spec = WatchSpec {
        start: Bytes::from_static(b"/a/b/"),
        end: Some(Bytes::from_static(b"/a/b0")),
        from: Some(Revision(10)),
        ..WatchSpec::default()
    };
    watches.open(1, &spec, Instant::now()).await.unwrap();
    tokio::time::sleep(Duration::from_millis(10)).await;
    let entry = RuleEntry {
        prefix: b"/a/b/".to_vec(),
        rule: Rule::WholeKey,
    };
    let content = MapContent {
        epoch: Epoch(2),
        rules: Rules::new(1, vec![entry]).unwrap(),
        ..map().content().clone()
    };
    maps.publish(Arc::new(ClusterMap::new(content).unwrap()));
    let ((call, reply), body) = {
        let mut played = leader.0.lock().unwrap();
        played.position = 10;
        played.changes.push(10);
        (played.open.take().unwrap(), played.followed(9))
    };
    respond(call, reply, body);
    let wait = Duration::from_millis(100);
    let update = tokio::time::timeout(wait, next(&mut watches)).await;
    assert_eq!(update, Ok(Ok(vec![10])));
    tokio::time::sleep(wait).await;
    assert!(watches.try_next().is_none());
}

#[tokio::test(start_paused = true)]
async fn excess_progress_requests_are_merged() {
    let (mut watches, leader) = play(past());
    open(&mut watches, 1, 5, true).await;
    assert_eq!(next(&mut watches).await, Ok(vec![5, 9]));
    for revision in 10..=100 {
        watches.reach(1, Revision(revision));
    }
    let wait = Duration::from_millis(10);
    tokio::time::sleep(wait).await;
    for (position, is_notified) in [(10, true), (50, false), (100, true)] {
        let ((call, reply), body) = {
            let mut played = leader.0.lock().unwrap();
            played.position = position;
            (played.open.take().unwrap(), played.followed(9))
        };
        respond(call, reply, body);
        tokio::time::sleep(wait).await;
        assert_eq!(watches.try_next().is_some(), is_notified, "{position}");
    }
}
