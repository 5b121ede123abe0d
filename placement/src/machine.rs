//! The catalog as the state machine of the placement group.
//!
//! The state is split into several engine records, because the ceiling changes constantly while the catalog and the
//! accounts are large. Records are written once per apply batch, not once per command.

use std::sync::Arc;

use bytes::Bytes;
use caucus_accounts::Accounts;
use caucus_engine::{Error, Reader, Space, keys};
use caucus_raft::{Position, Reply, StateMachine, StateView, Txn};
use caucus_ring::Revision;

use crate::catalog::{Catalog, ChangedRecords, Command, CommandOutput, Refusal};
use crate::times;
use crate::view::CatalogView;

/// The [`keys::meta`] record of the catalog without its ceiling. The number must never change.
const META_CATALOG: u8 = 16;
/// The [`keys::meta`] record of the ceiling, a big-endian u64. The number must never change.
const META_CEILING: u8 = 17;
/// The [`keys::meta`] prefix of the time marks. The number must never change.
pub(crate) const META_TIMES: u8 = 27;
/// The first [`keys::meta`] record for [`Accounts::records`]. The number must never change.
const META_ACCOUNTS: u8 = 32;

/// The result returned to the proposer of a command.
pub type ApplyResult = Result<CommandOutput, Refusal>;

/// Creates the state machine for one replica of the placement group, and a read-only view of it.
pub fn machine() -> (CatalogMachine, Arc<CatalogView>) {
    let view = Arc::new(CatalogView::new());
    let machine = CatalogMachine {
        catalog: Catalog::new(),
        changed: ChangedRecords::default(),
        stored_accounts: 0,
        revocations: Revocations::default(),
        view: view.clone(),
    };
    (machine, view)
}

/// The placement group's state machine, created by [`machine()`].
#[derive(Debug)]
pub struct CatalogMachine {
    catalog: Catalog,
    /// The parts of the state that the current apply batch has changed.
    changed: ChangedRecords,
    /// The accounts version stored in the engine.
    stored_accounts: u64,
    revocations: Revocations,
    view: Arc<CatalogView>,
}

/// Tracks the changes that can remove access (router/protocols/revocation.md).
#[derive(Debug, Default)]
struct Revocations {
    /// The accounts after the last command.
    accounts: Accounts,
    /// No change after this version has removed access.
    floor: u64,
}

impl Revocations {
    /// Starts from stored accounts, whose history is unknown.
    fn starting_at(accounts: &Accounts) -> Revocations {
        Revocations {
            accounts: accounts.clone(),
            floor: accounts.version(),
        }
    }

    /// Records the result of a command. `is_atomic` means that no node has seen the versions that the command skips.
    fn record(&mut self, accounts: &Accounts, is_atomic: bool) {
        let (before, version) = (self.accounts.version(), accounts.version());
        if version == before {
            return;
        }
        let is_next = is_atomic || version == before + 1;
        if !is_next || accounts.may_revoke(&self.accounts) {
            self.floor = version;
        }
        self.accounts = accounts.clone();
    }
}

impl StateMachine for CatalogMachine {
    fn open(&mut self, state: &StateView) -> Result<(), Error> {
        let storage = state.storage();
        let ceiling = match state.get(&keys::meta(storage, META_CEILING))? {
            Some(bytes) => u64::from_be_bytes(
                bytes[..]
                    .try_into()
                    .map_err(|_| corrupt("the ceiling record is not eight bytes long"))?,
            ),
            None => 0,
        };
        let catalog = state.get(&keys::meta(storage, META_CATALOG))?;
        let mut accounts = Vec::new();
        for number in 0..Accounts::RECORDS {
            let record = state.get(&keys::meta(storage, META_ACCOUNTS + number))?;
            accounts.extend(record.map(|record| (number, record)));
        }
        let accounts = Accounts::read(accounts.into_iter());
        let accounts = accounts
            .map_err(|error| corrupt(&format!("failed to decode the accounts: {error}")))?;
        self.stored_accounts = accounts.version();
        self.revocations = Revocations::starting_at(&accounts);
        self.catalog = Catalog::decode(&catalog.unwrap_or_default(), Revision(ceiling))
            .map_err(|error| corrupt(&error.to_string()))?
            .with_accounts(accounts);
        let times = times::load(state, META_TIMES)?;
        *self.view.times() = times.ok_or_else(|| corrupt("a time mark is malformed"))?;
        self.changed = ChangedRecords::default();
        Ok(())
    }

    fn apply(
        &mut self,
        txn: &mut Txn,
        _at: Position,
        command: Bytes,
        wanted: bool,
    ) -> Result<Reply, Error> {
        // An unknown command comes from a later release. Skipping it would make this replica diverge from the others.
        let command = Command::decode(&command).map_err(|error| corrupt(&error.to_string()))?;
        let marks = if let Command::MarkTimes(marks) = &command {
            marks.clone()
        } else {
            Vec::new()
        };
        let is_atomic = matches!(command, Command::ChangeAccounts(_));
        let outcome = self.catalog.apply(command);
        // A comparison per batch would miss a grant and its revocation, although another replica can publish the grant.
        self.revocations.record(self.catalog.accounts(), is_atomic);
        if outcome.response.is_ok() && !marks.is_empty() {
            let rules = self.catalog.replay_rules();
            times::store(txn, META_TIMES, &mut self.view.times(), marks, rules);
        }
        self.changed |= outcome.changed;
        Ok(match wanted {
            true => Reply::new::<ApplyResult>(outcome.response),
            false => Reply::none(),
        })
    }

    fn finish(&mut self, txn: &mut Txn) -> Result<(), Error> {
        let changed = std::mem::take(&mut self.changed);
        if changed.catalog {
            txn.put(
                keys::meta(txn.storage(), META_CATALOG),
                self.catalog.encode(),
            );
        }
        if changed.ceiling {
            let ceiling = self.catalog.ceiling().0.to_be_bytes();
            txn.put(
                keys::meta(txn.storage(), META_CEILING),
                Bytes::copy_from_slice(&ceiling),
            );
        }
        if changed.accounts {
            let accounts = self.catalog.accounts();
            for (number, record) in accounts.records(self.stored_accounts) {
                txn.put(keys::meta(txn.storage(), META_ACCOUNTS + number), record);
            }
            self.stored_accounts = accounts.version();
        }
        Ok(())
    }

    /// Every replica serves new maps, so followers should apply catalog changes promptly.
    fn is_followed(&self) -> bool {
        self.changed.catalog
    }

    fn published(&mut self, at: Position) {
        self.view.raise_accounts_floor(self.revocations.floor);
        self.view.publish(&self.catalog, at);
    }
}

/// Returns the stored state in an encoding that is equal on all correct replicas at the same log index. The catalog is
/// encoded again, because replicas may have run different releases when they wrote it.
pub fn canonical_state(reader: &dyn Reader, storage: keys::StorageId) -> Result<Vec<u8>, Error> {
    let accounts = META_ACCOUNTS..META_ACCOUNTS + Accounts::RECORDS;
    let mut state = Vec::new();
    for number in [META_CATALOG, META_CEILING].into_iter().chain(accounts) {
        let Some(stored) = reader.get(Space::State, &keys::meta(storage, number))? else {
            continue;
        };
        let catalog = (number == META_CATALOG).then(|| Catalog::decode(&stored, Revision(0)));
        let record = match catalog {
            Some(Ok(catalog)) => Bytes::copy_from_slice(&catalog.encode()),
            Some(Err(_)) | None => stored,
        };
        state.push(number);
        state.extend((record.len() as u64).to_be_bytes());
        state.extend(record);
    }
    Ok(state)
}

fn corrupt(reason: &str) -> Error {
    Error::Corruption {
        context: format!("catalog: {reason}"),
    }
}

#[cfg(test)]
mod tests {
    use caucus_accounts::Change;

    use super::*;

    #[test]
    fn only_revocations_and_unknown_histories_raise_the_floor() {
        let (mut accounts, mut revocations) = (Accounts::default(), Revocations::default());
        let add = |name: &str| Change::AddRole(name.to_owned());
        for (changes, is_atomic, floor) in [
            (vec![add("a")], false, 0),
            (vec![Change::DeleteRole("a".to_owned())], true, 2),
            (vec![add("b"), add("c")], true, 2),
            (vec![add("d"), add("e")], false, 6),
            (vec![add("f")], true, 6),
        ] {
            for change in changes {
                accounts.apply(change).unwrap();
            }
            revocations.record(&accounts, is_atomic);
            assert_eq!(revocations.floor, floor);
        }
        assert_eq!(Revocations::starting_at(&accounts).floor, 7);
    }
}
