//! `GET /v1/auth/permissions`: the effective permissions of the caller.

use std::collections::BTreeSet;

use caucus_access::AuthAction;
use caucus_accounts::ROOT;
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
    let user = accessor.user_name().and_then(|name| accounts.user(name));
    let roles = user.map_or(&[][..], |user| &user.roles);
    let mut permissions = vec![permission::all()];
    if accounts.is_on() && !roles.iter().any(|role| role == ROOT) {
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
        enabled: accounts.is_on(),
        permissions,
        privileges: Vec::from_iter(may(AuthAction::Compact).then_some(Privilege::Compact)),
        roles: roles.to_vec(),
        user: accessor.user_name().map(str::to_owned),
    }))
}
