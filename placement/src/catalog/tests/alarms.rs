//! Alarms in the catalog.

use caucus_accounts::{Alarm, AlarmKind, Change as AccountsChange};

use super::registered;
use crate::catalog::{Command, Refusal};

#[test]
fn an_alarm_needs_level_10() {
    let alarm = Alarm {
        member: 1,
        kind: AlarmKind::Corrupt.into(),
    };
    let activate = Command::ChangeAccounts(AccountsChange::ActivateAlarm(alarm));
    let activate = || Command::decode(&activate.encode()).unwrap();
    let needed = 10;
    let (mut catalog, level) = (registered(), needed - 1);
    assert!(catalog.apply(Command::RaiseLevel(level)).response.is_ok());
    let refused = catalog.apply(activate()).response;
    assert_eq!(refused, Err(Refusal::Level { needed, level }));
    assert!(catalog.apply(Command::RaiseLevel(needed)).response.is_ok());
    assert!(catalog.apply(activate()).response.is_ok());
    assert_eq!(catalog.accounts().alarms(), [alarm]);
}
