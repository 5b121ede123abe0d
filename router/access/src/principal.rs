//! The identity on whose behalf a [`Accessor`](crate::Accessor) acts.

use std::net::SocketAddr;
use std::sync::Arc;

use caucus_accounts::EffectivePermissions;
use caucus_node_client::AuthSnapshot;
use caucus_router::Denial;

use super::AuthAction;
use crate::limits::UserUsage;

/// An identity. The default is anonymous.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Principal {
    /// The node, which has every permission.
    System,
    /// An authorized full restore: like `System`, but exempt from quotas, and audited under the name of its user.
    Restore(Option<Arc<str>>),
    /// A client without valid credentials, with the error that its requests receive while authentication is enabled.
    Anonymous(Denial),
    /// An authenticated user.
    User {
        name: Arc<str>,
        /// The version of the password that authenticated the user; `None` for a client certificate or Kerberos.
        since: Option<u64>,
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
    /// Set if the principal is a user.
    pub(crate) usage: Option<Arc<UserUsage>>,
}

impl Principal {
    /// The user name, if the principal is a user.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Principal::System | Principal::Restore(_) | Principal::Anonymous(_) => None,
            Principal::User { name, .. } => Some(name),
        }
    }

    /// Checks whether the principal may perform an action. Returns `None` if the accounts are not loaded yet.
    pub(super) fn judge(
        &self,
        known: Option<&AuthSnapshot>,
        auth_action: &AuthAction<'_>,
    ) -> Option<Result<(), Denial>> {
        let (name, since, cached) = match self {
            Principal::System | Principal::Restore(_) => return Some(Ok(())),
            Principal::Anonymous(_) | Principal::User { .. } if !known?.accounts().is_on() => {
                return Some(Ok(()));
            }
            Principal::Anonymous(denial) => return Some(Err(denial.clone())),
            Principal::User {
                name,
                since,
                permissions,
            } => (name, *since, permissions),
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
        let permissions = permissions
            .filter(|permissions| since.is_none_or(|since| since == permissions.since()));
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
        assert_eq!(default.judge(None, &AuthAction::SignedIn), None);
        assert_eq!(
            Principal::System.judge(None, &AuthAction::Compact),
            Some(Ok(()))
        );
    }
}
