//! The record of restores and imports. It is stored with the accounts, because every node consults it before a backup.

use prost::Message;

use crate::AccountRefusal;

/// The maximum number of unfinished restores and imports.
const UNFINISHED_MAX: usize = 100;

/// The restores and imports of a cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Restores {
    /// The sorted target prefixes of the unfinished ones.
    #[prost(string, repeated, tag = "1")]
    pub unfinished: Vec<String>,
    /// The number of starts.
    #[prost(uint64, tag = "2")]
    pub started: u64,
    /// The number of starts that have replaced the cluster's history.
    #[prost(uint64, tag = "3")]
    pub replacements: u64,
}

/// The start of a restore or an import. A start with the prefix of an unfinished one takes its place.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreStart {
    /// The prefix of the written keys; empty for all keys.
    #[prost(string, tag = "1")]
    pub prefix: String,
    /// Whether later backups must not build on earlier ones.
    #[prost(bool, tag = "2")]
    pub replaces_history: bool,
}

impl Restores {
    pub(crate) fn start(&mut self, start: RestoreStart) -> Result<bool, AccountRefusal> {
        match self.unfinished.binary_search(&start.prefix) {
            Ok(_) => {}
            Err(_) if self.unfinished.len() >= UNFINISHED_MAX => {
                return Err(AccountRefusal::TooMany);
            }
            Err(at) => self.unfinished.insert(at, start.prefix),
        }
        self.started += 1;
        self.replacements += u64::from(start.replaces_history);
        Ok(true)
    }

    pub(crate) fn end(&mut self, prefix: &str) -> bool {
        let found = self.unfinished.iter().position(|other| other == prefix);
        found.map(|at| self.unfinished.remove(at)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Accounts, Change};

    fn start(prefix: &str) -> Change {
        Change::StartRestore(RestoreStart {
            prefix: prefix.to_owned(),
            replaces_history: prefix.is_empty(),
        })
    }

    #[test]
    fn a_restore_ends_only_the_record_of_its_own_prefix() {
        let mut accounts = Accounts::default();
        for prefix in ["/a/", "", "/a/"] {
            assert_eq!(accounts.apply(start(prefix)), Ok(true));
        }
        let end = || Change::EndRestore(String::new());
        assert_eq!(accounts.apply(end()), Ok(true));
        assert_eq!(accounts.apply(end()), Ok(false));
        let expected = Restores {
            unfinished: vec!["/a/".to_owned()],
            started: 3,
            replacements: 1,
        };
        assert_eq!(accounts.restores(), &expected);
    }

    #[test]
    fn unfinished_restores_are_bounded() {
        let mut accounts = Accounts::default();
        for number in 0..UNFINISHED_MAX {
            assert_eq!(accounts.apply(start(&number.to_string())), Ok(true));
        }
        assert_eq!(accounts.apply(start("/a/")), Err(AccountRefusal::TooMany));
        assert_eq!(accounts.apply(start("7")), Ok(true));
    }
}
