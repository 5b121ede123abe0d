//! The rules that earlier releases lacked. The catalog selects them when it replays the log entries of those releases.

use crate::{AccountRefusal, Accounts, Change, NewRole, UserLimits};

/// The maximum number of roles without [`AccountRules::has_full_capacity`].
const REDUCED_ROLES_MAX: usize = 10_000;
/// The maximum number of quotas without [`AccountRules::has_full_capacity`].
const REDUCED_QUOTAS_MAX: usize = 100;

/// The rules under which a change is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountRules {
    /// Whether a role records the compaction privilege. Otherwise every role with a write permission may compact.
    pub records_privileges: bool,
    /// Whether a new user records its incarnation.
    pub records_incarnations: bool,
    /// Whether a role keeps its cost limits.
    pub stores_cost_limits: bool,
    /// Whether [`ROLES_MAX`](crate::ROLES_MAX) and [`QUOTAS_MAX`](crate::QUOTAS_MAX) apply, instead of lower limits.
    pub has_full_capacity: bool,
}

impl AccountRules {
    /// The rules of this release.
    pub const CURRENT: AccountRules = AccountRules {
        records_privileges: true,
        records_incarnations: true,
        stores_cost_limits: true,
        has_full_capacity: true,
    };

    /// Returns the incarnation of a user who is created at an accounts version.
    pub(super) fn incarnation(self, version: u64) -> u64 {
        if self.records_incarnations {
            version
        } else {
            0
        }
    }
}

impl Accounts {
    /// Like [`apply`](Self::apply), under the given rules.
    ///
    /// # Errors
    ///
    /// Returns the reason for rejecting the change. The state is unchanged.
    pub fn apply_under(
        &mut self,
        rules: AccountRules,
        mut change: Change,
    ) -> Result<bool, AccountRefusal> {
        // These two rules have never applied to the parts of an atomic change.
        if !rules.stores_cost_limits
            && let Change::SetRole(NewRole {
                role: Some(role), ..
            }) = &mut change
        {
            role.limits = role.limits.map(UserLimits::without_cost_limits);
        }
        if !rules.has_full_capacity && self.exceeds_reduced_capacity(&change) {
            return Err(AccountRefusal::TooMany);
        }
        self.evaluate(rules, change)
    }

    fn exceeds_reduced_capacity(&self, change: &Change) -> bool {
        match change {
            Change::SetQuota(quota) if quota.keys > 0 || quota.bytes > 0 => {
                self.quota(&quota.prefix).is_none() && self.quotas().len() >= REDUCED_QUOTAS_MAX
            }
            Change::AddRole(name) | Change::SetRole(NewRole { name, .. }) => {
                self.role(name).is_none() && self.role_count() >= REDUCED_ROLES_MAX
            }
            _ => false,
        }
    }
}
