//! The checks of data directories, and the scratch directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::directory::StoppedNode;
use crate::scratch::ScratchDir;

fn directory(parent: &Path, name: &str, (format, cluster, storage): (u32, &str, &str)) -> PathBuf {
    let path = parent.join(name);
    fs::create_dir_all(path.join("store")).unwrap();
    let identity =
        serde_json::json!({"format": format, "cluster_id": cluster, "storage_id": storage});
    fs::write(path.join("IDENTITY"), identity.to_string()).unwrap();
    File::create(path.join("LOCK")).unwrap();
    path
}

#[test]
fn unsuitable_directories_are_refused_with_the_reason() {
    let parent = tempfile::tempdir().unwrap();
    let parent = parent.path();
    let first = directory(parent, "first", (1, "aa", "1"));
    let in_use = directory(parent, "in-use", (7, "aa", "2"));
    let lock = File::open(in_use.join("LOCK")).unwrap();
    lock.lock().unwrap();
    for (second, reason) in [
        (first.join("store/.."), "given twice"),
        (
            directory(parent, "copy", (7, "aa", "1")),
            "copies of the same",
        ),
        (
            directory(parent, "foreign", (7, "bb", "3")),
            "different clusters",
        ),
        (
            directory(parent, "newer", (999, "aa", "4")),
            "has format 999",
        ),
        (in_use.clone(), "in use"),
        (parent.join("absent"), "does not exist"),
        (first.join("store"), "no IDENTITY file"),
    ] {
        let refused = StoppedNode::open_all(&[first.clone(), second]).unwrap_err();
        assert!(refused.contains(reason), "{refused}");
    }
    lock.unlock().unwrap();
    let nodes = StoppedNode::open_all(&[first.clone(), in_use]).unwrap();
    assert!(
        lock.try_lock().is_err(),
        "a node must not start during a recovery"
    );
    assert!(
        nodes[0]
            .check_outside("--to", &first.join("new/folder"))
            .is_err()
    );
    assert!(
        nodes[0]
            .check_outside("--to", &parent.join("first-backup"))
            .is_ok()
    );
}

#[test]
fn scratch_directory_of_a_crashed_run_is_deleted() {
    let parent = tempfile::tempdir().unwrap();
    let crashed = parent.path().join("caucus-recover-1-1");
    fs::create_dir(&crashed).unwrap();
    File::create(crashed.join("RECOVERY-LOCK")).unwrap();
    let running = ScratchDir::create(parent.path(), 2).unwrap();
    drop(ScratchDir::create(parent.path(), 3).unwrap());
    let left = fs::read_dir(parent.path())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    assert_eq!(
        left.collect::<Vec<_>>(),
        std::slice::from_ref(&running.path)
    );
}
