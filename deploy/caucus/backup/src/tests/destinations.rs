//! Addresses, S3 settings, and files in a destination that are not intact backups.

use std::fs;

use object_store::ObjectStoreExt as _;
use object_store::aws::AmazonS3ConfigKey;
use object_store::memory::InMemory;
use object_store::path::Path;

use super::*;

#[tokio::test]
async fn foreign_files_are_ignored() {
    let (folder, place) = temporary();
    let at = |name: &str| folder.path().join(name);
    let mut store = FakeStore::default();
    // A nested destination, such as a file server's snapshot folder.
    let inner = Destination::open(at(".snapshot").to_str().unwrap()).unwrap();
    advance(&inner, &mut store, &backup_options(false, None)).await;
    fs::create_dir_all(at("other/tool")).unwrap();
    for file in ["other/manifest.json", "other/tool/manifest.json", "Icon\r"] {
        fs::write(at(file), "{}").unwrap();
    }
    fs::write(at(claim::FILE), "").unwrap();
    std::os::unix::fs::symlink(".", at("loop")).unwrap();

    let made = advance(&place, &mut store, &backup_options(false, None)).await;
    let inventory = place.list().await.unwrap();
    assert_eq!(inventory.backups(), std::slice::from_ref(&made));
    assert!(inventory.unreadable().is_empty());
    assert!(restored(&place, RestorePoint::Latest, None).await.unwrap() == store.at(2));
    assert!(place.remove("other").await.is_err());
    place.remove(&made.id).await.unwrap();
    assert!(!at(&made.id).exists() && at("other/manifest.json").exists());
}

#[tokio::test]
async fn a_corrupt_manifest_affects_only_its_own_chain() {
    let (folder, place) = temporary();
    let damage = |backup: &Manifest| {
        fs::write(folder.path().join(&backup.id).join(manifest::FILE), "").unwrap();
    };
    let (mut store, backup_options) = (FakeStore::default(), backup_options(false, None));
    let old = advance(&place, &mut store, &backup_options).await;
    advance(&place, &mut store, &backup_options).await;
    damage(&old);
    let full = advance(&place, &mut store, &backup_options).await;
    assert_eq!(full.kind, Kind::Full);
    assert!(restored(&place, RestorePoint::Latest, None).await.unwrap() == store.at(3));

    // An older state is restored only on request.
    let newest = advance(&place, &mut store, &backup_options).await;
    damage(&newest);
    let refused = restored(&place, RestorePoint::Latest, None)
        .await
        .unwrap_err();
    let text = refused.to_string();
    assert!(
        text.contains(&newest.id) && text.ends_with(&full.id),
        "{text}"
    );
    let inventory = place.list().await.unwrap();
    assert_eq!(inventory.chain_to(&full.id).unwrap().until(), 3);

    create(&place, &store, &backup_options).await.unwrap();
    assert!(restored(&place, RestorePoint::Latest, None).await.unwrap() == store.at(4));
    place.remove(&old.id).await.unwrap();
}

#[tokio::test]
async fn a_prefix_is_used_as_given_and_its_encoded_form_is_still_read() {
    let bucket = Arc::new(InMemory::new());
    let open = |prefix| Destination::in_bucket(bucket.clone(), prefix, "s3://bucket");
    let (earlier, place) = (open("M%C3%A4rz/a%7Eb"), open("März/a~b/"));
    let mut store = FakeStore::default();
    let full = advance(&earlier, &mut store, &backup_options(false, None)).await;
    let next = advance(&place, &mut store, &backup_options(false, None)).await;
    assert_eq!(next.after, Some(full.revision));
    let path = Path::parse(format!("März/a~b/{}/manifest.json", next.id));
    bucket.head(&path.unwrap()).await.unwrap();
    assert!(restored(&place, RestorePoint::Latest, None).await.unwrap() == store.at(2));
    place.remove(&full.id).await.unwrap();
    assert_eq!(earlier.list().await.unwrap().backups(), []);
}

#[test]
fn mistyped_addresses_are_rejected() {
    let wrong =
        "s3:/b/x s3:b S3://b s3:// s3:///x gs:/b ftp://b ~ ~/x file://~/x s3://id:hid/den@b/x";
    for address in wrong.split(' ').chain([""]) {
        let refused = Destination::check(address).unwrap_err().to_string();
        assert!(!refused.contains("hid"), "{refused}");
    }
    for address in ["./~/x", "./s3:/b", "/a:b@c", "09:30/x", "s3://b/a:b@c"] {
        assert!(Destination::check(address).is_ok(), "{address}");
    }
}

#[test]
fn s3_variables_are_trimmed_and_checked() {
    let with = |name: &str, value: &str| s3::builder([(name.to_owned(), value.to_owned())]);
    let builder = with("AWS_ACCESS_KEY_ID", " id\r\n").unwrap();
    let id = builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId);
    assert_eq!(id.as_deref(), Some("id"));
    for endpoint in [
        "https://[::1]",
        "https://127.0.0.1:1/",
        "https://localhost/s3",
    ] {
        assert!(with("AWS_ENDPOINT", endpoint).is_ok(), "{endpoint}");
    }
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", "hidden\nid"),
        ("AWS_SECRET_ACCESS_KEY", "\n"),
        ("AWS_SESSION_TOKEN", "hidden\n2"),
        ("AWS_REGION", "\"us-east-1\""),
        ("AWS_ENDPOINT", "127.0.0.1:9000"),
        ("AWS_ENDPOINT", "http://127.0.0.1:9000"),
        ("AWS_ENDPOINT_URL", "https://127.0.0.1:90000"),
        ("AWS_ENDPOINT_URL_S3", "https://127.0.0.256"),
        ("AWS_ENDPOINT", "https://user:hidden@localhost"),
    ] {
        let why = with(name, value).map(drop).unwrap_err();
        assert!(why.contains(name) && !why.contains("hidden"), "{why}");
    }
}
