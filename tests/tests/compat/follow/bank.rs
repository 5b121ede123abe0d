//! The bank workload: transfers between accounts in different groups, whose total never changes.

use caucus_etcd_wire::etcdserverpb::Compare;
use caucus_etcd_wire::etcdserverpb::compare::{CompareTarget, TargetUnion};
use caucus_etcd_wire::mvccpb::KeyValue;
use tonic::Status;

use super::store::{EtcdApi, put_op};
use super::writers::Repeater;
use super::{DIRECTORIES, key};

const BALANCE: i64 = 100;

pub(super) fn open_accounts(api: &EtcdApi) {
    let open = |number| put_op(&key(number, "account"), &BALANCE.to_string(), 0);
    api.txn((0..DIRECTORIES).map(open));
}

fn balance(account: &KeyValue) -> i64 {
    let text = String::from_utf8_lossy(&account.value);
    text.parse().expect("a balance is a number")
}

/// Reads all accounts at one revision, and asserts that their total is unchanged.
pub(super) fn audit(api: &EtcdApi) -> Result<Vec<KeyValue>, Status> {
    let mut accounts = api.try_keys(0)?;
    accounts.retain(|kv| kv.key.ends_with(b"/account"));
    let total: i64 = accounts.iter().map(balance).sum();
    let expected = (DIRECTORIES, BALANCE * DIRECTORIES as i64);
    assert_eq!((accounts.len(), total), expected, "{accounts:?}");
    Ok(accounts)
}

/// Starts a client whose transfers pay three accounts from a fourth.
pub(super) fn start_transfers(address: &str) -> Repeater<()> {
    Repeater::start(address, |api, number| {
        let accounts = audit(api)?;
        let (mut compare, mut puts) = (Vec::new(), Vec::new());
        for (offset, amount) in [(0, -6), (1, 1), (5, 2), (11, 3)] {
            let account = &accounts[(number * 7 + offset) % DIRECTORIES];
            compare.push(Compare {
                key: account.key.clone(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(account.mod_revision)),
                ..Compare::default()
            });
            let key = String::from_utf8_lossy(&account.key);
            puts.push(put_op(&key, &(balance(account) + amount).to_string(), 0));
        }
        let committed = api.try_txn(compare, puts)?;
        let conflict = || Status::aborted("another transfer came first");
        committed.map(drop).ok_or_else(conflict)
    })
}
