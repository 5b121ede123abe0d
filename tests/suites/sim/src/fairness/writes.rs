//! Probes that write the keys of the load.

use caucus_api::shard::{NoOpMode, ZnodeStep, Znodes};
use caucus_api::txn::TxnBuilder;
use caucus_api::{TxnOp, TxnOpResponse, ZnodeStepKind, znode};
use caucus_router::{IdempotencyKey, Op};

use super::prober::{HOT, ProbeScript, Prober, describe, plain_put, probe, require};
use crate::scene::put;

pub(super) const SCRIPTS: &[ProbeScript] = &[
    |client| Box::pin(single_keys(client)),
    |client| Box::pin(one_group(client)),
    |client| Box::pin(across_groups(client)),
    |client| Box::pin(ranges(client)),
    |client| Box::pin(no_ops(client)),
    |client| Box::pin(znodes(client)),
];

async fn single_keys(client: Prober) -> Option<()> {
    let key = client.key(1, HOT);
    let name = IdempotencyKey::new(&[], b"fair", &[]);
    probe!(client.write(plain_put(key.clone()), Some(name)));
    probe!(client.delete_if_there(key)).map(drop)
}

async fn one_group(client: Prober) -> Option<()> {
    let key = client.key(1, HOT);
    let txn = TxnBuilder::new().add(&key, 1);
    client.transact("Router::txn one group", txn).await;
    let inner = TxnBuilder::new().if_there(&key).put(&key, put(1));
    let nested = TxnBuilder::new().operation(TxnOp::Txn(inner.build()));
    client.transact("Operation.txn", nested).await;
    let operations = vec![Op::Write(plain_put(client.key(0, HOT))), Op::Get { key }];
    let batch = async {
        let responses = client.router.batch(operations, client.deadline()).await;
        require(responses.iter().all(Result::is_ok), &responses)
    };
    client.request("Router::batch", batch).await
}

/// The first transaction has the load's coordinator, and the second is coordinated by the load's participant.
async fn across_groups(client: Prober) -> Option<()> {
    for first in 0..2 {
        let mut txn = TxnBuilder::new();
        for directory in first..3 {
            txn = txn.put(&client.key(directory, HOT), put(1));
        }
        client.transact("Router::txn across groups", txn).await;
    }
    Some(())
}

/// These ranges conflict with every transaction of the load, even if those do not conflict with each other.
async fn ranges(client: Prober) -> Option<()> {
    let txn = TxnBuilder::new().remove_below(&client.key(1, "k"));
    client
        .transact("Router::txn prefix delete", txn.clone())
        .await;
    let txn = txn.remove_below(&client.key(0, "k"));
    client
        .transact("Router::txn ranges across groups", txn)
        .await
}

async fn no_ops(client: Prober) -> Option<()> {
    let key = client.key(1, HOT);
    for mode in [NoOpMode::Skip, NoOpMode::Evaluate] {
        let txn = TxnBuilder::new().if_created(&key, 1).put(&key, put(1));
        let deadline = client.deadline();
        let next = move || deadline;
        let request = client.router.txn_unless_no_op(txn.build(), mode, &next);
        client.request("Router::txn_unless_no_op", request).await;
    }
    Some(())
}

/// The tree is in the group whose keys the load locks.
async fn znodes(client: Prober) -> Option<()> {
    let map = client.router.map()?;
    let group = map.locate(&client.key(1, HOT)).1;
    let root = (0..1000)
        .map(|number| znode::root(&format!("fair{number}")))
        .find(|root| map.locate(root).1 == group)?;
    for (kind, path) in [
        (ZnodeStepKind::Found, "/"),
        (ZnodeStepKind::Create, "/a"),
        (ZnodeStepKind::Set, "/a"),
        (ZnodeStepKind::Delete, "/a"),
    ] {
        let unit = Znodes {
            root: root.clone(),
            is_super: true,
            steps: vec![ZnodeStep {
                kind: kind.into(),
                path: path.into(),
                version: -1,
                ..ZnodeStep::default()
            }],
            ..Znodes::default()
        };
        let change = change_znodes(&client, unit);
        client.request("Operation.znodes", change).await?;
    }
    Some(())
}

async fn change_znodes(client: &Prober, unit: Znodes) -> Result<(), String> {
    let txn = TxnBuilder::new().operation(TxnOp::Znodes(unit)).build();
    let result = client.router.txn(txn, None, client.deadline()).await;
    let done = result.map_err(describe)?.done;
    let response = done.responses.first().and_then(|it| it.response.as_ref());
    let is_applied = matches!(response, Some(TxnOpResponse::Znodes(it)) if it.refusal == 0);
    require(is_applied, &done)
}
