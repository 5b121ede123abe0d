//! The identity under which a user owns leases, idempotency keys and restored znodes (`router/protocols/ownership.md`).

use aws_lc_rs::digest::{Context, Digest, SHA256};
use caucus_accounts::ClusterPrivilege;
use caucus_router::IdempotencyKey;

use crate::{Accessor, AuthAction, Principal};

/// The incarnation of the user `anonymous`, which distinguishes it from every account of that name.
pub(crate) const ANONYMOUS_INCARNATION: u64 = u64::MAX;

impl Accessor {
    /// Returns the incarnation of the principal's user.
    pub(crate) fn own_incarnation(&self) -> Option<u64> {
        match self.principal() {
            Principal::AnonymousUser => Some(ANONYMOUS_INCARNATION),
            principal => self.incarnation_of(principal.name()?),
        }
    }

    /// Returns the incarnation of an existing user.
    pub(crate) fn incarnation_of(&self, user: &str) -> Option<u64> {
        let known = self.shared.auth_cache.now();
        known
            .as_deref()?
            .accounts()
            .user(user)
            .map(|user| user.incarnation)
    }

    /// Returns the user's name and incarnation, separated by a NUL, which no name contains.
    pub(crate) fn qualified_user(&self) -> Option<String> {
        let user = self.user_name()?;
        Some(format!("{user}\0{}", self.own_incarnation().unwrap_or(0)))
    }

    /// Like [`IdempotencyKey::new`], for a key that never returns the result of another user's request.
    pub fn idempotency_key(
        &self,
        scope: &[&[u8]],
        name: &[u8],
        content: &[&[u8]],
    ) -> IdempotencyKey {
        let Some(user) = self.user_name() else {
            return IdempotencyKey::new(scope, name, content);
        };
        if self.own_incarnation() == Some(0) {
            // A retry must find the request that the user sent before the upgrade, so the id stays the same.
            return IdempotencyKey::new(scope, name, content).with_user(user);
        }
        IdempotencyKey::new(&[], self.digest_with_user(scope, name).as_ref(), content)
            .with_prefix_of(name)
    }

    /// Like [`idempotency_key`](Self::idempotency_key), but a retry also matches the fingerprint of the `legacy` content,
    /// which earlier releases stored.
    pub fn idempotency_key_with_legacy(
        &self,
        scope: &[&[u8]],
        name: &[u8],
        content: &[&[u8]],
        legacy: &[&[u8]],
    ) -> IdempotencyKey {
        let current = self.idempotency_key(scope, name, content).fingerprint();
        self.idempotency_key(scope, name, legacy)
            .with_fingerprint(current)
    }

    /// Returns `ZnodeStep::importer` for the principal's restores, which is 0 if ACLs do not apply to them.
    pub fn znode_importer(&self) -> u64 {
        if self.may(AuthAction::ClusterPrivilege(ClusterPrivilege::Admin)) {
            return 0;
        }
        let mut first = [0; 8];
        first.copy_from_slice(&self.digest_with_user(&[], &[]).as_ref()[..8]);
        u64::from_be_bytes(first).max(1)
    }

    fn digest_with_user(&self, scope: &[&[u8]], name: &[u8]) -> Digest {
        let user = self.qualified_user().unwrap_or_default();
        let mut context = Context::new(&SHA256);
        for part in scope.iter().copied().chain([name, user.as_bytes()]) {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        context.finish()
    }
}
