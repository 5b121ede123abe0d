//! The bank checker: transfers between accounts preserve the total, so every atomic read of all accounts returns the
//! same sum.
//!
//! A `bank` line declares the accounts: `{"accounts": ["a", "b"], "total": 200}`. No value is written to a key twice,
//! so an account's value is a unique number with the balance in its last digits. See `value` and `balance`.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::Violation;
use crate::history::{History, HistoryStep, Outcome};

const NAME: &str = "bank";
/// The exclusive upper bound of a balance.
const BALANCES: u64 = 1000;

/// Encodes a balance as an account value. `unique` must not be reused.
pub fn value(unique: u64, balance: u64) -> u64 {
    assert!(balance < BALANCES, "a balance has at most three digits");
    unique * BALANCES + balance
}

/// Decodes the balance from an account value.
pub fn balance(value: &Value) -> Option<u64> {
    value.as_u64().map(|value| value % BALANCES)
}

/// Checks every read that covers all accounts.
pub fn check(history: &History) -> Vec<Violation> {
    let Some(bank) = history.of("bank").next() else {
        return Vec::new();
    };
    let accounts = bank.value["accounts"].as_array().into_iter().flatten();
    let accounts: BTreeSet<&str> = accounts.filter_map(Value::as_str).collect();
    let total = bank.value["total"].as_u64().unwrap_or(0);
    let mut found = Vec::new();
    let mut looks = 0;
    let mut look = |index: u64, seen: &[(&str, &Value)]| {
        let keys: BTreeSet<&str> = seen.iter().map(|(key, _)| *key).collect();
        if !accounts.is_subset(&keys) {
            return;
        }
        looks += 1;
        let of_the_bank = seen.iter().filter(|(key, _)| accounts.contains(key));
        let balances: Vec<Option<u64>> = of_the_bank.map(|(_, value)| balance(value)).collect();
        let sum: Option<u64> = balances.iter().copied().sum();
        if sum != Some(total) {
            let why = format!("the balances {balances:?} sum to {sum:?}, expected {total}");
            found.push(Violation::new(NAME, index, why));
        }
    };
    for operation in history.operations() {
        let reads = operation.steps.iter().filter_map(|step| match step {
            HistoryStep::Read(key, value) => Some((&key[..], value)),
            _ => None,
        });
        let reads: Vec<(&str, &Value)> = reads.collect();
        let reads_only = reads.len() == operation.steps.len();
        if operation.outcome == Outcome::Ok && operation.held && reads_only {
            look(operation.index, &reads);
        }
    }
    for line in history.of("final") {
        let entries = line.value.as_array().into_iter().flatten();
        let entries = entries.filter_map(|entry| Some((entry[0].as_str()?, &entry[1])));
        look(line.index, &entries.collect::<Vec<_>>());
    }
    if looks == 0 {
        found.push(Violation::new(
            NAME,
            bank.index,
            "no read covered all accounts",
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Type;
    use crate::synthetic::{HistoryBuilder, ok, unknown};

    fn begin() -> HistoryBuilder {
        HistoryBuilder::new()
            .record_event(
                Type::Info,
                "harness",
                "bank",
                r#"{"accounts":["a","b"],"total":200}"#,
            )
            .then(ok(5, r#"[["w","a",1100],["w","b",2100]]"#))
            .then(ok(6, r#"[["w","a",3050],["w","b",4150]]"#))
    }

    fn violations(made: HistoryBuilder) -> usize {
        check(&made.history()).len()
    }

    #[test]
    fn total_balance_is_constant() {
        let good = begin()
            .then(ok(6, r#"[["r","a",3050],["r","b",4150]]"#))
            .then(ok(6, r#"[["r","b",4150],["r","x",null],["r","a",3050]]"#))
            .then(ok(6, r#"[["r","a",1100]]"#))
            .then(ok(6, r#"[["r","a",1],["r","b",2],["w","c",1]]"#))
            .then(unknown(r#"[["r","a",null],["r","b",null]]"#));
        assert_eq!(violations(good), 0);
        for bad in [
            r#"[["r","a",3050],["r","b",2100]]"#,
            r#"[["r","a",1100],["r","b",4150]]"#,
            r#"[["r","a",3050],["r","b",null]]"#,
            r#"[["r","a",null],["r","b",null]]"#,
            r#"[["r","a",3050],["r","x",7],["r","b",4151]]"#,
        ] {
            assert_eq!(violations(begin().then(ok(6, bad))), 1, "{bad}");
        }
        assert_eq!(violations(begin()), 1, "no read covers all accounts");
    }

    #[test]
    fn final_state_has_the_total_balance() {
        let end =
            |state: &str| violations(begin().record_event(Type::Ok, "harness", "final", state));
        assert_eq!(end(r#"[["a",3050,6],["b",4150,6],["c",7,1]]"#), 0);
        assert_eq!(end(r#"[["a",3050,6],["b",4149,6]]"#), 1);
    }

    #[test]
    fn value_encodes_the_balance() {
        assert_eq!(value(7, 42), 7042);
        assert_eq!(balance(&Value::from(7042)), Some(42));
        assert_eq!(balance(&Value::Null), None);
    }
}
