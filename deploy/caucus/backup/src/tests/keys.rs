//! Key rotation and the authentication of backups.

use std::path::Path;

use super::*;

#[tokio::test]
async fn a_changed_key_starts_a_full_backup() {
    let (_folder, place) = temporary();
    let (a, b) = (key("a"), key("b"));
    let mut store = FakeStore::default();
    let first = advance(&place, &mut store, &backup_options(false, Some(&a))).await;
    // Without a change in between, each full backup needs a name of its own.
    for (key, warning) in [(Some(&b), "a different key"), (None, "NOT encrypted")] {
        let made = crate::create(&place, &store, &backup_options(false, key)).await;
        let made = made.unwrap();
        assert_eq!(made.backups[0].kind, Kind::Full);
        assert!(made.warnings[0].contains(warning), "{made:?}");
        assert!(restored(&place, RestorePoint::Latest, key).await.unwrap() == store.at(1));
    }
    for kind in [Kind::Full, Kind::Changes] {
        let made = advance(&place, &mut store, &backup_options(false, Some(&b))).await;
        assert_eq!(made.kind, kind);
    }
    assert!(
        restored(&place, RestorePoint::Latest, Some(&b))
            .await
            .unwrap()
            == store.at(3)
    );
    let chain = place.list().await.unwrap().chain_to(&first.id).unwrap();
    let restored = restored_from(&place, &chain, &keyring(&[&b, &a])).await;
    assert!(restored.unwrap() == store.at(1));
}

#[tokio::test]
async fn unencrypted_backups_are_rejected_with_a_key_unless_allowed() {
    let (_folder, place) = temporary();
    let made = advance(
        &place,
        &mut FakeStore::default(),
        &backup_options(false, None),
    )
    .await;
    let mut keys = keyring(&[&key("a")]);
    let refused = verify(&place, std::slice::from_ref(&made), &keys).await;
    assert!(matches!(refused, Err(Error::Unencrypted(_))), "{refused:?}");
    keys.allow_unencrypted = true;
    verify(&place, &[made], &keys).await.unwrap();
}

/// Writes a manifest with a correct checksum, and the MAC as given.
fn forge(folder: &Path, manifest: &Manifest, mac: Option<&str>) {
    let text = serde_json::to_string(manifest).unwrap();
    let sum = manifest::sha256(text.as_bytes());
    let mac = mac.map_or_else(String::new, |mac| format!(r#","mac":"{mac}""#));
    let file = format!(r#"{{"manifest":{text},"sha256":"{sum}"{mac}}}"#);
    std::fs::write(folder.join(&manifest.id).join(manifest::FILE), file).unwrap();
}

#[tokio::test]
async fn a_modified_manifest_is_rejected_with_and_without_its_mac() {
    let (folder, place) = temporary();
    let key = key("a");
    let mut made = advance(
        &place,
        &mut FakeStore::default(),
        &backup_options(false, Some(&key)),
    )
    .await;
    let mac = key.mac(&serde_json::to_string(&made).unwrap());
    made.time_ms += 1;
    for (mac, why) in [(Some(&*mac), "MAC is wrong"), (None, "MAC is missing")] {
        forge(folder.path(), &made, mac);
        let refused = restored(&place, RestorePoint::Latest, Some(&key)).await;
        assert!(refused.unwrap_err().to_string().contains(why), "{why}");
    }
}

#[tokio::test]
async fn an_encrypted_backup_without_a_mac_is_restored() {
    let (folder, place) = temporary();
    let (key, mut store) = (key("a"), FakeStore::default());
    let mut made = advance(&place, &mut store, &backup_options(false, None)).await;
    let (backup, part) = (folder.path().join(&made.id), &mut made.parts[0]);
    let plain = std::fs::read(backup.join(&part.file)).unwrap();
    part.file.push_str(".sealed");
    let sealed = key.seal(&format!("{}/{}", made.id, part.file), plain);
    let sealed = sealed.unwrap();
    (part.bytes, part.sha256) = (sealed.len() as u64, manifest::sha256(&sealed));
    std::fs::write(backup.join(&part.file), sealed).unwrap();
    made.key = Some(key.mark().to_owned());
    forge(folder.path(), &made, None);
    assert!(
        restored(&place, RestorePoint::Latest, Some(&key))
            .await
            .unwrap()
            == store.at(1)
    );
    let next = advance(&place, &mut store, &backup_options(false, Some(&key))).await;
    assert!(next.kind == Kind::Full && next.has_mac());
}

#[tokio::test]
async fn an_encrypted_backup_is_resumed_only_from_an_authentic_state() {
    let (key, mut store) = (key("a"), large());
    store.put(0, vec![1]);
    for is_modified in [false, true] {
        let (folder, place) = temporary();
        store.cut = Some(20 << 20);
        let backup_options = backup_options(false, Some(&key));
        create(&place, &store, &backup_options).await.unwrap_err();
        let claim = folder.path().join(claim::FILE);
        let state = std::fs::read_to_string(&claim).unwrap();
        assert!(state.contains(r#""begun":null"#), "{state}");
        if is_modified {
            std::fs::write(&claim, state.replace("test", "fake")).unwrap();
        }
        store.cut = None;
        let next = BackupOptions {
            release: "next".to_owned(),
            ..backup_options
        };
        let made = create(&place, &store, &next).await.unwrap();
        assert_eq!(made[0].release, if is_modified { "next" } else { "test" });
        verify(&place, &made, &keyring(&[&key])).await.unwrap();
    }
}
