//! The concurrency of a restore and the work that it sends, counted on a paused clock.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::pipeline::IN_FLIGHT_MAX;

/// A target whose first write is slow.
#[derive(Default)]
struct Slow(Mutex<WriteStats>);

#[derive(Default)]
struct WriteStats {
    writes: u64,
    /// The number of writes that had started when the first write completed.
    writes_during_first: u64,
    in_flight: usize,
    in_flight_max: usize,
    open_keys: BTreeSet<Bytes>,
    revisions: BTreeMap<Bytes, u64>,
    keep_alives: u64,
}

impl RestoreTarget for Slow {
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>> {
        let (mut entries, mut keys) = (BytesMut::from(entries), Vec::new());
        let mut seen = self.0.lock().unwrap();
        while let Some(entry) = caucus_api::backup::take(&mut entries).unwrap() {
            let Some(EntryKind::Key(Item { key, record })) = entry.kind else {
                panic!("{entry:?}");
            };
            assert!(seen.open_keys.insert(key.clone()), "{key:?} is in flight");
            let revision = record.unwrap().mod_revision;
            assert!(seen.revisions.insert(key.clone(), revision) < Some(revision));
            keys.push(key);
        }
        seen.writes += 1;
        seen.in_flight += 1;
        seen.in_flight_max = seen.in_flight_max.max(seen.in_flight);
        let is_first = seen.writes == 1;
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(if is_first { 2200 } else { 1 })).await;
            let mut seen = self.0.lock().unwrap();
            seen.in_flight -= 1;
            seen.open_keys.retain(|key| !keys.contains(key));
            if is_first {
                seen.writes_during_first = seen.writes;
            }
            Ok(())
        })
    }

    fn grant(&self, Lease { id, .. }: Lease) -> BoxFuture<'_, Result<u64, String>> {
        async move { Ok(id) }.boxed()
    }

    fn keep_alive(&self, _: Vec<u64>) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        self.0.lock().unwrap().keep_alives += 1;
        async { Ok(Vec::new()) }.boxed()
    }
}

/// Restores 100 changes spread over `keys` keys. Each change fills a request.
async fn restore_slowly(keys: u64, lease: u64) -> WriteStats {
    let value = Bytes::from(vec![7; 256 << 10]);
    let change = |revision: u64| {
        let record = Record {
            value: value.clone(),
            mod_revision: revision,
            lease,
            ..Record::default()
        };
        let (key, record) = (format!("/{:03}", revision % keys).into(), Some(record));
        Ok(vec![Entry::from(EntryKind::Key(Item { key, record }))])
    };
    let (target, changes) = (
        Slow::default(),
        futures::stream::iter((1..=100).map(change)),
    );
    write((changes, u64::MAX), &KeySelection::default(), &target)
        .await
        .unwrap();
    let seen = target.0.into_inner().unwrap();
    assert_eq!((seen.in_flight, seen.revisions.len() as u64), (0, keys));
    seen
}

#[tokio::test(start_paused = true)]
async fn a_slow_request_delays_only_its_own_keys() {
    let distinct = restore_slowly(100, 0).await;
    assert_eq!(distinct.writes_during_first, 100);
    assert_eq!(distinct.in_flight_max, IN_FLIGHT_MAX);
    let repeated = restore_slowly(40, 0).await;
    assert!(repeated.writes_during_first < repeated.writes);
    assert_eq!(repeated.revisions.values().min(), Some(&61));
}

#[tokio::test(start_paused = true)]
async fn keepalives_follow_an_interval_instead_of_each_request() {
    let seen = restore_slowly(100, 9).await;
    assert_eq!((seen.writes, seen.in_flight_max), (100, 1));
    // The last keepalive checks that the lease has survived.
    assert_eq!(seen.keep_alives, 5 + 1);
}
