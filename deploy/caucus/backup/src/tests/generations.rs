//! A cluster that discards or replaces its history ends its chain of backups.

use super::*;

/// Returns a store of generation 0 with two backups. The second one holds a put, an overwrite and a delete.
async fn backed_up(place: &Destination) -> FakeStore {
    let mut store = FakeStore {
        generation: Some(0),
        ..FakeStore::default()
    };
    let options = backup_options(false, None);
    store.put(1, b"old".to_vec());
    store.put(2, b"old".to_vec());
    create(place, &store, &options).await.unwrap();
    store.put(1, b"discarded".to_vec());
    store.put(3, b"discarded".to_vec());
    store.delete(2);
    create(place, &store, &options).await.unwrap();
    store
}

/// Discards the changes of the second backup. The revision stays.
fn recover(store: &mut FakeStore) {
    store.changes.truncate(2);
    (0..3).for_each(|_| store.delete(99));
    store.generation = Some(1);
}

#[tokio::test]
async fn the_first_backup_of_a_generation_is_full() {
    for later_writes in [0, 1] {
        let (_folder, place) = temporary();
        let mut store = backed_up(&place).await;
        let before = store.clone();
        recover(&mut store);
        (0..later_writes).for_each(|_| store.put(4, vec![1]));
        let options = backup_options(false, None);
        let made = crate::create(&place, &store, &options).await.unwrap();
        let kinds = Vec::from_iter(made.backups.iter().map(|backup| backup.kind));
        assert_eq!(kinds, [Kind::Full]);
        assert!(made.warnings[0].contains("group recovery"), "{made:?}");
        let latest = restored(&place, RestorePoint::Latest, None).await;
        assert_eq!(latest.unwrap(), store.at(store.revision()));

        // The earlier generation stays restorable, also at a revision that both have.
        let earlier_ms = place.list().await.unwrap().backups()[1].time_ms;
        let earlier = restored(&place, RestorePoint::Time(earlier_ms), None).await;
        assert_eq!(earlier.unwrap(), before.at(5));
        let next = advance(&place, &mut store, &options).await;
        assert_eq!(next.kind, Kind::Changes);

        // Without their full backup, the new changes do not attach to the earlier generation.
        place.remove(&made.backups[0].id).await.unwrap();
        let orphaned = restored(&place, RestorePoint::Latest, None).await;
        assert!(matches!(orphaned, Err(Error::NoBackup(_))), "{orphaned:?}");
    }
}

#[tokio::test]
async fn an_interrupted_backup_is_not_resumed_in_another_generation() {
    let (_folder, place) = temporary();
    let (mut store, options) = (large(), backup_options(false, None));
    store.cut = Some(20 << 20);
    create(&place, &store, &options).await.unwrap_err();
    store.changes[0].1 = Some("surviving".into());
    (store.cut, store.generation) = (None, Some(1));
    assert_eq!(create(&place, &store, &options).await.unwrap().len(), 1);
    assert!(restored(&place, RestorePoint::Latest, None).await.unwrap() == store.at(30));
}

/// A store that is recovered after its first read.
struct RecoveredMidway(Mutex<FakeStore>);

impl BackupSource for RecoveredMidway {
    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
        let mut store = self.0.lock().unwrap();
        let before = store.clone();
        recover(&mut store);
        store.put(4, vec![1]);
        async move { before.read(request).await }.boxed()
    }
}

#[tokio::test]
async fn a_run_does_not_span_two_generations() {
    let (_folder, place) = temporary();
    let source = RecoveredMidway(Mutex::new(backed_up(&place).await));
    let failed = crate::create(&place, &source, &backup_options(false, None)).await;
    assert!(failed.unwrap_err().to_string().contains("replaced"));
    assert_eq!(place.list().await.unwrap().backups().len(), 2);
}

#[tokio::test]
async fn a_chain_of_an_earlier_release_continues_only_in_the_first_generation() {
    for (generation, kind) in [(0, Kind::Changes), (1, Kind::Full)] {
        let (_folder, place) = temporary();
        let (mut store, options) = (FakeStore::default(), backup_options(false, None));
        assert_eq!(advance(&place, &mut store, &options).await.generation, None);
        store.generation = Some(generation);
        assert_eq!(advance(&place, &mut store, &options).await.kind, kind);
        assert!(restored(&place, RestorePoint::Latest, None).await.unwrap() == store.at(2));
    }
}
