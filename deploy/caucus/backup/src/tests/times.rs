//! Restores to a time.

use caucus_api::placement::TimeMark;

use super::*;

/// A store whose revision N is granted in second 10 × N, except that the marks of revisions 7 and 8 are merged.
struct TimedStore(FakeStore);

impl BackupSource for TimedStore {
    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
        self.0.read(request)
    }

    fn time_marks(&self, after: u64) -> BoxFuture<'_, Result<Vec<TimeMark>, String>> {
        let revisions = (after + 1..=self.0.revision()).filter(|revision| *revision != 7);
        let mark = |revision| TimeMark {
            revision,
            since_s: if revision == 8 { 70 } else { 10 * revision },
            until_s: 10 * revision,
        };
        let page = revisions.map(mark).take(2).collect();
        async { Ok(page) }.boxed()
    }
}

/// Writes up to a revision and creates a backup.
async fn save(
    place: &Destination,
    store: &mut FakeStore,
    revision: u64,
    now_ms: fn() -> u64,
    has_times: bool,
) {
    (store.revision()..revision).for_each(|key| store.put(key, vec![1]));
    let timed = TimedStore(store.clone());
    let source: &dyn BackupSource = if has_times { &timed } else { &*store };
    let options = BackupOptions {
        now_ms,
        ..backup_options(false, None)
    };
    crate::create(place, source, &options).await.unwrap();
}

#[tokio::test]
async fn a_time_selects_its_revision_or_reports_the_shortfall() {
    let (_folder, place) = temporary();
    let mut store = FakeStore::default();
    save(&place, &mut store, 2, || 25_000, true).await;
    save(&place, &mut store, 9, || 95_200, true).await;
    save(&place, &mut store, 12, || 125_000, false).await;
    store.compacted = 13;
    save(&place, &mut store, 14, || 145_000, true).await;

    let inventory = place.list().await.unwrap();
    for (time_ms, revision, second, shortfall) in [
        (29_999, 2, 29, None),
        (30_500, 2, 29, Some(Shortfall::Imprecise)),
        (30_999, 3, 30, None),
        (69_999, 6, 69, None),
        (75_999, 6, 69, Some(Shortfall::Imprecise)),
        (80_999, 8, 80, None),
        (95_999, 9, 95, None),
        (115_999, 9, 95, Some(Shortfall::NoTimes)),
        (135_999, 12, 125, Some(Shortfall::Gap)),
        (140_999, 14, 140, None),
        (200_999, 14, 145, Some(Shortfall::AfterNewest)),
    ] {
        let when = RestorePoint::Time(time_ms);
        let point = inventory.chain(None, when).unwrap().point_in_time();
        assert_eq!(
            point,
            Some(PointInTime {
                revision,
                second,
                shortfall
            }),
            "{time_ms}"
        );
        assert!(restored(&place, when, None).await.unwrap() == store.at(revision));
    }
    let error = inventory
        .chain(None, RestorePoint::Time(19_999))
        .unwrap_err();
    assert!(
        error.to_string().contains("the earliest is from"),
        "{error}"
    );
}

#[tokio::test]
async fn the_clock_of_the_cluster_overrides_that_of_the_creator() {
    let (_folder, place) = temporary();
    let mut store = FakeStore::default();
    save(&place, &mut store, 2, || 1_000, true).await;
    save(&place, &mut store, 6, || 2_000, true).await;
    let inventory = place.list().await.unwrap();
    let until = |time_ms| {
        inventory
            .chain(None, RestorePoint::Time(time_ms))
            .unwrap()
            .until()
    };
    assert_eq!([until(1_999), until(45_999)], [2, 4]);
}

#[tokio::test]
async fn contradictory_marks_name_the_candidates() {
    let (_folder, place) = temporary();
    let mut store = FakeStore::default();
    save(&place, &mut store, 2, || 1_800_000_001_000, true).await;
    save(&place, &mut store, 6, || 1_800_000_100_000, true).await;
    let inventory = place.list().await.unwrap();
    let chain = inventory.chain(None, RestorePoint::Latest).unwrap();
    let select_at = |later: &str, time_ms| {
        let mut all = chain.links().to_vec();
        for (backup, text) in all.iter_mut().zip(["2,1800000001", later]) {
            backup.times = Some(text.to_owned().try_into().unwrap());
        }
        PointInTime::select(&all, time_ms)
    };
    let select = |later| select_at(later, 1_800_000_030_999);
    let error = select("3,1800000900 3,1,881").unwrap_err().to_string();
    assert!(error.contains("2, or a revision from 3 to 6"), "{error}");
    // The first mark is a merged minute, and the second one is ahead of its backup.
    for later in ["6,1800000059,59", "6,1800000900"] {
        assert_eq!(select(later).unwrap().shortfall, Some(Shortfall::Imprecise));
    }
    // After a backward step of the clock, the last mark ends after its backup was taken.
    let point = select_at("6,1800000104,5", 1_800_000_104_999).unwrap();
    let shortfall = Some(Shortfall::AfterNewest);
    assert_eq!((point.revision, point.shortfall), (6, shortfall));
}
