//! The read permissions of a role, for a protocol whose clients cannot authenticate.

use std::sync::Arc;

use caucus_accounts::{Access, EffectivePermissions};
use caucus_node_client::{AuthCache, AuthSnapshot};
use caucus_sync::Mutex;

use crate::AccessPolicy;

/// Tracks what a role may read according to the node's cached accounts. A check needs no quorum.
pub struct RoleFilter {
    auth_cache: AuthCache,
    role: String,
    policy: AccessPolicy,
    /// The last scope, with the accounts that it was computed from.
    cached: Mutex<Option<(Arc<AuthSnapshot>, ReadScope)>>,
}

/// The keys that a role may read.
#[derive(Debug, Clone)]
pub enum ReadScope {
    /// Authentication is disabled, so all keys are readable.
    All,
    /// The permissions of the role apply.
    Role(Arc<EffectivePermissions>),
}

impl RoleFilter {
    /// Creates the filter of a role, which need not exist yet.
    pub fn new(auth_cache: AuthCache, role: String, policy: AccessPolicy) -> RoleFilter {
        RoleFilter {
            auth_cache,
            role,
            policy,
            cached: Mutex::default(),
        }
    }

    /// Returns the current scope, or `None` if the accounts are not loaded yet.
    pub fn scope(&self) -> Option<ReadScope> {
        let snapshot = self.auth_cache.now();
        let snapshot = snapshot.as_ref()?;
        let accounts = snapshot.accounts();
        if !self.policy.is_auth_enabled(accounts) {
            return Some(ReadScope::All);
        }
        let mut cached = self.cached.lock().expect("the mutex is not poisoned");
        cached.take_if(|(source, _)| !Arc::ptr_eq(source, snapshot));
        let (_, scope) = cached.get_or_insert_with(|| {
            let permissions = accounts.permissions_of_role(&self.role);
            (snapshot.clone(), ReadScope::Role(Arc::new(permissions)))
        });
        Some(scope.clone())
    }
}

impl ReadScope {
    /// Whether every key in `[start, end)` is readable.
    pub fn covers(&self, start: &[u8], end: &[u8]) -> bool {
        match self {
            ReadScope::All => true,
            ReadScope::Role(permissions) => permissions.may_all(Access::Read, start, end),
        }
    }
}
