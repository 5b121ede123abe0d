//! Tests that malformed input never panics and that undecodable input changes nothing.

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;

use caucus_api::CommandBody;
use caucus_api::shard::{Batch, Bootstrap, Command};

use super::super::{AppliedBatch, WriteRejection, WriteVerdict};
use super::harness::{StateHarness, TestLogEntry};
use super::history::{GeneratedHistory, acts, bootstrap, command};

fn next(index: u64, command: impl Into<Bytes>) -> TestLogEntry {
    TestLogEntry {
        index,
        command: command.into(),
    }
}

fn begun() -> StateHarness {
    let mut rig = StateHarness::memory(10);
    rig.round(&[next(1, bootstrap())]);
    rig
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(500)
    })]

    /// Skipping an entry from a newer release would make the state diverge from that release's.
    #[test]
    fn an_unknown_command_stops_the_replica(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
        let known = Command::decode(&bytes[..]).is_ok_and(|read| read.command.is_some());
        for mut rig in [begun(), StateHarness::memory(10)] {
            rig.round(&[]);
            let before = rig.dump();
            let stops = rig.try_round(&[next(2, bytes.clone())]).is_err();
            prop_assert!(known || stops);
            if stops {
                prop_assert_eq!(rig.dump(), before);
            }
        }
    }

    #[test]
    fn undecodable_write_changes_nothing(bytes in prop::collection::vec(any::<u8>(), 1..60)) {
        let mut rig = begun();
        let before = rig.dump();
        let batch = Batch {
            first_revision: 5,
            writes: vec![bytes.clone().into()],
            progress: Vec::new(),
..Batch::default()
};
        let read = caucus_api::shard::Write::decode(&bytes[..]);
        let responses = rig.try_round(&[next(2, command(CommandBody::Batch(batch)))]);
        let Ok(responses) = responses else {
            prop_assert!(read.is_ok_and(|write| write.action.is_none()));
            prop_assert_eq!(rig.dump(), before);
            return Ok(());
        };
        let verdicts = responses.into_iter().flatten().flat_map(|applied| applied.verdicts);
        let verdicts: Vec<_> = verdicts.collect();
        prop_assert_eq!(verdicts.len(), 1);
        if let WriteVerdict::Refused(_) = verdicts[0] {
            prop_assert_eq!(rig.dump(), before);
        }
        if read.is_err() {
            prop_assert_eq!(&verdicts[0], &WriteVerdict::Refused(WriteRejection::Malformed));
        }
    }

    /// Almost valid input is the most dangerous, so this test mutates bytes in the commands and writes of valid
    /// histories.
    #[test]
    fn corrupt_histories_apply_deterministically(
        acts in acts(),
        damage in prop::collection::vec(damage(), 1..8),
    ) {
        let mut entries = GeneratedHistory::of(&acts, 5).entries;
        for damage in damage {
            let at = damage.entry.index(entries.len());
            let entry = &mut entries[at];
            entry.command = damage.command(&entry.command);
        }
        let (mut one, mut other) = (StateHarness::memory(5), StateHarness::memory(5));
        let mut responses = Vec::new();
        one.round(&[]);
        for entry in &entries {
            let before = one.dump();
            let Ok(response) = one.try_round(std::slice::from_ref(entry)) else {
                // The command is unknown and stops every replica.
                prop_assert_eq!(one.dump(), before);
                one = one.restart();
                one.round(&[]);
                break;
            };
            if leaves_no_trace(&entry.command, &response[0]) {
                prop_assert_eq!(one.dump(), before);
            }
            responses.extend(response);
        }
        prop_assert_eq!(&responses, &other.round(&entries[..responses.len()]));
        prop_assert_eq!(one.logical_state(), other.logical_state());
        prop_assert_eq!(one.published.view().applied, other.published.view().applied);
        let dump = one.dump();
        prop_assert_eq!(one.restart().dump(), dump);
    }

    /// Arbitrary bytes from a snapshot or a disk are either loaded or rejected.
    #[test]
    fn corrupt_state_is_opened_or_rejected(
        acts in acts(),
        damage in prop::collection::vec(damage(), 1..4),
    ) {
        let mut rig = StateHarness::memory(5);
        rig.one_by_one(&GeneratedHistory::of(&acts, 5).entries);
        let mut pairs: Vec<_> = rig.dump().into_iter().collect();
        for damage in damage {
            let at = damage.entry.index(pairs.len());
            let (key, value) = &mut pairs[at];
            match damage.inside {
                true if key.len() > 1 => *key = [&key[..1], &damage.bytes(&key[1..])].concat(),
                true => {}
                false => *value = damage.bytes(value),
            }
        }
        StateHarness::try_open(&pairs.into_iter().collect());
    }
}

/// A byte mutation.
#[derive(Clone, Debug)]
struct ByteMutation {
    entry: prop::sample::Index,
    /// Whether to mutate a write inside the command, if there is one.
    inside: bool,
    kind: u8,
    at: prop::sample::Index,
    value: u8,
}

fn damage() -> impl Strategy<Value = ByteMutation> {
    let at = (any::<prop::sample::Index>(), any::<prop::sample::Index>());
    (at, any::<bool>(), 0..7_u8, any::<u8>()).prop_map(|((entry, at), inside, kind, value)| {
        ByteMutation {
            entry,
            inside,
            kind,
            at,
            value,
        }
    })
}

impl ByteMutation {
    fn bytes(&self, bytes: &[u8]) -> Vec<u8> {
        let at = self.at.index(bytes.len() + 1);
        let (before, after) = bytes.split_at(at);
        // The protobuf encoding of `u64::MAX` and of -1.
        let most = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
        match self.kind {
            0 => before.to_vec(),
            1 => after.to_vec(),
            2 => [before, &[self.value], after].concat(),
            3 => [bytes, after].concat(),
            4 => [before, &most, after].concat(),
            5 => [before, &most, after.get(1..).unwrap_or_default()].concat(),
            _ => {
                let mut bytes = bytes.to_vec();
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= self.value;
                }
                bytes
            }
        }
    }

    fn command(&self, command: &Bytes) -> Bytes {
        let read = Command::decode(command.clone()).ok();
        match read.and_then(|read| read.command) {
            Some(CommandBody::Batch(mut batch)) if self.inside && !batch.writes.is_empty() => {
                let at = usize::from(self.value) % batch.writes.len();
                batch.writes[at] = self.bytes(&batch.writes[at]).into();
                super::history::command(CommandBody::Batch(batch))
            }
            Some(_) | None => self.bytes(command).into(),
        }
    }
}

/// Whether an entry's result implies that it changed nothing.
fn leaves_no_trace(bytes: &Bytes, response: &Option<AppliedBatch>) -> bool {
    let command = Command::decode(bytes.clone()).ok().and_then(|c| c.command);
    match (command, response) {
        (None, _) => true,
        (Some(CommandBody::Batch(batch)), Some(applied)) => {
            // `Aborted` may remove the attempt.
            let refused = |verdict: &WriteVerdict| matches!(verdict, WriteVerdict::Refused(refusal) if *refusal != WriteRejection::Aborted);
            batch.progress.is_empty()
                && batch.forget_before_ms == 0
                && applied.verdicts.iter().all(refused)
        }
        (Some(_), _) => false,
    }
}

#[test]
fn nested_transactions_decode_up_to_the_depth_limit() {
    use caucus_api::shard::{Operation, Txn, Write};
    use caucus_api::{TxnOp, WriteAction};
    let mut rig = begun();
    let before = rig.dump();
    for (index, depth) in (2..).zip([1, 10, 40, 48, 49, 50, 51, 100, 400, 4_000]) {
        // Encode manually, because the encoder would recurse just as deep.
        let mut tree = Txn::default().encode_to_vec();
        for _ in 0..depth {
            let field = |bytes: &[u8], tag: u8| {
                let mut field = vec![tag << 3 | 2];
                prost::encoding::encode_varint(bytes.len() as u64, &mut field);
                field.extend_from_slice(bytes);
                field
            };
            tree = field(&field(&tree, 4), 2);
        }
        let mut write = Write {
            rules_version: super::history::rules().version(),
            ..Write::default()
        }
        .encode_to_vec();
        write.push(21 << 3 & 0x7f | 0x80 | 2);
        write.push(1);
        prost::encoding::encode_varint(tree.len() as u64, &mut write);
        write.extend_from_slice(&tree);
        let batch = Batch {
            first_revision: 1,
            writes: vec![write.into()],
            ..Batch::default()
        };
        let responses = rig.round(&[next(index, command(CommandBody::Batch(batch)))]);
        let verdict = responses[0].clone().unwrap().verdicts[0].clone();
        match verdict {
            WriteVerdict::Refused(WriteRejection::Malformed) => assert!(depth >= 48, "{depth}"),
            // Later writes are rejected as overtaken, which still shows that they were decoded.
            WriteVerdict::Txn(_) | WriteVerdict::Refused(WriteRejection::Overtaken) => {
                assert!(depth < 51)
            }
            verdict => panic!("{depth}: {verdict:?}"),
        }
    }
    let kinds =
        |pairs: &super::harness::StateDump| pairs.keys().map(|key| key[0]).collect::<Vec<_>>();
    assert_eq!(kinds(&rig.dump()), kinds(&before));
    // Verify that the bytes above encode an internal transaction with nested transactions.
    let inner = Operation::from(TxnOp::Txn(Txn::default()));
    let write = Write {
        action: Some(WriteAction::Own(Txn {
            then: vec![inner],
            ..Txn::default()
        })),
        ..Write::default()
    };
    assert_eq!(write.encode_to_vec(), [170, 1, 4, 18, 2, 34, 0]);
}

#[test]
fn invalid_bootstrap_is_ignored() {
    let Ok(Command {
        command: Some(CommandBody::Bootstrap(good)),
    }) = Command::decode(bootstrap())
    else {
        panic!("a bootstrap");
    };
    let wrong = [
        Bootstrap {
            owned: Bytes::from_static(&[1]),
            ..good.clone()
        },
        Bootstrap {
            vnodes: 1,
            ..good.clone()
        },
        Bootstrap {
            vnodes: u32::MAX,
            ..good.clone()
        },
        Bootstrap {
            rules: Bytes::from_static(&[0xff]),
            ..good
        },
    ];
    let mut rig = StateHarness::memory(10);
    rig.round(&[]);
    let before = rig.dump();
    for (index, bootstrap) in (1..).zip(wrong) {
        rig.round(&[next(index, command(CommandBody::Bootstrap(bootstrap)))]);
        assert!(rig.published.view().scope.routing.is_none());
        assert_eq!(rig.dump(), before);
    }
    rig.round(&[next(9, bootstrap())]);
    assert!(rig.published.view().scope.routing.is_some());
}

#[test]
fn revisions_do_not_wrap_at_the_maximum() {
    let mut history = GeneratedHistory::new(10);
    let write = |sequence| super::cases::put(1, sequence, 0, b"/a/b/one", b"x");
    history.batch(Batch {
        first_revision: u64::MAX - 1,
        writes: (0..4).map(write).collect(),
        progress: Vec::new(),
        ..Batch::default()
    });
    let mut rig = StateHarness::memory(10);
    let responses = rig.one_by_one(&history.entries);
    let verdicts = responses[1].clone().unwrap().verdicts;
    assert_eq!(Some(verdicts.clone()), history.verdicts[1]);
    assert_eq!(
        verdicts[3],
        WriteVerdict::Refused(WriteRejection::Overtaken)
    );
}
