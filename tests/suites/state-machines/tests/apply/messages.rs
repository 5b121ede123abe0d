//! Generates the commands of a data group. No literal uses `..`, so a new field is a compile error.

use bytes::Bytes;
use caucus_api::limits::LEASE_TTL_S_MAX;
use caucus_api::range::prefix_end;
use caucus_api::shard::change::By;
use caucus_api::shard::compare::Target;
use caucus_api::shard::*;
use caucus_api::{CommandBody, ConditionKind, LeaseStepKind, TxnOp, WriteAction, ZnodeStepKind};
use caucus_ring::{Rule, RuleEntry, Rules, VnodeSet, wire};
use prost::Message;

use crate::draw::{StepChoices, variants};

pub(crate) const ROOT: Bytes = Bytes::from_static(b"/@zk/t/");
const VNODES: u32 = 4;

// The exceptions carry only the state of another group. The tests of moves in `caucus-state` cover them.
variants! { CommandBody, d:
    90 Batch(batch(d)),
    12 Ingest(crate::source::ingest(d)),
    5 Compact(Compact { revision: d.u64().min(d.now), keeps_history: d.one_in(4), breaks_pins: false }),
    2 Convert(Convert { until: vec![d.below(256) as u8].into() }),
    1 Bootstrap(bootstrap(d)),
    1 Freeze(Freeze { r#move: d.id(1), vnodes: VnodeSet::full(1).to_packed().into() }),
    2 Thaw(d.id(1)),
    1 Close(Close { version: d.id(2), vnodes: VnodeSet::full(1).to_packed().into() }),
    1 Rules(rules(d.id(2), d));
    except Adopt, Content, LetGo, Purge
}

// `FuzzedGroup::coordinate` assigns the attempts and their revisions.
variants! { WriteAction, d:
    8 Put(put(d)),
    2 Delete(Delete {}),
    36 Txn(if d.flag() { znode_txn(d) } else { txn(d) }),
    2 Own(txn(d)),
    3 Prepare(prepare(d)),
    2 Settle(Settle { prepare: Some(prepare(d)), parts: d.list(part) }),
    3 Decide(Decide { attempt: 0, path: d.list(|d| !d.one_in(4)) }),
    4 Commit(Commit { attempt: 0, revision: 0, path: d.list(|d| !d.one_in(4)) }),
    3 Abort(Abort { attempt: 0 }),
    1 Forget(Forget { attempt: 0, others: d.list(|d| d.u64()) });
    except Take
}

variants! { TxnOp, d:
    3 Place(Place { key: d.key(), put: d.mostly(put), keep_value: d.one_in(8), keep_lease: d.one_in(8), previous: d.flag() }),
    3 Range(range(d)),
    2 Remove(Remove { span: d.mostly(span), previous: d.flag(), lease: d.id(2) / 2, lease_grant: d.usually(d.lease.grant) }),
    2 Change(Change { key: d.key(), previous: d.flag(), by: d.mostly(|d| d.variant()) }),
    2 Sequence(Sequence { counter: d.key(), prefix: d.key(), count: d.u64(), put: d.mostly(put) }),
    7 Lease(lease_step(d)),
    1 Znodes(znodes(d, false)),
    1 Txn(txn(d))
}

variants! { By, d: 1 Add(d.i64()), 1 Min(d.i64()), 1 Max(d.i64()), 1 Append(d.value()) }

variants! { Target, d:
    1 Version(d.i64()), 1 CreateRevision(d.i64()), 1 ModRevision(d.i64()), 1 Lease(d.i64()),
    1 Value(d.value()), 1 Number(d.i64()), 1 Count(d.u64()), 1 Json(d.value()), 1 SignedLease(d.i64())
}

variants! { ConditionKind, d:
    1 Absent(Unit {}), 1 Present(Unit {}),
    1 RevisionIs(Revisions { revisions: d.list(|d| d.u64()) }),
    1 RevisionIsNot(Revisions { revisions: d.list(|d| d.u64()) })
}

// `None` is the fallback for an unknown number, and never executes.
variants! { LeaseStepKind, d:
    3 Grant, 1 Open, 1 Register, 1 Checkpoint, 1 Renew, 3 Begin, 1 Close, 1 Drop, 4 End, 2 Attach; except None
}
variants! { ZnodeStepKind, d: 4 Create, 1 Delete, 3 Set, 1 SetAcl, 1 Check, 2 Expire, 1 Found, 4 Import; except None }

pub(crate) fn all_vnodes() -> Bytes {
    VnodeSet::full(VNODES).to_packed().into()
}

fn vnodes(d: &mut StepChoices<'_>) -> Bytes {
    VnodeSet::full(d.pick(&[VNODES, VNODES, VNODES, VNODES, 1, 2]))
        .to_packed()
        .into()
}

/// All versions have the same entries, because the catalog refuses to change the rule of existing keys.
fn rules(version: u64, d: &StepChoices<'_>) -> Bytes {
    let custom = [("/a/", Rule::Segments(1)), ("/@zk/t/a/", Rule::WholeKey)];
    let entries = custom.into_iter().filter(|_| d.has_custom_rules);
    let entries = entries.map(|(prefix, rule)| RuleEntry {
        prefix: prefix.into(),
        rule,
    });
    wire::Rules::from(&Rules::new(version, entries.collect()).unwrap())
        .encode_to_vec()
        .into()
}

pub(crate) fn bootstrap(d: &StepChoices<'_>) -> Bootstrap {
    Bootstrap {
        cluster_id: Bytes::new(),
        group: 1,
        vnodes: VNODES,
        owned: all_vnodes(),
        rules_version: 0,
        rules: rules(0, d),
    }
}

/// `FuzzedGroup::propose` adds the writes, their revisions and the level.
fn batch(d: &mut StepChoices<'_>) -> Batch {
    let progress = |d: &mut StepChoices<'_>| SessionProgress {
        session: d.id(8),
        finished_below: d.u64(),
        stamp: d.u64(),
    };
    Batch {
        first_revision: 0,
        writes: Vec::new(),
        level: 0,
        progress: d.rarely(|d| d.list(progress)),
        time_ms: d.u64(),
        forget_before_ms: d.rarely(|d| d.u64()),
        replace_max: d.usually(0),
        unix_ms: d.u64(),
    }
}

pub(crate) fn write(d: &mut StepChoices<'_>, rules_version: u64) -> Write {
    Write {
        id: Some(RequestId {
            session: d.id(8),
            sequence: d.usually(d.now),
            stamp: d.usually(d.now),
        }),
        key: d.key(),
        condition: d.one_in(4).then(|| Condition {
            kind: d.mostly(|d| d.variant()),
        }),
        principal: d.rarely(|d| d.key()),
        auth_version: d.usually(0),
        rules_version: d.usually(rules_version),
        fingerprint: d.rarely(|d| d.u64()),
        action: Some(d.variant()),
    }
}

fn put(d: &mut StepChoices<'_>) -> Put {
    Put {
        value: d.value(),
        content_type: d.rarely(|d| d.text()),
        lease: d.rarely(|d| d.id(2)),
        lease_grant: d.rarely(|d| d.u64()),
        lease_open: d.rarely(|d| d.u64()),
        version: d.rarely(|d| d.u64()),
        create_revision: d.rarely(|d| d.u64()),
        checked_grant: d.rarely(|d| d.usually(d.lease.grant)),
        packed_value: d.rarely(|d| d.rarely(|d| d.value())),
    }
}

fn prepare(d: &mut StepChoices<'_>) -> Prepare {
    Prepare {
        coordinator: d.pick(&[2, 1]),
        attempt: 0,
        priority: d.u64(),
        participants: [1, 2]
            .map(|group| Participant {
                group,
                vnodes: vnodes(d),
            })
            .into(),
        waits: d.flag(),
        guess: d.flag(),
        txn: Some(txn(d)),
    }
}

fn part(d: &mut StepChoices<'_>) -> Part {
    Part {
        compared: d.list(|d| Compared {
            keys: d.u32().into(),
            failed: d.flag(),
        }),
        problems: d.rarely(|d| {
            vec![Problem {
                operation: d.u32(),
                kind: d.code(15),
            }]
        }),
        responses: d.list(|d| VotedResponse {
            operation: d.u32(),
            response: Some(OpResponse { response: None }),
        }),
    }
}

fn txn(d: &mut StepChoices<'_>) -> Txn {
    let compare = |d: &mut StepChoices<'_>| Compare {
        span: d.mostly(span),
        relation: d.code(4),
        target: d.mostly(|d| d.variant()),
    };
    let operation = |d: &mut StepChoices<'_>| Operation {
        event_order: d.rarely(|d| d.u32()),
        operation: Some(d.variant()),
    };
    let then = d.long_list(operation);
    let (compares, otherwise) = match d.one_in(3) {
        true => (d.long_list(compare), d.list(operation)),
        false => (Vec::new(), Vec::new()),
    };
    Txn {
        compares,
        then,
        otherwise,
    }
}

fn znode_txn(d: &mut StepChoices<'_>) -> Txn {
    let in_series = d.flag();
    let then = d.long_list(|d| Operation {
        operation: Some(TxnOp::Znodes(znodes(d, in_series))),
        event_order: 0,
    });
    Txn {
        compares: Vec::new(),
        then,
        otherwise: Vec::new(),
    }
}

pub(crate) fn span(d: &mut StepChoices<'_>) -> Span {
    let start = d.key();
    let end = if d.flag() {
        d.key()
    } else {
        prefix_end(&start).unwrap_or_default()
    };
    Span {
        start,
        end,
        range: d.flag(),
        vnodes: vnodes(d),
    }
}

pub(crate) fn filter(d: &mut StepChoices<'_>) -> Option<Filter> {
    d.one_in(4).then(|| Filter {
        mod_min: d.u64(),
        mod_max: d.u64(),
        create_min: d.u64(),
        create_max: d.u64(),
    })
}

fn range(d: &mut StepChoices<'_>) -> RangeRead {
    RangeRead {
        span: d.mostly(span),
        revision: d.rarely(|d| d.i64()),
        limit: d.u64(),
        order: d.code(3),
        target: d.code(5),
        keys_only: d.one_in(4),
        count_only: d.one_in(4),
        filter: filter(d),
        uncounted: d.flag(),
        aside: d.one_in(4),
    }
}

fn lease_step(d: &mut StepChoices<'_>) -> LeaseStep {
    LeaseStep {
        kind: d.variant::<LeaseStepKind>() as i32,
        id: d.id(1),
        grant: d.usually(0),
        ttl_s: d.usually(LEASE_TTL_S_MAX),
        rest_ms: d.u64(),
        group: d.u32(),
        secret: d.text().into(),
        owner: d.text(),
    }
}

fn identity(d: &mut StepChoices<'_>) -> ZnodeId {
    let (scheme, id) = match d.below(4) {
        3 => (d.text(), d.text()),
        2 => (
            "ip".into(),
            d.pick(&[
                "::1",
                "::/0",
                "::/129",
                "10.0.0.1",
                "10.0.0.0/0",
                "10.0.0.0/-1",
                "/",
            ])
            .into(),
        ),
        _ => ("world".into(), "anyone".into()),
    };
    ZnodeId { scheme, id }
}

fn acl(d: &mut StepChoices<'_>) -> Vec<ZnodeAcl> {
    d.long_list(|d| {
        let ZnodeId { scheme, id } = identity(d);
        ZnodeAcl {
            permissions: d.usually(31) as u32,
            scheme,
            id,
        }
    })
}

fn znodes(d: &mut StepChoices<'_>, in_series: bool) -> Znodes {
    Znodes {
        root: if d.one_in(32) { d.key() } else { ROOT },
        session: d.id(3) / 3,
        attach: d.usually(d.lease.attach),
        now_ms: d.u64(),
        ids: d.list(identity),
        is_super: d.flag(),
        steps: d.long_list(znode_step),
        in_series,
    }
}

fn znode_step(d: &mut StepChoices<'_>) -> ZnodeStep {
    let kind: ZnodeStepKind = d.variant();
    let is_import = kind == ZnodeStepKind::Import;
    let path = match d.below(16) {
        15 => d.key(),
        13 | 14 => d
            .pick(&[
                "/",
                "//",
                "/\0/root",
                "/\0/journal",
                "/\0/due/a",
                "/zookeeper",
            ])
            .into(),
        _ => d.pick(&["/a", "/a", "/a", "/a/", "/a/b"]).into(),
    };
    ZnodeStep {
        kind: d.usually(kind as u64) as i32,
        path: path.slice(usize::from(is_import).min(path.len())..),
        data: d.value(),
        is_null: d.flag(),
        acl: acl(d),
        version: d.usually(u64::MAX) as i32,
        node: d.code(3),
        is_ephemeral: d.one_in(4),
        is_sequential: d.one_in(4),
        ttl_ms: d.u64(),
        is_misnamed: d.one_in(32),
        keeps_zxids: d.flag(),
        importer: d.id(3) / 2,
        record: if is_import { d.mostly(record) } else { None },
    }
}

pub(crate) fn record(d: &mut StepChoices<'_>) -> Record {
    let znode = |d: &mut StepChoices<'_>| Znode {
        version: d.i32(),
        data_revision: d.u64(),
        importer: d.u64(),
        created_ms: d.u64(),
        modified_ms: d.u64(),
        acl_version: d.i32(),
        acl: acl(d),
        is_null: d.flag(),
        kind: d.code(3),
        ttl_ms: d.u64(),
    };
    let journal = |d: &mut StepChoices<'_>| ZnodeJournal {
        changes: d.long_list(|d| znode_journal::Change {
            kind: d.code(9),
            path: d.key(),
            acl: d.u32(),
            parent_acl: d.u32(),
        }),
        acls: d.list(|d| znode_journal::Acl { entries: acl(d) }),
    };
    let directory = |d: &mut StepChoices<'_>| Directory {
        created: d.u32(),
        children: d.u32(),
        child_revision: d.u64(),
        importer: d.u64(),
        acl: acl(d),
        journal: d.one_in(8).then(|| journal(d).into()),
    };
    Record {
        create_revision: d.u64(),
        mod_revision: d.u64(),
        version: d.u64(),
        lease: d.rarely(|d| d.id(2)),
        content_type: d.rarely(|d| d.text()),
        value: d.value(),
        lease_grant: d.u64(),
        znode: (!d.one_in(3)).then(|| znode(d).into()),
        directory: d.flag().then(|| directory(d).into()),
    }
}
