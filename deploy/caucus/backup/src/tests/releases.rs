//! The encrypted chains that the releases wrote.

use super::*;

/// A store with the identity of the cluster that a backup belongs to.
struct ReleasedCluster(FakeStore, Manifest);

impl BackupSource for ReleasedCluster {
    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
        Box::pin(async move {
            let mut contents = self.0.read(request).await?;
            contents.cluster.clone_from(&self.1.cluster);
            contents.generation = Some(self.1.generation.unwrap_or(0));
            Ok(contents)
        })
    }
}

async fn restored_keys(place: &Destination, backup: &str, key: &Arc<Key>) -> u64 {
    let chain = place.list().await.unwrap().chain_to(backup).unwrap();
    let (keys, all, target) = (keyring(&[key]), KeySelection::default(), DryRun::default());
    restore((place, &chain), &keys, &all, &target)
        .await
        .unwrap();
    target.keys()
}

#[tokio::test]
async fn the_chains_of_all_releases_are_restored_and_continued() {
    let key = Arc::new(Key::of("0123456789abcdef".repeat(4).as_bytes()).unwrap());
    // The manifests of format 1 have no MAC, so a full backup follows them.
    for (release, kind) in [
        ("format-1", Kind::Full),
        ("level-11", Kind::Changes),
        ("level-12", Kind::Changes),
        ("level-13", Kind::Changes),
        ("level-14", Kind::Changes),
    ] {
        let fixture = format!("{}/testdata/{release}", env!("CARGO_MANIFEST_DIR"));
        let (fixture, (_folder, place)) = (Destination::open(&fixture).unwrap(), temporary());
        let inventory = fixture.list().await.unwrap();
        for backup in inventory.backups() {
            for name in fixture.names(&backup.id).await.unwrap() {
                let file = fixture.get(&backup.path(&name)).await.unwrap().unwrap();
                place.put(&backup.path(&name), file.into()).await.unwrap();
            }
        }
        let last = inventory.backups().last().unwrap();
        let mut store = FakeStore::default();
        (0..last.revision).for_each(|_| store.delete(0));
        store.put(1, vec![1]);
        let source = ReleasedCluster(store, last.clone());
        let made = crate::create(&place, &source, &backup_options(false, Some(&key))).await;
        let made = made.unwrap().backups.remove(0);
        assert_eq!(made.kind, kind, "{release}");
        // The releases delete only parts with such names.
        let (number, _) = made.parts[0].file.split_once('.').unwrap();
        assert!(number.starts_with('0') && number.parse::<u32>().is_ok());

        let before = restored_keys(&place, &last.id, &key).await;
        assert!(before > 100, "{release}: {before}");
        let inherited = if kind == Kind::Full { 0 } else { before };
        assert_eq!(restored_keys(&place, &made.id, &key).await, inherited + 1);
    }
}
