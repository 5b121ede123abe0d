//! Alarms that an operator has raised. They are stored with the accounts, because every node must enforce them.

use prost::{Enumeration, Message};

use crate::AccountRefusal;

/// The maximum number of active alarms.
pub const ALARMS_MAX: usize = 100;

/// The kind of an alarm. The numbers match etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum AlarmKind {
    /// Rejects writes that add data.
    NoSpace = 1,
    /// Rejects all writes.
    Corrupt = 2,
}

impl AlarmKind {
    /// Returns etcd's name for the kind.
    pub fn name(self) -> &'static str {
        match self {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        }
    }
}

/// An alarm, which affects the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Alarm {
    /// The member that the alarm names. It only distinguishes alarms, and need not be a node.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The [`AlarmKind`].
    #[prost(enumeration = "AlarmKind", tag = "2")]
    pub kind: i32,
}

/// Adds an alarm to a sorted list, and returns whether it is new.
pub(crate) fn activate(alarms: &mut Vec<Alarm>, alarm: Alarm) -> Result<bool, AccountRefusal> {
    match alarms.binary_search(&alarm) {
        Ok(_) => Ok(false),
        Err(_) if alarms.len() >= ALARMS_MAX => Err(AccountRefusal::TooMany),
        Err(at) => {
            alarms.insert(at, alarm);
            Ok(true)
        }
    }
}

/// Removes an alarm from a sorted list, and returns whether it was active.
pub(crate) fn deactivate(alarms: &mut Vec<Alarm>, alarm: Alarm) -> bool {
    let found = alarms.binary_search(&alarm);
    found.map(|at| alarms.remove(at)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Accounts, Change};

    #[test]
    fn alarms_are_a_bounded_set_that_is_stored() {
        let alarm = |member| Alarm {
            member,
            kind: AlarmKind::NoSpace.into(),
        };
        let mut accounts = Accounts::default();
        let mut activate = |member| accounts.apply(Change::ActivateAlarm(alarm(member)));
        for member in (0..ALARMS_MAX as u64).rev() {
            assert_eq!(activate(member), Ok(true));
        }
        assert_eq!(activate(7), Ok(false));
        assert_eq!(activate(u64::MAX), Err(AccountRefusal::TooMany));
        assert_eq!(accounts.apply(Change::DeactivateAlarm(alarm(0))), Ok(true));
        assert_eq!(accounts.apply(Change::DeactivateAlarm(alarm(0))), Ok(false));
        let stored = Accounts::read(accounts.records(0).into_iter()).unwrap();
        let expected: Vec<Alarm> = (1..ALARMS_MAX as u64).map(alarm).collect();
        assert_eq!(stored.alarms(), expected);
    }
}
