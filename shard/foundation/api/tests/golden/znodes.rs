//! Golden encodings of znodes.

use caucus_api::shard::{
    Directory, Lease, Operation, Record, Znode, ZnodeAcl, ZnodeId, ZnodeStep, Znodes,
};
use caucus_api::{TxnOp, ZnodeKind, ZnodeStepKind};

use super::{check, text};

const NODE: &str = "\
    080510ac0218024224080310ac021807200828023211081f12066469676573741a05616e6e3a78380140\
    024809";
const DIRECTORY: &str = "4a1a0803100218ac022211081f12066469676573741a05616e6e3a78";
const NODES: &str = "\
    42450a0a2f407a6b2f6d61696e2f1007180820092a090a02697012033a3a3130013a24080112022f611a\
    01782a11081f12066469676573741a05616e6e3a783001380140014801";
const SESSION: &str = "0809101e300b3a0173";

fn acl() -> ZnodeAcl {
    ZnodeAcl {
        permissions: 31,
        scheme: "digest".to_owned(),
        id: "ann:x".to_owned(),
    }
}

#[test]
fn znodes_and_directory_records() {
    let node = Record {
        create_revision: 5,
        mod_revision: 300,
        version: 2,
        znode: Some(
            Znode {
                version: -2,
                data_revision: 300,
                created_ms: 7,
                modified_ms: 8,
                acl_version: 1,
                acl: vec![acl()],
                is_null: true,
                kind: ZnodeKind::Ttl as i32,
                ttl_ms: 9,
                importer: 0,
            }
            .into(),
        ),
        ..Record::default()
    };
    check(node, NODE);
    let directory = Record {
        directory: Some(
            Directory {
                created: 3,
                children: 2,
                child_revision: 300,
                acl: vec![acl()],
                journal: None,
                importer: 0,
            }
            .into(),
        ),
        ..Record::default()
    };
    check(directory, DIRECTORY);
}

#[test]
fn znode_steps_and_sessions() {
    let znodes = Znodes {
        root: text("/@zk/main/"),
        session: 7,
        attach: 8,
        now_ms: 9,
        ids: vec![ZnodeId {
            scheme: "ip".to_owned(),
            id: "::1".to_owned(),
        }],
        is_super: true,
        in_series: false,
        steps: vec![ZnodeStep {
            kind: ZnodeStepKind::Create as i32,
            path: text("/a"),
            data: text("x"),
            acl: vec![acl()],
            version: -1,
            node: ZnodeKind::Container as i32,
            is_ephemeral: true,
            is_sequential: true,
            ..ZnodeStep::default()
        }],
    };
    check(Operation::from(TxnOp::Znodes(znodes)), NODES);
    let session = Lease {
        grant: 9,
        ttl_s: 30,
        attach: 11,
        secret: text("s"),
        ..Lease::default()
    };
    check(session, SESSION);
}

/// A lease of format level 5 has no owner, and level 6 only appends the field.
#[test]
fn lease_owners() {
    use prost::Message as _;

    let level_5 = b"\x08\x09\x10\x1e";
    let mut lease = Lease::decode(&level_5[..]).expect("a lease");
    assert_eq!((lease.grant, lease.ttl_s, &*lease.owner), (9, 30, ""));
    assert_eq!(lease.encode_to_vec(), level_5);
    lease.owner = "ann".to_owned();
    assert_eq!(lease.encode_to_vec(), b"\x08\x09\x10\x1e\x42\x03ann");
}

/// Format level 10 adds series and the journal.
#[test]
fn series_and_journal() {
    use caucus_api::shard::{ZnodeJournal, znode_journal};

    let in_series = Znodes {
        in_series: true,
        ..Znodes::default()
    };
    assert_eq!(prost::Message::encode_to_vec(&in_series), b"\x40\x01");
    let journal = ZnodeJournal {
        changes: vec![znode_journal::Change {
            kind: ZnodeStepKind::Delete as i32,
            path: text("/a"),
            acl: 1,
            parent_acl: 2,
        }],
        acls: vec![znode_journal::Acl::default()],
    };
    let directory = Directory {
        journal: Some(journal.into()),
        ..Directory::default()
    };
    let expected = b"\x2a\x0e\x0a\x0a\x08\x02\x12\x02/a\x18\x01\x20\x02\x12\x00";
    assert_eq!(prost::Message::encode_to_vec(&directory), expected);
}
