//! `GET /v1/auth/permissions`: the effective permissions of the caller.

use std::collections::BTreeSet;

use caucus_access::AuthAction;
use caucus_accounts::{ANONYMOUS, ROOT};
use caucus_http_types::accounts::{OwnPermissions, Privilege};

use super::{highest_privilege, permission, shown_duty};
use crate::call::HttpCall;
use crate::problem::Problem;
use crate::reply::Reply;

/// Uses the accounts that this node enforces, so the route also works without a quorum.
pub(super) async fn permissions(call: HttpCall<'_>) -> Result<Reply<OwnPermissions>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let known = accessor.enforced_accounts(deadline).await?;
    accessor.allow(AuthAction::SignedIn, deadline).await?;
    let accounts = known.accounts();
    let enabled = accessor.policy().is_auth_enabled(accounts);
    let roles = match accessor.account_name() {
        Some(name) => accounts.user(name).map(|user| user.roles.clone()),
        None => accessor
            .user_name()
            .and(accounts.role(ANONYMOUS))
            .map(|_| vec![ANONYMOUS.to_owned()]),
    };
    let roles = roles.unwrap_or_default();
    // Without its role, the user `anonymous` has all keys.
    let has_all =
        roles.iter().any(|role| role == ROOT) || (accessor.is_anonymous() && roles.is_empty());
    let mut permissions = vec![permission::all()];
    if enabled && !has_all {
        let granted = roles
            .iter()
            .filter_map(|role| accounts.role(role))
            .flat_map(|role| &role.permissions);
        let mut seen = BTreeSet::new();
        let distinct = granted
            .filter(|granted| seen.insert((&granted.key, &granted.range_end, granted.access)));
        permissions = distinct.map(permission::shown).collect();
    }
    let may = |action| matches!(accessor.judge(&action), Some(Ok(())));
    let duty = highest_privilege(|duty| may(AuthAction::ClusterPrivilege(duty)));
    Ok(Reply::uncached(&OwnPermissions {
        duty: shown_duty(duty),
        enabled,
        permissions,
        privileges: Vec::from_iter(may(AuthAction::Compact).then_some(Privilege::Compact)),
        roles,
        user: accessor.user_name().map(str::to_owned),
    }))
}
