//! Tests of data directories: persisting the identity and rejecting mismatches.

use caucus_ring::FormatLevel;

use super::*;
use crate::config::Layers;

fn config(dir: &Path, assignments: &[&str]) -> ValidatedConfig {
    let mut layers = Layers::reference()
        .set("node.data_dir", dir.to_str().unwrap(), "test")
        .unwrap()
        .assignment("node.id=1")
        .unwrap();
    for assignment in assignments {
        layers = layers.assignment(assignment).unwrap();
    }
    layers.check().unwrap()
}

const JOINING: [&str; 3] = ["node.id=0", "node.roles=shard", "cluster.seeds=h:1"];

fn seven() -> NonZeroU32 {
    NonZeroU32::new(7).unwrap()
}

#[test]
fn identity_persists_across_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let first = DataDir::open(&config(dir.path(), &[])).unwrap().identity;
    let second = DataDir::open(&config(dir.path(), &[])).unwrap();
    assert_eq!(first, second.identity);
    assert_eq!(second.storage_id().len(), 16);
    assert_eq!(second.node().map(NonZeroU32::get), Some(1));
    assert_eq!(second.cluster_id(), None);
}

#[test]
fn assigned_node_id_is_persisted() {
    let dir = tempfile::tempdir().unwrap();
    let mut joined = DataDir::open(&config(dir.path(), &JOINING)).unwrap();
    assert_eq!(joined.node(), None);
    joined.remember(seven(), &[1, 255]).unwrap();
    drop(joined);
    let mut again = DataDir::open(&config(dir.path(), &JOINING)).unwrap();
    assert_eq!(again.node(), Some(seven()));
    assert_eq!(again.cluster_id(), Some(vec![1, 255]));
    again.remember(seven(), &[1, 255]).unwrap();
    let other = again.remember(seven(), &[2]);
    assert!(matches!(other, Err(Error::OtherCluster { .. })));
    let other = again.remember(NonZeroU32::MIN, &[1, 255]);
    assert!(matches!(other, Err(Error::OtherNode { .. })));
}

#[test]
fn node_id_from_rejoining_overrides_the_configured_one() {
    let dir = tempfile::tempdir().unwrap();
    let rejoining = config(dir.path(), &["cluster.rejoin_after_data_loss=true"]);
    let mut rejoined = DataDir::open(&rejoining).unwrap();
    rejoined.remember(seven(), &[1]).unwrap();
    drop(rejoined);
    assert_eq!(DataDir::open(&rejoining).unwrap().node(), Some(seven()));
    let strict = DataDir::open(&config(dir.path(), &[]));
    assert!(matches!(strict, Err(Error::OtherNode { .. })));
}

#[test]
fn locked_directory_cannot_be_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let held = DataDir::open(&config(dir.path(), &[])).unwrap();
    let second = DataDir::open(&config(dir.path(), &[]));
    assert!(matches!(second, Err(Error::InUse(_))));
    drop(held);
    DataDir::open(&config(dir.path(), &[])).unwrap();
}

#[test]
fn mismatched_or_corrupt_identity_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(&config(dir.path(), &[])).unwrap());
    let refused = |assignments: &[&str]| {
        let error = DataDir::open(&config(dir.path(), assignments)).unwrap_err();
        assert!(error.is_setup());
        assert!(!error.to_string().contains('\n'));
        error
    };
    let error = refused(&["cluster.name=other"]);
    assert!(matches!(error, Error::OtherCluster { .. }), "{error}");
    let error = refused(&["node.id=2", "node.roles=shard"]);
    assert!(matches!(error, Error::OtherNode { .. }), "{error}");
    let error = refused(&["storage.engine=memory"]);
    assert!(matches!(error, Error::OtherEngine(_)), "{error}");

    let identity = dir.path().join(IDENTITY);
    let newer = FormatLevel::LATEST.number() + 1;
    let unheard_of = format!("{{\"format\": {newer}, \"layout\": \"unheard of\"}}");
    fs::write(&identity, unheard_of).unwrap();
    assert!(matches!(refused(&[]), Error::NewerFormat { found, .. } if found == newer));
    fs::write(&identity, "{\"format\": 1").unwrap();
    assert!(matches!(refused(&[]), Error::Corrupt { .. }));
    fs::remove_file(&identity).unwrap();
    fs::create_dir(dir.path().join(STORE)).unwrap();
    assert!(matches!(refused(&[]), Error::Missing(_)));
}

#[test]
fn memory_engine_gets_a_new_identity_at_every_start() {
    let dir = tempfile::tempdir().unwrap();
    let memory = config(dir.path(), &["storage.engine=memory"]);
    let first = DataDir::open(&memory).unwrap().storage_id();
    let second = DataDir::open(&memory).unwrap().storage_id();
    assert_ne!(first, second);
}

#[test]
fn identity_file_format_is_stable() {
    let identity = DataDirIdentity {
        requires_credentials: false,
        peer_ip: None,
        format: 1,
        engine: Engine::RocksDb,
        cluster_name: "c".to_owned(),
        cluster_id: Some("00ff".to_owned()),
        node: Some(seven()),
        rejoin: None,
        storage_id: "00112233445566778899aabbccddeeff".to_owned(),
    };
    assert_eq!(
        serde_json::to_string(&identity).unwrap(),
        "{\"format\":1,\"engine\":\"rocksdb\",\"cluster_name\":\"c\",\"cluster_id\":\"00ff\",\
         \"node\":7,\"storage_id\":\"00112233445566778899aabbccddeeff\"}"
    );
}

/// Creates the files of registered node 1.
fn registered(dir: &Path) -> DataDirIdentity {
    let mut data_dir = DataDir::open(&config(dir, &[])).unwrap();
    data_dir.remember(NonZeroU32::MIN, &[1]).unwrap();
    fs::create_dir(data_dir.store()).unwrap();
    fs::write(data_dir.store().join("data"), "kept").unwrap();
    fs::write(dir.join(MARKS), "marks").unwrap();
    data_dir.identity
}

#[test]
fn a_rejoin_sets_the_data_aside_and_resumes_after_a_crash() {
    let files = [IDENTITY, MARKS, STORE];
    for moved in 0..=files.len() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, seeds) = (dir.path(), ["h:1".to_owned()]);
        let old = registered(dir);
        set_aside::request_rejoin(dir, &seeds).unwrap();
        // The state that a crash after this many renames leaves.
        let part = dir.join("set-aside.part");
        fs::create_dir(&part).unwrap();
        for name in &files[..moved] {
            fs::rename(dir.join(name), part.join(name)).unwrap();
        }
        let mut new = DataDir::open(&config(dir, &[])).unwrap();
        assert_eq!((new.node(), new.seeds()), (None, &seeds[..]));
        assert_ne!(new.identity.storage_id, old.storage_id);
        assert!(!new.store().exists() && !dir.join(MARKS).exists());
        let aside = set_aside::find(dir).unwrap();
        assert_eq!(read(&aside).unwrap(), Some(old));
        assert!(aside.join("store/data").exists() && aside.join(MARKS).exists());
        let size = |name: &str| fs::metadata(aside.join(name)).unwrap().len();
        let total = size(IDENTITY) + size(MARKS) + size("store/data");
        assert_eq!(set_aside::total_bytes(dir), total);

        new.remember(seven(), &[1]).unwrap();
        drop(new);
        let restarted = DataDir::open(&config(dir, &[])).unwrap();
        assert_eq!(restarted.node(), Some(seven()));
        drop(restarted);
        let other = DataDir::open(&config(dir, &["node.id=2", "node.roles=shard"]));
        assert!(matches!(other, Err(Error::OtherNode { .. })));
    }
}

#[test]
fn a_node_without_peers_keeps_its_data_in_place() {
    let dir = tempfile::tempdir().unwrap();
    let old = registered(dir.path());
    set_aside::request_rejoin(dir.path(), &[]).unwrap();
    let refused = DataDir::open(&config(dir.path(), &[]));
    assert!(matches!(refused, Err(Error::NoSeeds(_))));
    assert_eq!(read(dir.path()).unwrap(), Some(old));
}

#[test]
fn only_a_directory_that_never_registered_is_discarded() {
    let (used, unused) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    registered(used.path());
    set_aside::discard_unregistered(used.path()).unwrap();
    assert!(used.path().join("store/data").exists());

    let refused = DataDir::open(&config(unused.path(), &["cluster.name=typo"])).unwrap();
    fs::create_dir(refused.store()).unwrap();
    drop(refused);
    set_aside::discard_unregistered(unused.path()).unwrap();
    let joining = DataDir::open(&config(unused.path(), &JOINING)).unwrap();
    assert_eq!(joining.node(), None);
}

#[test]
fn a_rejoin_survives_a_refused_start_with_either_engine() {
    for engine in ["storage.engine=rocksdb", "storage.engine=memory"] {
        let dir = tempfile::tempdir().unwrap();
        let (dir, seeds) = (dir.path(), ["h:1".to_owned()]);
        set_aside::request_rejoin(dir, &seeds).unwrap();
        drop(DataDir::open(&config(dir, &[engine, "cluster.name=typo"])).unwrap());
        set_aside::discard_unregistered(dir).unwrap();
        let next = DataDir::open(&config(dir, &[engine])).unwrap();
        assert_eq!((next.node(), next.seeds()), (None, &seeds[..]), "{engine}");
        assert_eq!(set_aside::find(dir), None);
    }
}
