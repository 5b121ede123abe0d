//! The upgrade from format level 5 to 6.

use caucus_accounts::{Access, Change as AccountsChange, Permission};
use caucus_ring::FormatLevel;

use super::registered;
use crate::catalog::{Catalog, Command};

fn run(catalog: &mut Catalog, command: Command) {
    let command = Command::decode(&command.encode()).unwrap();
    assert!(catalog.apply(command).answer.is_ok());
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
    run(
        &mut catalog,
        Command::RaiseLevel(FormatLevel::Privileges.number() - 1),
    );
    add_writer(&mut catalog, "old");
    assert_eq!(catalog.accounts().role("old").unwrap().compact, None);

    run(
        &mut catalog,
        Command::RaiseLevel(FormatLevel::Privileges.number()),
    );
    add_writer(&mut catalog, "new");
    assert!(catalog.accounts().role("old").unwrap().compacts());
    assert!(!catalog.accounts().role("new").unwrap().compacts());
}
