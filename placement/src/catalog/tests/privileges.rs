//! The parts of the accounts that depend on the format level.

use caucus_accounts::{Access, Change as AccountsChange, Permission, UserSpec};

use super::registered;
use crate::catalog::{Catalog, Command, Refusal};

fn run(catalog: &mut Catalog, command: Command) {
    let command = Command::decode(&command.encode()).unwrap();
    assert!(catalog.apply(command).response.is_ok());
}

fn add_writer(catalog: &mut Catalog, role: &str) {
    let permission = Permission::below(role, b"/app/", Access::Write);
    for change in [
        AccountsChange::AddRole(role.to_owned()),
        AccountsChange::Permit(permission),
    ] {
        run(catalog, Command::ChangeAccounts(change));
    }
}

#[test]
fn roles_from_before_level_6_keep_the_compaction_privilege() {
    let mut catalog = registered();
    run(&mut catalog, Command::RaiseLevel(5));
    add_writer(&mut catalog, "old");
    assert_eq!(catalog.accounts().role("old").unwrap().compact, None);

    run(&mut catalog, Command::RaiseLevel(6));
    add_writer(&mut catalog, "new");
    assert!(catalog.accounts().role("old").unwrap().compacts());
    assert!(!catalog.accounts().role("new").unwrap().compacts());
}

#[test]
fn sasl_credentials_require_level_10() {
    let set = || {
        Command::ChangeAccounts(AccountsChange::SetUser(UserSpec {
            name: "ann".to_owned(),
            password: Some("hash".to_owned()),
            roles: Vec::new(),
            sasl_digest: "digest".into(),
            old_password: None,
        }))
    };
    let needed = 10;
    let (mut catalog, level) = (registered(), needed - 1);
    run(&mut catalog, Command::RaiseLevel(level));
    let refusal = catalog.apply(set()).response.err();
    assert_eq!(refusal, Some(Refusal::Level { needed, level }));
    assert!(catalog.accounts().user("ann").is_none());

    run(&mut catalog, Command::RaiseLevel(needed));
    run(&mut catalog, set());
    let accounts = catalog.accounts();
    assert_eq!(accounts.user("ann").unwrap().sasl_digest, "digest");
}

#[test]
fn only_users_created_from_level_13_have_an_incarnation() {
    let set = |catalog: &mut Catalog| {
        let user = UserSpec {
            name: "ann".to_owned(),
            password: Some("hash".to_owned()),
            ..UserSpec::default()
        };
        run(
            catalog,
            Command::ChangeAccounts(AccountsChange::SetUser(user)),
        );
        catalog.accounts().user("ann").unwrap().incarnation
    };
    let (mut catalog, needed) = (registered(), 13);
    for level in [needed - 1, needed] {
        run(&mut catalog, Command::RaiseLevel(level));
        assert_eq!(set(&mut catalog), 0);
    }
    let delete = AccountsChange::DeleteUser("ann".to_owned());
    run(&mut catalog, Command::ChangeAccounts(delete));
    let recreated = set(&mut catalog);
    assert_ne!(recreated, 0);
    assert_eq!(set(&mut catalog), recreated);
}
