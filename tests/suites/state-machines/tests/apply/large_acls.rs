//! A small request must not multiply a large stored ACL.

use std::time::Duration;

use caucus_api::shard::{Batch, Command, Write, ZnodeAcl, ZnodeStep, Znodes};
use caucus_api::txn::TxnBuilder;
use caucus_api::{CommandBody, ProblemKind, TxnOp, WriteAction, ZnodeStepKind};
use caucus_fuzz::Fuzzer;
use caucus_state::{AppliedBatch, GroupState, WriteRejection, WriteVerdict};
use prost::Message;

use crate::draw::StepChoices;
use crate::messages::{ROOT, bootstrap};
use crate::replica::FuzzedReplica;

/// Gives the root znode an ACL of 900 KB, and then sets its data `count` times in one `multi`.
fn set_repeatedly(level: u32, count: usize) -> WriteVerdict {
    let step = |kind: ZnodeStepKind| ZnodeStep {
        kind: kind as i32,
        path: "/".into(),
        version: -1,
        ..ZnodeStep::default()
    };
    let mut set_acl = step(ZnodeStepKind::SetAcl);
    set_acl.acl.push(ZnodeAcl {
        id: "i".repeat(900_000),
        ..ZnodeAcl::default()
    });
    let writes = [
        vec![step(ZnodeStepKind::Found), set_acl],
        vec![step(ZnodeStepKind::Set); count],
    ]
    .map(|steps| {
        let request = Znodes {
            root: ROOT,
            is_super: true,
            steps,
            ..Znodes::default()
        };
        let action = Some(WriteAction::Own(
            TxnBuilder::new().operation(TxnOp::Znodes(request)).build(),
        ));
        Write {
            action,
            ..Write::default()
        }
        .encode_to_vec()
        .into()
    });
    let batch = Batch {
        first_revision: 2,
        level,
        writes: writes.into(),
        ..Batch::default()
    };
    let mut replica = FuzzedReplica::new(GroupState::new);
    let mut apply = |body| {
        replica.apply(
            Command {
                command: Some(body),
            }
            .encode_to_vec()
            .into(),
            true,
        )
    };
    apply(CommandBody::Bootstrap(bootstrap(&StepChoices::new(&[], 0))));
    let mut applied: AppliedBatch = apply(CommandBody::Batch(batch)).take().unwrap();
    applied.verdicts.remove(1)
}

#[test]
fn multi_of_an_earlier_release_applies_in_bounded_memory() {
    let limits = Fuzzer::new([""])
        .cases(0)
        .memory_mib_max(32)
        .cpu_max(Duration::from_secs(30));
    limits.run(|_| matches!(set_repeatedly(0, 400), WriteVerdict::Txn(_)));
}

#[test]
fn acls_count_toward_the_byte_limit_from_level_13() {
    assert!(matches!(set_repeatedly(13, 10), WriteVerdict::Txn(_)));
    let verdict = set_repeatedly(13, 400);
    assert!(
        matches!(verdict, WriteVerdict::Refused(WriteRejection::Problem(it)) if it.kind() == ProblemKind::TooManyBytes)
    );
}
