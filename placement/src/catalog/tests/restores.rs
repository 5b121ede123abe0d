//! The record of restores and imports in the catalog.

use bytes::Bytes;
use caucus_accounts::{
    Accounts, AtomicChanges, Change as AccountsChange, ChangeEnvelope, RestoreStart, Restores,
};

use super::registered;
use crate::catalog::{Command, Refusal};

#[test]
fn level_12_adds_the_record_of_restores_to_stored_accounts() {
    let change = |change| Command::decode(&Command::ChangeAccounts(change).encode()).unwrap();
    let start = || {
        change(AccountsChange::StartRestore(RestoreStart {
            prefix: "/a".to_owned(),
            replaces_history: true,
        }))
    };
    let needed = 12;
    let (mut catalog, level) = (registered(), needed - 1);
    assert!(catalog.apply(Command::RaiseLevel(level)).response.is_ok());
    let offset = change(AccountsChange::RaiseSequenceOffset(7));
    assert!(catalog.apply(offset).response.is_ok());
    for command in [start(), change(AccountsChange::EndRestore(String::new()))] {
        let refused = catalog.apply(command).response;
        assert_eq!(refused, Err(Refusal::Level { needed, level }));
    }

    // The bytes of level 11 stay until the first restore.
    assert!(catalog.apply(Command::RaiseLevel(needed)).response.is_ok());
    let before = [(0, Bytes::from_static(b"\x08\x01\xc0\x02\x07"))];
    assert_eq!(catalog.accounts().records(0), before);
    let stored = Accounts::read(before.into_iter()).unwrap();
    assert_eq!(stored.restores(), &Restores::default());

    assert!(catalog.apply(start()).response.is_ok());
    let after = b"\x08\x02\xc0\x02\x07\x82\x05\x08\x0a\x02/a\x10\x01\x18\x01";
    let after = [(0, Bytes::from_static(after))];
    assert_eq!(catalog.accounts().records(0), after);
    let stored = Accounts::read(after.into_iter()).unwrap();
    assert_eq!(stored.restores().unfinished, ["/a"]);
}

#[test]
fn level_13_stores_the_runs_of_a_restore() {
    let start = AccountsChange::RestoreRun(caucus_accounts::RestoreRunStep {
        id: 7,
        ..Default::default()
    });
    let (mut catalog, entry) = (registered(), Command::ChangeAccounts(start).encode());
    for level in [12, 13] {
        assert!(catalog.apply(Command::RaiseLevel(level)).response.is_ok());
        let response = catalog.apply(Command::decode(&entry).unwrap()).response;
        assert_eq!(response.is_ok(), level == 13);
    }
    let stored = Accounts::read(catalog.accounts().records(0).into_iter()).unwrap();
    assert_eq!(stored.restores(), catalog.accounts().restores());
}

#[test]
fn level_13_ends_several_restores_in_one_entry() {
    let needed = 13;
    let (mut catalog, level) = (registered(), needed - 1);
    assert!(catalog.apply(Command::RaiseLevel(level)).response.is_ok());
    let mut ends = AtomicChanges::default();
    for prefix in ["/a", "/b"] {
        let start = AccountsChange::StartRestore(RestoreStart {
            prefix: prefix.to_owned(),
            replaces_history: false,
        });
        assert!(
            catalog
                .apply(Command::ChangeAccounts(start))
                .response
                .is_ok()
        );
        let change = Some(AccountsChange::EndRestore(prefix.to_owned()));
        ends.changes.push(ChangeEnvelope { change });
    }
    let entry = Command::ChangeAccounts(AccountsChange::Atomic(ends)).encode();
    let end = || Command::decode(&entry).unwrap();
    assert_eq!(
        catalog.apply(end()).response,
        Err(Refusal::Level { needed, level })
    );
    assert!(catalog.apply(Command::RaiseLevel(needed)).response.is_ok());
    assert!(catalog.apply(end()).changed.accounts);
    assert!(catalog.accounts().restores().unfinished.is_empty());
}

#[test]
fn level_13_stores_the_cost_limits_that_older_replicas_drop() {
    use caucus_accounts::{NewRole, Role, UserLimits};
    let limits = Some(UserLimits {
        bytes_per_s: 1 << 40,
        connections: 3,
        ..UserLimits::default()
    });
    let set = AccountsChange::SetRole(NewRole {
        name: "tenant".to_owned(),
        role: Some(Role {
            limits,
            ..Role::default()
        }),
    });
    let (mut catalog, entry) = (registered(), Command::ChangeAccounts(set).encode());
    for (level, expected) in [(12, None), (13, limits)] {
        for command in [Command::RaiseLevel(level), Command::decode(&entry).unwrap()] {
            assert!(catalog.apply(command).response.is_ok());
        }
        let stored = Accounts::read(catalog.accounts().records(0).into_iter()).unwrap();
        assert_eq!(stored.role("tenant").unwrap().limits, expected);
    }
}

#[test]
fn level_13_stores_more_than_100_quotas() {
    let mut catalog = registered();
    for (level, expected) in [(12, 100), (13, 101)] {
        assert!(catalog.apply(Command::RaiseLevel(level)).response.is_ok());
        for number in 0..101_usize {
            let set = AccountsChange::SetQuota(caucus_accounts::Quota {
                prefix: number.to_string().into(),
                keys: 1,
                bytes: 0,
            });
            let response = catalog.apply(Command::ChangeAccounts(set)).response;
            assert_eq!(response.is_ok(), number < expected);
        }
        let stored = Accounts::read(catalog.accounts().records(0).into_iter()).unwrap();
        assert_eq!(stored.quotas().len(), expected);
    }
}
