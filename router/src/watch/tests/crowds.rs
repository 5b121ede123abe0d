//! Tests of many watches that catch up together.

use std::collections::BTreeMap;

use super::*;

/// Returns the event revisions of each watch, or `None` if it has ended as compacted.
async fn drain(watches: &mut Watches) -> BTreeMap<u64, Option<Vec<u64>>> {
    let (mut all, quiet) = (BTreeMap::new(), Duration::from_millis(200));
    while let Ok(message) = tokio::time::timeout(quiet, watches.next()).await {
        let own = all.entry(message.watch).or_insert(Some(Vec::new()));
        match message.update {
            WatchUpdate::Events { events, .. } => {
                own.as_mut()
                    .unwrap()
                    .extend(events.iter().map(|it| it.revision));
            }
            WatchUpdate::Ended(end) => {
                assert!(matches!(end, End::Compacted { .. }), "{end:?}");
                *own = None;
            }
        }
    }
    all
}

/// Returns a history of ten pages.
fn paged() -> MockLeaderState {
    MockLeaderState {
        changes: (1..=20).map(|number| number * 50).collect(),
        position: 1000,
        page: Some(100),
        ..MockLeaderState::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_watches_share_their_reads_and_keep_their_own_positions() {
    for (compacted, strict) in [(0, true), (600, true), (600, false)] {
        let (mut watches, leader) = play(MockLeaderState {
            compacted,
            has_removed_events: true,
            ..paged()
        });
        for from in 1..=1000 {
            open(&mut watches, from, from, strict).await;
        }
        let all = drain(&mut watches).await;
        for from in 1..=1000 {
            let own = paged().changes.into_iter().filter(|it| *it >= from);
            assert_eq!(
                all[&from],
                (from >= compacted).then(|| own.collect()),
                "{from}"
            );
        }
        let reads = leader.0.lock().unwrap().reads;
        assert!(reads <= 30, "{reads} reads");
    }
}

#[tokio::test(start_paused = true)]
async fn a_very_old_watch_does_not_hold_back_a_recent_one() {
    let (mut watches, leader) = play(MockLeaderState {
        changes: vec![100_000],
        position: 100_000,
        ..paged()
    });
    for watch in 0..10 {
        open(&mut watches, watch, 1, false).await;
    }
    open(&mut watches, 10, 99_990, false).await;
    assert_eq!(watches.next().await.watch, 10);
    assert!(leader.0.lock().unwrap().reads <= 5);
}

#[tokio::test(start_paused = true)]
async fn a_shared_page_gives_each_watch_only_its_own_keys() {
    let (mut watches, leader) = play(past());
    let spans = [
        ("/a/b/other", None),
        ("/a/b/", Some("/a/b0")),
        ("/a/b/key", None),
    ];
    for (watch, (start, end)) in (0..).zip(spans) {
        let spec = WatchSpec {
            start: start.into(),
            end: end.map(Bytes::from),
            from: Some(Revision(5)),
            ..WatchSpec::default()
        };
        watches.open(watch, &spec, Instant::now()).await.unwrap();
    }
    let all = Vec::from_iter(drain(&mut watches).await.into_values().flatten());
    assert_eq!(all, [vec![], vec![5, 9], vec![5, 9]]);
    assert_eq!(leader.0.lock().unwrap().reads, 1);
}

#[tokio::test(start_paused = true)]
async fn watches_opened_before_the_first_data_group_receive_its_events() {
    let maps = Maps::default();
    let (mut watches, _leader) = play_with(past(), maps.clone());
    let (mut empty, mut formed) = (map().content().clone(), map().content().clone());
    (empty.epoch, formed.epoch) = (Epoch(2), Epoch(3));
    empty.groups.clear();
    empty.owners.fill(GroupId::PLACEMENT);
    maps.publish(Arc::new(ClusterMap::new(empty).unwrap()));
    open(&mut watches, 1, 5, true).await;
    open(&mut watches, 2, 5, false).await;
    assert_eq!(drain(&mut watches).await, BTreeMap::new());
    maps.publish(Arc::new(ClusterMap::new(formed).unwrap()));
    tokio::time::sleep(Duration::from_secs(2)).await;
    let expected = [1, 2].map(|watch| (watch, Some(vec![5, 9])));
    assert_eq!(drain(&mut watches).await, BTreeMap::from(expected));
}

#[tokio::test(start_paused = true)]
async fn live_feed_with_unread_changes_is_behind_but_not_stalled() {
    let (maps, leader) = (Maps::default(), Arc::new(MockLeader(Mutex::new(past()))));
    maps.publish(map());
    let router = local_router(leader.clone(), maps);
    let mut watches = router.watches();
    watches.require_progress();
    open(&mut watches, 1, 10, false).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    for page in 1..=9 {
        {
            let mut played = leader.0.lock().unwrap();
            played.position += 100;
            let followed = Followed {
                position: played.position,
                has_more: page < 9,
                ..Followed::default()
            };
            let (call, reply) = played.open.take().unwrap();
            respond(call, reply, ReplyBody::Followed(followed));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let lag = router.watch_lag();
        let expected = if page < 9 { (1, page) } else { (0, 0) };
        assert_eq!((lag.behind, lag.oldest.as_secs()), expected);
        assert!(watches.try_next().is_none());
    }
}
