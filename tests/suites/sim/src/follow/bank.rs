//! The keys of the bank workload. Each account has a directory of its own, so the accounts span the groups.

use bytes::Bytes;

use super::store::{ModelKeys, ModelWrite};

pub(super) const ACCOUNTS: usize = 8;
pub(super) const OPENING_BALANCE: i64 = 100;
pub(super) const ACCOUNT_PREFIX: &str = "/bank/";
/// Each transfer on the cluster stores a receipt below this prefix.
pub(super) const RECEIPT_PREFIX: &str = "/receipt/";

pub(super) fn account(number: usize) -> Bytes {
    format!("{ACCOUNT_PREFIX}{number}/balance").into()
}

pub(super) fn receipt(number: u64) -> Bytes {
    format!("{RECEIPT_PREFIX}{}/{number}", number % ACCOUNTS as u64).into()
}

pub(super) fn set_balance(number: usize, balance: i64) -> ModelWrite {
    (account(number), Some((balance.to_string().into(), 0)))
}

/// Returns the balance of each account, or `None` if one is missing or is not a number.
pub(super) fn balances(keys: &ModelKeys) -> Option<Vec<i64>> {
    let balance = |number: usize| {
        let text = std::str::from_utf8(&keys.get(&account(number))?.value).ok()?;
        text.parse::<i64>().ok()
    };
    (0..ACCOUNTS).map(balance).collect()
}

/// A transfer between two distinct accounts.
#[derive(Debug, Clone, Copy)]
pub(super) struct BankTransfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) amount: i64,
}

impl BankTransfer {
    pub(super) fn draw(random: &mut fastrand::Rng) -> BankTransfer {
        let from = random.usize(0..ACCOUNTS);
        BankTransfer {
            from,
            to: (from + random.usize(1..ACCOUNTS)) % ACCOUNTS,
            amount: random.i64(1..50),
        }
    }
}
