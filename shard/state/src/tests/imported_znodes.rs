//! A restore can store any numbers in the records of a znode, and all later log entries must still apply.

use caucus_api::shard::{Directory, Record, Znode, ZnodeAcl, ZnodeStep};
use caucus_api::{ZnodeKind, ZnodeRefusal, ZnodeStepKind, znode};

use super::znodes::{ZnodeFixture, create, delete, step};

/// Returns a restarted replica in which `/a` has an ephemeral child, and the maximum of every counter and time.
fn tree_at_the_limits() -> ZnodeFixture {
    let mut tree = ZnodeFixture::new();
    let ephemeral = ZnodeStep {
        is_ephemeral: true,
        ..create("/a/e")
    };
    tree.run(vec![create("/a"), ephemeral]).unwrap();
    let node = Znode {
        version: i32::MAX,
        acl_version: i32::MAX,
        created_ms: u64::MAX,
        modified_ms: u64::MAX,
        ttl_ms: u64::MAX,
        kind: ZnodeKind::Ttl as i32,
        ..Znode::default()
    };
    let directory = Directory {
        created: u32::MAX,
        children: u32::MAX,
        ..Directory::default()
    };
    let import = |path: &str, znode, directory| ZnodeStep {
        record: Some(Record {
            version: u64::MAX,
            znode,
            directory,
            ..Record::default()
        }),
        ..step(ZnodeStepKind::Import, path)
    };
    let steps = vec![
        import("a", Some(Box::new(node)), None),
        import("a/", None, Some(Box::new(directory))),
    ];
    tree.run(steps).unwrap();
    tree.rig = tree.rig.restart();
    tree
}

/// Returns the metadata of `/a`, and asserts that both of its records have the highest version.
fn metadata(tree: &ZnodeFixture) -> (Znode, Directory) {
    let mut records = tree.records();
    let node = records.remove(&znode::key(&tree.root, b"/a")).unwrap();
    let below = records
        .remove(&znode::directory(&tree.root, b"/a"))
        .unwrap();
    assert_eq!((node.version, below.version), (u64::MAX, u64::MAX));
    (*node.znode.unwrap(), *below.directory.unwrap())
}

#[test]
fn znode_with_the_highest_versions_accepts_updates() {
    let mut tree = tree_at_the_limits();
    let expired = tree.run(vec![step(ZnodeStepKind::Expire, "/a")]);
    assert_eq!(expired, Err((0, ZnodeRefusal::NotEmpty)));
    tree.run(vec![step(ZnodeStepKind::Set, "/a")]).unwrap();
    tree.run(vec![step(ZnodeStepKind::SetAcl, "/a")]).unwrap();
    let (node, _) = metadata(&tree);
    assert_eq!((node.version, node.acl_version), (i32::MIN, i32::MIN));
}

#[test]
fn znode_with_the_highest_counts_gains_and_loses_children() {
    let mut tree = tree_at_the_limits();
    tree.run(vec![create("/a/b")]).unwrap();
    let (_, directory) = metadata(&tree);
    assert_eq!((directory.created, directory.children), (0, u32::MAX));
    tree.run(vec![delete("/a/b")]).unwrap();
    tree.end();
    assert_eq!(metadata(&tree).1.children, u32::MAX - 2);
}

fn world(permissions: u32) -> Vec<ZnodeAcl> {
    vec![ZnodeAcl {
        permissions,
        scheme: "world".to_owned(),
        id: "anyone".to_owned(),
    }]
}

/// Returns the import of a read-only znode.
fn protected(path: &str, importer: u64) -> ZnodeStep {
    let node = Znode {
        acl: world(znode::permission::READ),
        ..Znode::default()
    };
    let record = Record {
        version: 1,
        znode: Some(Box::new(node)),
        ..Record::default()
    };
    ZnodeStep {
        record: Some(record),
        importer,
        ..step(ZnodeStepKind::Import, path)
    }
}

#[test]
fn an_import_passes_only_the_acls_that_its_importer_restored() {
    let mut tree = ZnodeFixture::new();
    let parent = ZnodeStep {
        acl: world(znode::permission::CREATE),
        ..create("/bob")
    };
    tree.run(vec![parent, create("/bob/open")]).unwrap();
    for path in ["\0/root", "a", "a/b", "a", "zookeeper/config", "bob/new"] {
        tree.run(vec![protected(path, 1)]).unwrap();
    }
    tree.rig = tree.rig.restart();
    let removal = |path: &str| ZnodeStep {
        record: None,
        ..protected(path, 1)
    };
    for refused in [
        protected("bob", 1),
        protected("bob/", 1),
        removal("bob/open"),
        protected("a", 2),
        protected("a/missing/c", 2),
    ] {
        assert_eq!(tree.run(vec![refused]), Err((0, ZnodeRefusal::NoRight)));
    }
    tree.run(vec![removal("a/b")]).unwrap();
    // Administrators and earlier releases name no importer.
    tree.run(vec![protected("a", 0)]).unwrap();
    assert!(tree.run(vec![protected("a", 1)]).is_err());
}

#[test]
fn a_restored_directory_does_not_open_a_later_znode() {
    let mut tree = ZnodeFixture::new();
    let mut open = protected("bob/", 1);
    let record = open.record.as_mut().unwrap();
    (record.znode, record.directory) = (None, Some(Box::default()));
    tree.run(vec![open]).unwrap();
    let parent = ZnodeStep {
        acl: world(znode::permission::READ),
        ..create("/bob")
    };
    tree.run(vec![parent]).unwrap();
    let created = tree.run(vec![create("/bob/a")]);
    assert_eq!(created, Err((0, ZnodeRefusal::NoRight)));
}

#[test]
fn a_restore_resumes_after_a_client_has_created_a_first_child() {
    let mut tree = ZnodeFixture::new();
    let mut parent = protected("a", 1);
    let node = parent.record.as_mut().unwrap().znode.as_mut().unwrap();
    node.acl = world(znode::permission::CREATE);
    for next in [parent.clone(), create("/a/b"), parent] {
        tree.run(vec![next]).unwrap();
    }
}

#[test]
fn an_incremental_restore_deletes_a_deep_subtree() {
    let mut tree = ZnodeFixture::new();
    let paths = (0..40).map(|depth| format!("{}d", "d/".repeat(depth)));
    let mut steps = Vec::from_iter(paths.map(|path| protected(&path, 1)));
    tree.run(steps.clone()).unwrap();
    for removal in &mut steps {
        removal.record = None;
    }
    tree.run(steps).unwrap();
}

#[test]
fn an_import_cannot_falsify_the_child_count_of_a_protected_parent() {
    let mut tree = ZnodeFixture::new();
    let parent = ZnodeStep {
        acl: world(znode::permission::CREATE | znode::permission::DELETE),
        ..create("/bob")
    };
    tree.run(vec![parent, create("/bob/a")]).unwrap();
    let removal = ZnodeStep {
        record: None,
        ..protected("bob/a", 1)
    };
    for (next, children) in [
        (protected("bob/b", 1), 2),
        (protected("bob/b", 1), 2),
        (delete("/bob/b"), 1),
        (removal, 0),
    ] {
        tree.run(vec![next]).unwrap();
        let below = tree
            .records()
            .remove(&znode::directory(&tree.root, b"/bob"));
        assert_eq!(below.unwrap().directory.unwrap().children, children);
    }
}
