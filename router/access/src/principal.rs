//! The identity on whose behalf a [`Accessor`](crate::Accessor) acts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caucus_accounts::{ANONYMOUS, Accounts, EffectivePermissions};
use caucus_node_client::AuthSnapshot;
use caucus_router::Denial;
use tokio::time::Instant;

use super::{AccessPolicy, AuthAction, Credential};
use crate::limits::UserUsage;

/// The time after which the stream of a [`Principal::Provisional`] must authenticate again. It covers an ordinary request.
const PROVISIONAL_VALIDITY: Duration = Duration::from_secs(10);

/// An identity. The default is anonymous.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Principal {
    /// The node, which has every permission.
    System,
    /// An authorized full restore: like `System`, but exempt from quotas, and audited under the name of its user.
    Restore(Option<Arc<str>>),
    /// A client without valid credentials, with the error that its requests receive while authentication is enabled.
    Anonymous(Denial),
    /// A client of an anonymous network that presents no credentials. It is unrelated to any account of that name.
    AnonymousUser,
    /// A client with a verified certificate or password while authentication is disabled. It owns nothing and has no limits,
    /// so once authentication is enabled, it counts as its user only for the requests in flight.
    Provisional {
        name: Arc<str>,
        credential: Option<Credential>,
        admitted_at: Instant,
    },
    /// An authenticated user.
    User {
        name: Arc<str>,
        /// `None` for a client certificate or Kerberos.
        credential: Option<Credential>,
        /// The user's permissions, cached for one version of the accounts.
        permissions: Option<(u64, Arc<EffectivePermissions>)>,
    },
}

impl Default for Principal {
    fn default() -> Principal {
        Principal::Anonymous(Denial::NotSignedIn)
    }
}

/// A principal, and the remote address of its connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallerIdentity {
    pub(crate) principal: Principal,
    pub(crate) from: Option<SocketAddr>,
    /// See [`Accessor::exempt_from_quotas`](crate::Accessor::exempt_from_quotas).
    pub(crate) is_quota_exempt: bool,
    pub(crate) acl_options: crate::znode_acls::AclOptions,
    /// Set if the principal is a user.
    pub(crate) usage: Option<Arc<UserUsage>>,
}

impl Principal {
    /// The user name, if the principal is a user.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Principal::System
            | Principal::Restore(_)
            | Principal::Anonymous(_)
            | Principal::Provisional { .. } => None,
            Principal::AnonymousUser => Some(ANONYMOUS),
            Principal::User { name, .. } => Some(name),
        }
    }

    /// Checks whether the principal may perform an action. Returns `None` if the accounts are not loaded yet.
    /// `is_valid` checks a credential that is not simply the user's current password.
    pub(super) fn judge(
        &self,
        policy: &AccessPolicy,
        known: Option<&AuthSnapshot>,
        auth_action: &AuthAction<'_>,
        is_valid: impl Fn(&Accounts, &str, Credential) -> bool,
    ) -> Option<Result<(), Denial>> {
        let (name, credential, cached) = match self {
            Principal::System | Principal::Restore(_) => return Some(Ok(())),
            _ if !policy.is_auth_enabled(known?.accounts()) => {
                return Some(Ok(()));
            }
            Principal::Anonymous(denial) => return Some(Err(denial.clone())),
            Principal::Provisional { admitted_at, .. }
                if admitted_at.elapsed() > PROVISIONAL_VALIDITY =>
            {
                return Some(Err(Denial::BadToken));
            }
            Principal::Provisional {
                name, credential, ..
            } => (name, *credential, &None),
            Principal::AnonymousUser => {
                let is_granted = auth_action.is_granted(known?.anonymous_permissions());
                let denial = || Denial::NoRight(auth_action.refusal_of_anonymous());
                return Some(is_granted.then_some(()).ok_or_else(denial));
            }
            Principal::User {
                name,
                credential,
                permissions,
            } => (name, *credential, permissions),
        };
        let known = known?;
        let newer;
        let permissions = match cached {
            Some((version, permissions)) if *version == known.accounts().version() => {
                Some(permissions)
            }
            Some(_) | None => {
                newer = known.permissions_of(name);
                newer.as_ref()
            }
        };
        let permissions = permissions.filter(|permissions| {
            credential.is_none_or(|credential| {
                credential == Credential::password(permissions.since())
                    || is_valid(known.accounts(), name, credential)
            })
        });
        Some(match permissions {
            None => Err(Denial::BadToken),
            Some(permissions) if auth_action.is_granted(permissions) => Ok(()),
            Some(_) => Err(Denial::NoRight(auth_action.refusal(name))),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_system_is_authorized_before_the_accounts_are_loaded() {
        let default = CallerIdentity::default().principal;
        assert_eq!(default, Principal::Anonymous(Denial::NotSignedIn));
        let policy = AccessPolicy::default();
        assert_eq!(
            default.judge(&policy, None, &AuthAction::SignedIn, |_, _, _| true),
            None
        );
        assert_eq!(
            Principal::System.judge(&policy, None, &AuthAction::Compact, |_, _, _| true),
            Some(Ok(()))
        );
    }
}
