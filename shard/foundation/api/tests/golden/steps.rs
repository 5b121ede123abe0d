//! Golden encodings of transactions and two-phase commit steps.

use super::*;

const WRITE_TXN: &str = "\
    0a1009080706050403020110ac0218f0a20412022f6138096a520a0a0a040a022f6110031803120f120d\
    0a022f6112030a01782001280112082a060a022f6e18091a131a110a0f0a032f622f12032f6230180122\
    01011a140a120a040a022f61100718032002280342020804";
const WRITE_PREPARE: &str = "\
    0a1009080706050403020110ac0218f0a20412022f6138098201200a08120612040a022f61100418ac02\
    20c8012a0508041201022a050805120102";
const WRITE_DECIDE: &str = "0a1009080706050403020110ac0218f0a20412022f6138098a010708ac0212020100";
const WRITE_COMMIT: &str = "\
    0a1009080706050403020110ac0218f0a20412022f61380992010908ac021090031a0101";
const WRITE_ABORT: &str = "0a1009080706050403020110ac0218f0a20412022f6138099a010308ac02";
const WRITE_PREPARE_GUESSED: &str = "\
    0a1009080706050403020110ac0218f0a20412022f6138098201240a08120612040a022f61100418ac02\
    20c8012a0508041201022a05080512010230013801";
const WRITE_SETTLE: &str = "\
    0a1009080706050403020110ac0218f0a20412022f613809ba012a0a200a08120612040a022f61100418\
    ac0220c8012a0508041201022a05080512010212060a0408011001";
const WRITE_FORGET_MORE: &str = "\
    0a1009080706050403020110ac0218f0a20412022f613809a2010908ac021204ad02ae02";
const WRITE_FORGET: &str = "0a1009080706050403020110ac0218f0a20412022f613809a2010308ac02";

fn prepare() -> Prepare {
    let place = TxnOp::Place(Place {
        key: text("/a"),
        ..Place::default()
    });
    let participant = |group| Participant {
        group,
        vnodes: vec![2].into(),
    };
    Prepare {
        txn: Some(Txn {
            then: vec![Operation::from(place)],
            ..Txn::default()
        }),
        coordinator: 4,
        attempt: 300,
        priority: 200,
        participants: vec![participant(4), participant(5)],
        ..Prepare::default()
    }
}

fn check_steps<const N: usize>(steps: [(WriteAction, &str); N]) {
    for (action, hex) in steps {
        let write = Write {
            id: Some(id()),
            key: text("/a"),
            fingerprint: 9,
            action: Some(action),
            ..Write::default()
        };
        check(write, hex);
    }
}

fn forget(others: Vec<u64>) -> WriteAction {
    WriteAction::Forget(Forget {
        attempt: 300,
        others,
    })
}

#[test]
fn transactions_and_their_steps() {
    let decide = Decide {
        attempt: 300,
        path: vec![true, false],
    };
    let commit = Commit {
        attempt: 300,
        revision: 400,
        path: vec![true],
    };
    check_steps([
        (WriteAction::Txn(txn()), WRITE_TXN),
        (WriteAction::Prepare(prepare()), WRITE_PREPARE),
        (WriteAction::Decide(decide), WRITE_DECIDE),
        (WriteAction::Commit(commit), WRITE_COMMIT),
        (WriteAction::Abort(Abort { attempt: 300 }), WRITE_ABORT),
        (forget(Vec::new()), WRITE_FORGET),
    ]);
}

/// These encodings exist from format level 5.
#[test]
fn transactions_without_a_coordinator_prepare() {
    let guessed = Prepare {
        waits: true,
        guess: true,
        ..prepare()
    };
    let found = Compared {
        keys: 1,
        failed: true,
    };
    let settle = Settle {
        prepare: Some(prepare()),
        parts: vec![Part {
            compared: vec![found],
            problems: Vec::new(),
            responses: Vec::new(),
        }],
    };
    check_steps([
        (WriteAction::Prepare(guessed), WRITE_PREPARE_GUESSED),
        (WriteAction::Settle(settle), WRITE_SETTLE),
        (forget(vec![301, 302]), WRITE_FORGET_MORE),
    ]);
}
