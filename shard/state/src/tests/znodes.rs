//! Tests of znodes: each rule with a minimal history, and the invariants after any history.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::{
    Batch, LeaseStep, Operation, Put, Record, Remove, RequestId, Span, Txn, TxnDone, Write, Znode,
    ZnodeAcl, ZnodeId, ZnodeStep, Znodes, ZnodesDone,
};
use caucus_api::txn::{below, lease_step, only};
use caucus_api::{
    CommandBody, LeaseStepKind, ProblemKind, TxnOp, TxnOpResponse, WriteAction, ZnodeKind,
    ZnodeRefusal, ZnodeStepKind, znode,
};
use caucus_planted::NameProfile;
use proptest::prelude::*;
use prost::Message;

use super::super::{WriteRejection, WriteVerdict};
use super::harness::{StateHarness, TestLogEntry};
use super::history::{GeneratedHistory, VNODES, command, owned, rules};

/// A znode tree in its own replica, with a session.
pub(super) struct ZnodeFixture {
    pub(super) rig: StateHarness,
    pub(super) root: Bytes,
    pub(super) revision: u64,
    /// The template of the next batches.
    pub(super) batch: Batch,
    /// A lease homed in the tree's vnode.
    session: u64,
    attach: u64,
    ids: Vec<ZnodeId>,
}

pub(super) fn step(kind: ZnodeStepKind, path: &str) -> ZnodeStep {
    ZnodeStep {
        kind: kind as i32,
        path: Bytes::copy_from_slice(path.as_bytes()),
        version: -1,
        ..ZnodeStep::default()
    }
}

pub(super) fn create(path: &str) -> ZnodeStep {
    step(ZnodeStepKind::Create, path)
}

pub(super) fn delete(path: &str) -> ZnodeStep {
    step(ZnodeStepKind::Delete, path)
}

pub(super) fn sequential(path: &str) -> ZnodeStep {
    ZnodeStep {
        is_sequential: true,
        ..create(path)
    }
}

fn ephemeral(path: &str) -> ZnodeStep {
    ZnodeStep {
        is_ephemeral: true,
        ..create(path)
    }
}

impl ZnodeFixture {
    pub(super) fn new() -> ZnodeFixture {
        let history = GeneratedHistory::new(10);
        let mut rig = StateHarness::memory(10_000);
        rig.round(&history.entries);
        let mut roots = (0..).map(|number| znode::root(&format!("t{number}")));
        let root = roots.find(|root| owned().contains(history.model.vnode(root)));
        let root = root.unwrap();
        let mut tree = ZnodeFixture {
            rig,
            session: u64::from(5 * VNODES) + u64::from(history.model.vnode(&root).0),
            root,
            revision: 100,
            batch: Batch::default(),
            attach: 0,
            ids: Vec::new(),
        };
        assert_eq!(tree.run(vec![step(ZnodeStepKind::Found, "/")]), Ok(vec![]));
        let grant = LeaseStep {
            ttl_s: 10,
            secret: Bytes::from_static(b"secret"),
            ..lease_step(LeaseStepKind::Grant, tree.session)
        };
        tree.txn(vec![TxnOp::Lease(grant)]).unwrap();
        tree.attach = tree.revision;
        tree
    }

    pub(super) fn write(&mut self, key: &Bytes, action: WriteAction) -> WriteVerdict {
        self.revision += 1;
        let write = Write {
            id: Some(RequestId {
                session: 1,
                sequence: self.revision,
                stamp: 0,
            }),
            key: key.clone(),
            rules_version: rules().version(),
            action: Some(action),
            ..Write::default()
        };
        let batch = Batch {
            first_revision: self.revision,
            writes: vec![write.encode_to_vec().into()],
            ..self.batch.clone()
        };
        let entry = TestLogEntry {
            index: self.rig.applied() + 1,
            command: command(CommandBody::Batch(batch)),
        };
        let applied = self.rig.round(&[entry]).remove(0).unwrap();
        applied.verdicts.into_iter().next().unwrap()
    }

    fn txn(&mut self, operations: Vec<TxnOp>) -> Result<TxnDone, ProblemKind> {
        let then = operations.into_iter().map(Operation::from).collect();
        let txn = Txn {
            then,
            ..Txn::default()
        };
        let key = self.root.clone();
        match self.write(&key, WriteAction::Txn(txn)) {
            WriteVerdict::Txn(done) => Ok(done),
            WriteVerdict::Refused(WriteRejection::Problem(problem)) => Err(problem.kind()),
            verdict => panic!("{verdict:?}"),
        }
    }

    pub(super) fn operation_of(&self, steps: Vec<ZnodeStep>) -> Znodes {
        Znodes {
            root: self.root.clone(),
            session: if self.attach == 0 { 0 } else { self.session },
            attach: self.attach,
            now_ms: 5000,
            ids: self.ids.clone(),
            is_super: false,
            steps,
            in_series: false,
        }
    }

    fn done(&mut self, steps: Vec<ZnodeStep>) -> ZnodesDone {
        let znodes = TxnOp::Znodes(self.operation_of(steps));
        let response = self.txn(vec![znodes]).unwrap().responses.remove(0).response;
        match response {
            Some(TxnOpResponse::Znodes(done)) => done,
            response => panic!("{response:?}"),
        }
    }

    /// Returns the created paths, or the index of the rejected step and the reason.
    pub(super) fn run(
        &mut self,
        steps: Vec<ZnodeStep>,
    ) -> Result<Vec<String>, (u32, ZnodeRefusal)> {
        let done = self.done(steps);
        match done.refusal() {
            ZnodeRefusal::None => {
                let paths = done.done.into_iter().map(|done| done.path);
                let paths = paths.filter(|path| !path.is_empty());
                Ok(paths
                    .map(|path| String::from_utf8(path.into()).unwrap())
                    .collect())
            }
            refusal => Err((done.refused, refusal)),
        }
    }

    fn refusal(&mut self, step: ZnodeStep) -> ZnodeRefusal {
        match self.run(vec![step]) {
            Ok(_) => ZnodeRefusal::None,
            Err((_, refusal)) => refusal,
        }
    }

    /// Ends the session as its home group would.
    pub(super) fn end(&mut self) {
        let keys = self.records();
        let mine = keys
            .iter()
            .filter(|(_, record)| record.lease == self.session);
        let mut operations: Vec<TxnOp> = mine
            .map(|(key, record)| {
                TxnOp::Remove(Remove {
                    span: Some(only(key)),
                    lease: self.session,
                    lease_grant: record.lease_grant,
                    ..Remove::default()
                })
            })
            .collect();
        operations.push(TxnOp::Lease(lease_step(LeaseStepKind::Drop, self.session)));
        self.txn(operations).unwrap();
    }

    pub(super) fn records(&self) -> BTreeMap<Bytes, Record> {
        let records = self.rig.records().into_iter();
        let records = records.map(|((_, key), stored)| {
            let record = Record::decode(&stored[..]).unwrap();
            (Bytes::from(key), record)
        });
        records
            .filter(|(key, _)| key.starts_with(&self.root))
            .collect()
    }

    /// Checks that each znode's child count matches its actual children.
    pub(super) fn check(&self) {
        let records = self.records();
        let mut children: BTreeMap<Bytes, u32> = BTreeMap::new();
        for (key, record) in &records {
            let path = znode::path(&self.root, key);
            if let Some(path) = path.filter(|path| record.znode.is_some() && &path[..] != b"/") {
                let above = znode::parent(&path);
                *children
                    .entry(znode::directory(&self.root, above))
                    .or_default() += 1;
                assert!(records.contains_key(&znode::key(&self.root, above)));
            }
        }
        for (key, record) in &records {
            if let (Some(directory), Some(_)) = (&record.directory, znode::path(&self.root, key)) {
                let found = children.remove(key).unwrap_or(0);
                assert_eq!(directory.children, found, "{key:?}");
            }
        }
        assert_eq!(
            children,
            BTreeMap::new(),
            "a parent znode has no directory record"
        );
    }
}

#[test]
fn sequential_names_count_all_children_ever_created() {
    let mut tree = ZnodeFixture::new();
    let made = |path: &str| Ok(vec![path.to_owned()]);
    assert_eq!(tree.run(vec![sequential("/a-")]), made("/a-0000000000"));
    assert_eq!(tree.run(vec![create("/b")]), made("/b"));
    assert_eq!(tree.run(vec![delete("/b")]), Ok(vec![]));
    assert_eq!(tree.run(vec![sequential("/a-")]), made("/a-0000000002"));
    assert_eq!(tree.run(vec![sequential("/")]), made("/0000000003"));
    tree.check();
}

#[test]
fn steps_are_atomic_and_see_earlier_steps() {
    let mut tree = ZnodeFixture::new();
    let steps = vec![create("/a"), create("/a/b"), create("/a/b/c")];
    assert_eq!(tree.run(steps).unwrap().len(), 3);
    let steps = vec![create("/x"), delete("/a/b/c"), create("/x/y"), create("/a")];
    let before = tree.records();
    assert_eq!(tree.run(steps), Err((3, ZnodeRefusal::Exists)));
    assert_eq!(tree.records(), before);
    // Other operations of the same transaction still execute.
    let batches = [vec![create("/a")], vec![create("/d")]];
    let batches = batches.map(|steps| TxnOp::Znodes(tree.operation_of(steps)));
    tree.txn(batches.into()).unwrap();
    assert!(tree.records().contains_key(&znode::key(&tree.root, b"/d")));
    tree.check();
}

#[test]
fn invalid_steps_are_rejected_with_the_right_reason() {
    let mut tree = ZnodeFixture::new();
    tree.run(vec![create("/a"), create("/a/b"), ephemeral("/e")])
        .unwrap();
    let in_version = |version, step| ZnodeStep { version, ..step };
    let set = |path| step(ZnodeStepKind::Set, path);
    for (step, refusal) in [
        (create("/x/y"), ZnodeRefusal::NoNode),
        (create("/a"), ZnodeRefusal::Exists),
        (create("/e/x"), ZnodeRefusal::NoChildrenHere),
        (delete("/x"), ZnodeRefusal::NoNode),
        (delete("/a"), ZnodeRefusal::NotEmpty),
        (in_version(1, delete("/a/b")), ZnodeRefusal::BadVersion),
        (in_version(1, set("/a")), ZnodeRefusal::BadVersion),
        (in_version(0, set("/a")), ZnodeRefusal::None),
        (in_version(1, set("/a")), ZnodeRefusal::None),
        (step(ZnodeStepKind::Check, "/x"), ZnodeRefusal::NoNode),
        (
            in_version(1, step(ZnodeStepKind::Check, "/a")),
            ZnodeRefusal::BadVersion,
        ),
        (
            in_version(2, step(ZnodeStepKind::Check, "/a")),
            ZnodeRefusal::None,
        ),
    ] {
        assert_eq!(tree.refusal(step.clone()), refusal, "{step:?}");
    }
    tree.check();
}

#[test]
fn session_end_deletes_ephemerals_and_old_connections_are_fenced() {
    let mut tree = ZnodeFixture::new();
    tree.run(vec![create("/a"), ephemeral("/a/e"), ephemeral("/f")])
        .unwrap();
    let session = tree.session;
    let attach = |secret| {
        TxnOp::Lease(LeaseStep {
            secret: Bytes::from_static(secret),
            ..lease_step(LeaseStepKind::Attach, session)
        })
    };
    let wrong = tree.txn(vec![attach(b"wrong")]);
    assert_eq!(wrong.unwrap_err(), ProblemKind::LeaseNotFound);
    tree.txn(vec![attach(b"secret")]).unwrap();
    assert_eq!(tree.refusal(create("/late")), ZnodeRefusal::Moved);
    tree.attach = tree.revision - 1;
    tree.rig = tree.rig.restart();
    assert_eq!(tree.refusal(create("/now")), ZnodeRefusal::None);
    tree.end();
    tree.check();
    assert_eq!(tree.refusal(create("/b")), ZnodeRefusal::Expired);
    tree.attach = 0;
    assert_eq!(tree.refusal(delete("/a")), ZnodeRefusal::None);
    tree.check();
}

#[test]
fn acls_are_checked_on_the_right_znode() {
    let mut tree = ZnodeFixture::new();
    let for_ann = ZnodeAcl {
        permissions: znode::permission::ALL,
        scheme: "digest".to_owned(),
        id: "ann:x".to_owned(),
    };
    let with_acl = |step| ZnodeStep {
        acl: vec![for_ann.clone()],
        ..step
    };
    tree.run(vec![
        with_acl(create("/a")),
        create("/b"),
        create("/b/first"),
    ])
    .unwrap();
    let open = step(ZnodeStepKind::SetAcl, "/a");
    let refused = [
        create("/a/x"),
        step(ZnodeStepKind::Set, "/a"),
        open.clone(),
        step(ZnodeStepKind::Check, "/a"),
    ];
    for step in refused {
        assert_eq!(tree.refusal(step), ZnodeRefusal::NoRight);
    }
    // A delete is checked against the parent's ACL, not the znode's own.
    tree.run(vec![with_acl(step(ZnodeStepKind::SetAcl, "/b"))])
        .unwrap();
    assert_eq!(tree.refusal(delete("/b/first")), ZnodeRefusal::NoRight);
    tree.ids = vec![ZnodeId {
        scheme: "digest".to_owned(),
        id: "ann:x".to_owned(),
    }];
    assert_eq!(tree.run(vec![open, delete("/b/first")]), Ok(vec![]));
    tree.ids.clear();
    assert_eq!(tree.refusal(create("/a/x")), ZnodeRefusal::None);
}

#[test]
fn other_protocols_can_change_only_znode_data() {
    let mut tree = ZnodeFixture::new();
    tree.run(vec![create("/a"), ephemeral("/e")]).unwrap();
    let key = |path: &str| znode::key(&tree.root, path.as_bytes());
    let (node, missing, session) = (key("/a"), key("/b"), key("/e"));
    let directory = znode::directory(&tree.root, b"/");
    let put = |value: &'static str| {
        WriteAction::Put(Put {
            value: Bytes::from_static(value.as_bytes()),
            ..Put::default()
        })
    };
    let is_kept = |verdict: WriteVerdict| matches!(verdict, WriteVerdict::Refused(WriteRejection::Problem(problem)) if problem.kind() == ProblemKind::Znode);
    assert!(!is_kept(tree.write(&node, put("new"))));
    let record = tree.records().remove(&node).unwrap();
    let znode = record.znode.unwrap();
    assert_eq!((&record.value[..], znode.version), (&b"new"[..], 1));
    assert_eq!(znode.data_revision, tree.revision);
    for key in [&missing, &session, &directory] {
        assert!(is_kept(tree.write(key, put("x"))), "{key:?}");
    }
    assert!(is_kept(
        tree.write(&node, WriteAction::Delete(Default::default()))
    ));
    assert!(!is_kept(
        tree.write(&missing, WriteAction::Delete(Default::default()))
    ));
    let place = |key: &Bytes| {
        TxnOp::Place(caucus_api::shard::Place {
            key: key.clone(),
            put: Some(Put::default()),
            ..Default::default()
        })
    };
    tree.txn(vec![place(&node)]).unwrap();
    assert_eq!(
        tree.txn(vec![place(&missing)]).unwrap_err(),
        ProblemKind::Znode
    );
    // Outside a tree, keys behave normally.
    let mut others = (0..).map(|number| znode::root(&format!("other{number}")));
    let model = GeneratedHistory::new(10).model;
    let other = others
        .find(|root| owned().contains(model.vnode(root)))
        .unwrap();
    assert!(!is_kept(tree.write(&znode::key(&other, b"/a"), put("x"))));
    tree.check();
}

#[test]
fn other_protocols_can_delete_only_a_whole_tree() {
    let mut tree = ZnodeFixture::new();
    tree.run(vec![create("/a"), ephemeral("/e")]).unwrap();
    let (root, node) = (tree.root.clone(), znode::key(&tree.root, b"/a"));
    let whole = Span {
        vnodes: owned().to_packed().into(),
        ..below(&root)
    };
    let inner = Span {
        start: node.clone(),
        ..whole.clone()
    };
    let remove = |span: Span| {
        TxnOp::Remove(Remove {
            span: Some(span),
            ..Remove::default()
        })
    };
    for span in [only(&node), only(&root), inner] {
        let refused = tree.txn(vec![remove(span)]);
        assert_eq!(refused.unwrap_err(), ProblemKind::Znode);
    }
    tree.txn(vec![remove(whole)]).unwrap();
    assert_eq!(tree.records(), BTreeMap::new());
    // A new tree can be created at the same root.
    assert_eq!(tree.run(vec![step(ZnodeStepKind::Found, "/")]), Ok(vec![]));
    assert_eq!(tree.refusal(create("/a")), ZnodeRefusal::None);
    tree.check();
}

#[test]
fn containers_expire_when_emptied_and_ttl_znodes_after_their_ttl() {
    let mut tree = ZnodeFixture::new();
    let container = ZnodeStep {
        node: ZnodeKind::Container as i32,
        ..create("/c")
    };
    let timed = ZnodeStep {
        node: ZnodeKind::Ttl as i32,
        ttl_ms: 10,
        ..create("/t")
    };
    tree.run(vec![container, timed, create("/n")]).unwrap();
    let expire = |path| step(ZnodeStepKind::Expire, path);
    for path in ["/c", "/t", "/n"] {
        assert_eq!(tree.refusal(expire(path)), ZnodeRefusal::NotEmpty);
    }
    tree.run(vec![create("/c/x")]).unwrap();
    assert_eq!(tree.refusal(expire("/c")), ZnodeRefusal::NotEmpty);
    tree.run(vec![delete("/c/x")]).unwrap();
    assert_eq!(tree.refusal(expire("/c")), ZnodeRefusal::None);
    let due = znode::all_due(&tree.root);
    let records = tree.records().into_keys();
    let left: Vec<Bytes> = records.filter(|key| key.starts_with(&due)).collect();
    assert_eq!(left, [znode::due(&tree.root, b"/t")]);
    tree.check();
}

#[test]
fn tree_cannot_be_created_over_existing_keys() {
    let mut tree = ZnodeFixture::new();
    let mut others = (0..).map(|number| znode::root(&format!("other{number}")));
    let model = GeneratedHistory::new(10).model;
    tree.root = others
        .find(|root| owned().contains(model.vnode(root)))
        .unwrap();
    let key = znode::key(&tree.root, b"/a");
    tree.write(&key, WriteAction::Put(Put::default()));
    let found = step(ZnodeStepKind::Found, "/");
    assert_eq!(tree.refusal(found), ZnodeRefusal::Occupied);
}

#[test]
fn imported_znode_keeps_its_versions() {
    let mut tree = ZnodeFixture::new();
    let record = Record {
        create_revision: 9_000_000,
        mod_revision: 9_000_000,
        version: 4,
        znode: Some(
            Znode {
                version: 7,
                data_revision: 9_000_000,
                ..Znode::default()
            }
            .into(),
        ),
        ..Record::default()
    };
    let import = ZnodeStep {
        record: Some(record),
        ..step(ZnodeStepKind::Import, "a")
    };
    tree.run(vec![import]).unwrap();
    let found = tree
        .records()
        .remove(&znode::key(&tree.root, b"/a"))
        .unwrap();
    assert_eq!(found.mod_revision, tree.revision);
    assert_eq!(found.create_revision, tree.revision);
    assert_eq!(found.znode.unwrap().version, 7);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(64) })]

    /// After any sequence of steps, the child counts match the znodes and a restart changes nothing.
    #[test]
    fn child_counts_stay_consistent_in_any_history(
        seed in any::<u64>(),
        steps in proptest::collection::vec((0..7u8, 0..6usize, proptest::bool::ANY), 1..60)
    ) {
        let names = NameProfile::ZNODE_PATH.without_slashes().texts(seed, 3);
        let paths = [&[0_usize][..], &[0, 0], &[0, 1], &[0, 0, 2], &[1], &[2]]
            .map(|path| String::from_iter(path.iter().flat_map(|at| ["/", names[*at].as_str()])));
        let mut tree = ZnodeFixture::new();
        let mut together = Vec::new();
        for (what, path, ends) in steps {
            let path = paths[path].as_str();
            together.push(match what {
                0 | 1 => create(path),
                2 => sequential(path),
                3 => ephemeral(path),
                4 => step(ZnodeStepKind::Set, path),
                _ => delete(path),
            });
            if ends {
                _ = tree.run(std::mem::take(&mut together));
            }
        }
        tree.check();
        tree.end();
        tree.check();
        let before = tree.records();
        tree.rig = tree.rig.restart();
        prop_assert_eq!(before, tree.records());
    }
}
