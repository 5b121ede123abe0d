//! Golden encodings of everything that is stored in logs and state, or read by nodes of other releases.
//!
//! The constants were generated from `proto/shard.proto` by an independent encoder. A failure here means that stored
//! data is no longer readable: change the code, never a constant.

mod failover;
mod ingest;
mod steps;
mod znodes;

use std::fmt::Debug;

use bytes::Bytes;
use caucus_api::shard::change::By;
use caucus_api::shard::compare::Target;
use caucus_api::shard::{
    Abort, Adopt, Batch, Bootstrap, Change, Close, Command, Commit, Compact, Compare, Compared,
    Condition, Content, Decide, Delete, Error, Filter, Forget, Found, Freeze, Get, Hash, Hashed,
    Item, Lease, LeaseStep, List, Listed, Operation, Outcome, Part, Participant, Place, Prepare,
    Purge, Put, RangeRead, Record, Remove, Replies, Reply, Request, RequestId, Requests, Revisions,
    SessionProgress, Settle, Span, Txn, Unit, Write,
};
use caucus_api::{
    CommandBody, ConditionKind, Failure, LeaseStepKind, OutcomeKind, ReplyBody, RequestBody, TxnOp,
    WriteAction,
};
use data_encoding::HEXLOWER;
use prost::Message;

const REQUEST_ID: &str = "09080706050403020110ac0218f0a204";
const PROGRESS: &str = "09080706050403020110ab0218f0a204";
const BOOTSTRAP: &str = "0a220a100707070707070707070707070707070710051880202203020081280332020803";
const BATCH: &str = "121c08f1a2041202010212001a1009080706050403020110ab0218f0a204";
const WRITE_PUT: &str = "\
    0a1009080706050403020110ac0218f0a20412062f612f622f631a071a050a0305ac0222026d65280630\
    0352180a027b7d12106170706c69636174696f6e2f6a736f6e184d";
const LEASE_OPERATION: &str = "320a080110f8acd19101201e";
const LEASE: &str = "0809101e18dc0b20012a020304";
const LEASED_PUT: &str = "0a0178184d2009280a";
const LEASED_REMOVE: &str = "0a040a022f61184d2009";
const WRITE_DELETE: &str = "0a1009080706050403020110ac0218f0a20412062f612f622f635a00";
const COMPACT: &str = "6a0308ac02";
const TIMED_BATCH: &str = "1208080520ac0228c801";
const IF_ABSENT: &str = "0a00";
const IF_PRESENT: &str = "1200";
const IF_REVISION_IS: &str = "1a050a0305ac02";
const IF_REVISION_IS_NOT: &str = "22030a0109";
const COMPARE_JSON: &str = "52027b7d";
const RECORD: &str = "080510ac021802204d2a0a746578742f706c61696e32026869";
const OUTCOME: &str = "080110f1a2041805200228ac02";
const OUTCOME_DELETED: &str = "080210f1a204";
const OUTCOME_ABSENT: &str = "080310f1a204";
const OUTCOME_CONDITION_FAILED: &str = "080410f1a204";
const REQUESTS: &str = "\
    0a1908091005180c20f0a20428882732026d6538064003520201020a1d08091005180c20f0a204288827\
    32026d65380640035a060a022f6110010a3308091005180c20f0a20428882732026d6538064003621c0a\
    032f612f12032f61301a03020081200a280132012f3803408080040a1708091005180c20f0a204288827\
    32026d65380640036a00121009080706050403020110ab0218f0a204";
const REPLIES: &str = "\
    0a15080910f1a2041a0d080110f1a2041805200228ac020a11080910f1a20422090a07080510ac021802\
    0a08080910f1a20422000a20080910f1a2042a180a0d0a022f611207080510ac0218020a050a032f622f\
    10010a10080910f1a20432080804120466756c6c0a1e080910f1a2043a16082810031a10000102030405\
    060708090a0b0c0d0e0f";

fn bytes(hex: &str) -> Vec<u8> {
    HEXLOWER.decode(hex.as_bytes()).expect("hexadecimal")
}

#[track_caller]
fn check<M: Message + Default + PartialEq + Debug>(message: M, hex: &str) {
    let written = message.encode_to_vec();
    let text = HEXLOWER.encode(&written);
    assert_eq!(text, hex);
    assert_eq!(M::decode(&bytes(hex)[..]).expect("readable"), message);
}

fn id() -> RequestId {
    RequestId {
        session: 0x0102_0304_0506_0708,
        sequence: 300,
        stamp: 70_000,
    }
}

fn progress() -> SessionProgress {
    SessionProgress {
        session: 0x0102_0304_0506_0708,
        finished_below: 299,
        stamp: 70_000,
    }
}

fn text(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn must(kind: ConditionKind) -> Condition {
    Condition { kind: Some(kind) }
}

fn revisions(revisions: &[u64]) -> Revisions {
    Revisions {
        revisions: revisions.to_vec(),
    }
}

fn outcome() -> Outcome {
    Outcome {
        kind: OutcomeKind::Put as i32,
        revision: 70_001,
        create_revision: 5,
        version: 2,
        found_revision: 300,
    }
}

#[test]
fn request_ids_and_session_progress() {
    check(id(), REQUEST_ID);
    check(progress(), PROGRESS);
}

#[test]
fn log_commands() {
    let bootstrap = Bootstrap {
        cluster_id: vec![7; 16].into(),
        group: 5,
        vnodes: 4096,
        owned: vec![2, 0, 0x81].into(),
        rules_version: 3,
        rules: vec![8, 3].into(),
    };
    let batch = Batch {
        first_revision: 70_001,
        writes: vec![vec![1, 2].into(), Bytes::new()],
        progress: vec![progress()],
        ..Batch::default()
    };
    let timed = Batch {
        first_revision: 5,
        time_ms: 300,
        forget_before_ms: 200,
        ..Batch::default()
    };
    for (command, hex) in [
        (CommandBody::Bootstrap(bootstrap), BOOTSTRAP),
        (CommandBody::Batch(batch), BATCH),
        (CommandBody::Batch(timed), TIMED_BATCH),
        (
            CommandBody::Compact(Compact {
                revision: 300,
                keeps_history: false,
                breaks_pins: false,
            }),
            COMPACT,
        ),
    ] {
        let command = Command {
            command: Some(command),
        };
        check(command, hex);
    }
}

/// A replica skips commands proposed by a later release, so an unknown command must decode as none, not as an error or
/// as another command.
#[test]
fn unknown_commands_decode_as_none() {
    // Fields 7 to 11 and 13 to 15 are used by this release.
    for field in (3_u8..=6).chain([12]) {
        let later = [field << 3 | 2, 2, 8, 1];
        assert_eq!(Command::decode(&later[..]), Ok(Command { command: None }));
    }
}

#[test]
fn vnode_move_commands() {
    let vnodes = Bytes::from_static(&[2, 0, 0x81]);
    let adopt = Adopt {
        r#move: 7,
        vnodes: vnodes.clone(),
        sender: 3,
        resumes: false,
    };
    let content = Content {
        r#move: 7,
        sender: 3,
        number: 1,
        complete: true,
        ..Content::default()
    };
    let close = Close {
        version: 5,
        vnodes: vnodes.clone(),
    };
    let freeze = Freeze { r#move: 7, vnodes };
    let purge = Purge {
        r#move: 7,
        records_max: 3,
    };
    for (command, hex) in [
        (CommandBody::Adopt(adopt), "3a09080712030200811803"),
        (CommandBody::Content(content), "42080807100318016801"),
        (CommandBody::Freeze(freeze), "4a0708071203020081"),
        (CommandBody::Thaw(7), "5007"),
        (CommandBody::LetGo(7), "5807"),
        (CommandBody::Purge(purge), "92010408071003"),
        (CommandBody::Rules(vec![8, 1].into()), "72020801"),
        (CommandBody::Close(close), "7a0708051203020081"),
    ] {
        let command = Command {
            command: Some(command),
        };
        check(command, hex);
    }
}

#[test]
fn writes() {
    let put = Write {
        id: Some(id()),
        key: text("/a/b/c"),
        condition: Some(must(ConditionKind::RevisionIs(revisions(&[5, 300])))),
        principal: text("me"),
        auth_version: 6,
        rules_version: 3,
        fingerprint: 0,
        action: Some(WriteAction::Put(Put {
            value: text("{}"),
            content_type: "application/json".to_owned(),
            lease: 77,
            ..Put::default()
        })),
    };
    check(put, WRITE_PUT);
    let delete = Write {
        id: Some(id()),
        key: text("/a/b/c"),
        action: Some(WriteAction::Delete(Delete {})),
        ..Write::default()
    };
    check(delete, WRITE_DELETE);
    check(must(ConditionKind::Absent(Unit {})), IF_ABSENT);
    check(must(ConditionKind::Present(Unit {})), IF_PRESENT);
    let is = ConditionKind::RevisionIs(revisions(&[5, 300]));
    check(must(is), IF_REVISION_IS);
    let is_not = ConditionKind::RevisionIsNot(revisions(&[9]));
    check(must(is_not), IF_REVISION_IS_NOT);
}

fn txn() -> Txn {
    let key = |key| {
        Some(Span {
            start: text(key),
            ..Span::default()
        })
    };
    let operation = |operation: TxnOp| Operation::from(operation);
    let place = Place {
        key: text("/a"),
        put: Some(Put {
            value: text("x"),
            ..Put::default()
        }),
        keep_lease: true,
        previous: true,
        ..Place::default()
    };
    let change = Change {
        key: text("/n"),
        by: Some(By::Add(-5)),
        ..Change::default()
    };
    let remove = Remove {
        span: Some(Span {
            start: text("/b/"),
            end: text("/b0"),
            range: true,
            vnodes: vec![1].into(),
        }),
        previous: false,
        ..Remove::default()
    };
    let range = RangeRead {
        span: key("/a"),
        revision: 7,
        limit: 3,
        order: 2,
        target: 3,
        filter: Some(Filter {
            mod_min: 4,
            ..Filter::default()
        }),
        ..RangeRead::default()
    };
    Txn {
        compares: vec![Compare {
            span: key("/a"),
            relation: 3,
            target: Some(Target::Version(-2)),
        }],
        then: vec![
            operation(TxnOp::Place(place)),
            operation(TxnOp::Change(change)),
        ],
        otherwise: vec![
            operation(TxnOp::Remove(remove)),
            operation(TxnOp::Range(range)),
        ],
    }
}

#[test]
fn leases() {
    let step = LeaseStep {
        kind: LeaseStepKind::Grant as i32,
        id: 0x1234_5678,
        ttl_s: 30,
        ..LeaseStep::default()
    };
    let operation = Operation::from(TxnOp::Lease(step));
    check(operation, LEASE_OPERATION);
    let lease = Lease {
        grant: 9,
        ttl_s: 30,
        rest_ms: 1500,
        ends: true,
        groups: vec![3, 4],
        ..Lease::default()
    };
    check(lease, LEASE);
    let put = Put {
        value: text("x"),
        content_type: String::new(),
        lease: 77,
        lease_grant: 9,
        lease_open: 10,
        ..Put::default()
    };
    check(put, LEASED_PUT);
    let remove = Remove {
        span: Some(Span {
            start: text("/a"),
            ..Span::default()
        }),
        previous: false,
        lease: 77,
        lease_grant: 9,
    };
    check(remove, LEASED_REMOVE);
}

#[test]
fn state_records_and_outcomes() {
    let record = Record {
        create_revision: 5,
        mod_revision: 300,
        version: 2,
        lease: 77,
        content_type: "text/plain".to_owned(),
        value: text("hi"),
        ..Record::default()
    };
    check(record, RECORD);
    check(outcome(), OUTCOME);
    for (kind, hex) in [
        (OutcomeKind::Deleted, OUTCOME_DELETED),
        (OutcomeKind::Absent, OUTCOME_ABSENT),
        (OutcomeKind::ConditionFailed, OUTCOME_CONDITION_FAILED),
    ] {
        let outcome = Outcome {
            kind: kind as i32,
            revision: 70_001,
            ..Outcome::default()
        };
        check(outcome, hex);
    }
}

#[test]
fn requests() {
    let list = List {
        start: text("/a/"),
        end: text("/a0"),
        vnodes: vec![2, 0, 0x81].into(),
        limit: 10,
        keys_only: true,
        delimiter: text("/"),
        prefix_length: 3,
        bytes_max: 65_536,
        ..List::default()
    };
    let get = Get {
        key: text("/a"),
        head: true,
        ..Get::default()
    };
    let request = |body| Request {
        call: 9,
        group: 5,
        epoch: 12,
        at_least: 70_000,
        deadline_ms: 5_000,
        principal: text("me"),
        auth_version: 6,
        rules_version: 3,
        body: Some(body),
        ..Request::default()
    };
    let bodies = [
        RequestBody::Write(vec![1, 2].into()),
        RequestBody::Get(get),
        RequestBody::List(list),
        RequestBody::Hash(Hash {}),
    ];
    let requests = Requests {
        requests: bodies.map(request).into(),
        progress: Some(progress()),
        cancelled: Vec::new(),
    };
    check(requests, REQUESTS);
}

#[test]
fn replies() {
    let record = Record {
        create_revision: 5,
        mod_revision: 300,
        version: 2,
        ..Record::default()
    };
    let listed = Listed {
        items: vec![
            Item {
                key: text("/a"),
                record: Some(record.clone()),
            },
            Item {
                key: text("/b/"),
                record: None,
            },
        ],
        more: true,
        ..Listed::default()
    };
    let hashed = Hashed {
        index: 40,
        term: 3,
        hash: (0..16).collect::<Vec<u8>>().into(),
    };
    let error = Error {
        code: 4,
        message: "full".to_owned(),
        ..Error::default()
    };
    let bodies = [
        ReplyBody::Outcome(outcome()),
        ReplyBody::Found(Found {
            record: Some(record),
            beside: None,
            omitted_bytes: 0,
        }),
        ReplyBody::Found(Found::default()),
        ReplyBody::Listed(listed),
        ReplyBody::Error(error),
        ReplyBody::Hashed(hashed),
    ];
    let reply = |body| Reply {
        call: 9,
        revision: 70_001,
        body: Some(body),
        ..Reply::default()
    };
    let replies = Replies {
        replies: bodies.map(reply).into(),
    };
    check(replies, REPLIES);
}

#[test]
fn failures() {
    let text = || "why".to_owned();
    for (failure, hex) in [
        (Failure::NotLeader { leader: Some(3) }, "08011803"),
        (Failure::NotLeader { leader: None }, "0801"),
        (Failure::Moved { epoch: 9 }, "08022009"),
        (Failure::Busy(text()), "08031203776879"),
        (Failure::NoSpace(Default::default()), "0804"),
        (
            Failure::NoSpace(caucus_api::FullNodes(vec![1, 2])),
            "08041204312c2032",
        ),
        (
            Failure::Unavailable {
                reason: text(),
                unknown: true,
            },
            "080512037768792801",
        ),
        (
            Failure::Unavailable {
                reason: text(),
                unknown: false,
            },
            "08051203776879",
        ),
        (Failure::Expired, "0806"),
        (Failure::FutureRevision, "0807"),
        (Failure::Invalid(text()), "08081203776879"),
        (Failure::NoReplica, "0809"),
        (Failure::Internal(text()), "080a12037768792801"),
        (Failure::Deadline { unknown: true }, "080b2801"),
        (Failure::Deadline { unknown: false }, "080b"),
        (Failure::Rules, "080c"),
    ] {
        check(Error::from(failure.clone()), hex);
        let read = Error::decode(&bytes(hex)[..]).expect("readable");
        assert_eq!(Failure::from(read), failure);
    }
}

#[test]
fn json_comparisons() {
    let compare = Compare {
        target: Some(Target::Json(text("{}"))),
        ..Compare::default()
    };
    check(compare, COMPARE_JSON);
}
