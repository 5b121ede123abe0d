//! Users and roles.

mod described;
mod own;
mod permission;

use std::sync::Arc;

use caucus_access::{
    AccountChangeError, AccountSelector, AuthAction, Encrypted, PasswordUpdate, SESSION_S, cookie,
};
use caucus_accounts::{
    AccountRefusal, Accounts, Change, ChangeOptions, ClusterPrivilege, NAME_BYTES_MAX, NewRole,
    ROOT, Role, User, UserLimits,
};
use caucus_http_types::accounts::{
    self as shown, Auth, AuthSession, AuthToken, Duty, Privilege, RequestedDuty,
    RequestedPrivilege, RoleLimits, RoleSet, Roles, SignIn, Switch, UserSet, Users,
};
use caucus_node_client::AuthSnapshot;
use http::header::SET_COOKIE;
use http::{HeaderMap, HeaderValue, StatusCode};

pub use self::described::operations;
use super::call::{HttpCall, require};
use super::problem::{Code, Problem, invalid};
use super::reply::{self, FullResponse, Reply};
use super::{body, condition};

async fn set_auth(call: HttpCall<'_>) -> Result<Reply<Auth>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    require(accessor, ClusterPrivilege::Admin, deadline).await?;
    let Switch { enabled } = body::parse(&call.payload.read().await?)?;
    let switched = match enabled {
        true => accessor.guard(deadline).await,
        false => {
            accessor
                .change_accounts(Change::DisableAuth(()), deadline)
                .await
        }
    };
    switched.map_err(refused)?;
    state(call).await
}

async fn sign_in(call: HttpCall<'_>) -> Result<Reply<AuthToken>, Problem> {
    let SignIn { user, password } = body::parse(&call.payload.read().await?)?;
    let token = call.accessor.sign_in(&user, &password, call.deadline);
    let (token, expires) = token.await?.ok_or_else(not_enabled)?;
    Ok(Reply::uncached(&AuthToken { expires, token }))
}

async fn open_session(call: HttpCall<'_>) -> Result<Reply<AuthSession>, Problem> {
    let is_encrypted = call.parts.extensions.get::<Encrypted>().is_some();
    let SignIn { user, password } = body::parse(&call.payload.read().await?)?;
    let token = call.accessor.open_session(&user, &password, call.deadline);
    let (token, expires) = token.await?.ok_or_else(not_enabled)?;
    let cookie = cookie(&token, SESSION_S, is_encrypted);
    let mut reply = Reply::uncached(&AuthSession { expires });
    set_cookie(reply.headers_mut(), &cookie)?;
    Ok(reply)
}

/// Even a failure clears the cookie, so that the browser's next user cannot continue the session on another node.
async fn close_session(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let closed = call
        .accessor
        .close_session(&call.parts.headers, call.deadline);
    let mut response = match closed.await {
        Ok(()) | Err(AccountChangeError::Refused(AccountRefusal::NoUser)) => {
            reply::empty(StatusCode::NO_CONTENT)
        }
        Err(error) => refused(error).into_response(),
    };
    set_cookie(response.headers_mut(), &cookie("", 0, false))?;
    Ok(response)
}

async fn list_users(call: HttpCall<'_>) -> Result<Reply<Users>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let known = accessor.accounts(AccountSelector::All, deadline).await?;
    let accounts = known.accounts();
    let users = accounts.users().into_iter();
    let users = users.filter_map(|name| Some(user(&call, name, accounts.user(name)?)));
    Ok(Reply::uncached(&Users {
        users: users.collect(),
    }))
}

async fn list_roles(call: HttpCall<'_>) -> Result<Reply<Roles>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let known = accessor.accounts(AccountSelector::All, deadline).await?;
    let accounts = known.accounts();
    let roles = accounts.roles().into_iter();
    let roles = roles.filter_map(|name| Some(role(name, accounts.role(name)?)));
    Ok(Reply::uncached(&Roles {
        roles: roles.collect(),
    }))
}

async fn state(call: HttpCall<'_>) -> Result<Reply<Auth>, Problem> {
    let accessor = call.accessor;
    let known = accessor.enforced_accounts(call.deadline).await?;
    // A token keeps its signature after its user is deleted or changes the password.
    let is_valid = matches!(accessor.judge(&AuthAction::SignedIn), Some(Ok(())));
    let name = accessor.account_name().filter(|_| is_valid);
    let effective = name.and_then(|name| known.permissions_of(name));
    let duty = highest_privilege(|duty| {
        effective
            .as_ref()
            .is_some_and(|effective| effective.has(duty))
    });
    Ok(Reply::uncached(&Auth {
        duty: shown_duty(duty),
        enabled: accessor.policy().is_auth_enabled(known.accounts()),
        read_only: accessor.check_primary().is_err(),
        unlimited_watches: effective.map(|it| it.limits().watches == 0),
        user: name.map(str::to_owned),
        version: known.accounts().version(),
    }))
}

fn not_enabled() -> Problem {
    Problem::new(Code::NotGuarded, "authentication is not enabled")
}

fn set_cookie(headers: &mut HeaderMap, cookie: &str) -> Result<(), Problem> {
    let cookie = HeaderValue::from_str(cookie);
    let cookie = cookie.map_err(|_| invalid("the token is not a valid header value"))?;
    headers.insert(SET_COOKIE, cookie);
    Ok(())
}

async fn get_user(call: HttpCall<'_>, name: &str) -> Result<Reply<shown::User>, Problem> {
    let known = call
        .accessor
        .accounts(AccountSelector::User(name), call.deadline)
        .await?;
    shown_user(&call, &known, name)
}

async fn set_user(call: HttpCall<'_>, name: &str) -> Result<Reply<shown::User>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let wanted: UserSet = body::parse(&call.payload.read().await?)?;
    let known = accessor.accounts(AccountSelector::All, deadline).await?;
    if wanted.sasl.is_some() && wanted.password.is_none() {
        return Err(invalid("`sasl` requires `password`"));
    }
    let before = known.accounts().user(name);
    let options = ChangeOptions {
        must_exist: check_condition(&call, before.is_some())?,
        keeps_roles: wanted.roles.is_none(),
        ..ChangeOptions::default()
    };
    let roles = wanted.roles.or_else(|| Some(before?.roles.clone()));
    let mut all = roles.iter().flatten();
    if let Some(missing) = all.find(|role| role_of(known.accounts(), role).is_none()) {
        let missing: String = missing.chars().take(NAME_BYTES_MAX).collect();
        let why = format!("{}: `{missing}`", AccountRefusal::NoRole);
        return Err(Problem::new(Code::RoleNotFound, why));
    }
    let update = PasswordUpdate {
        password: wanted.password,
        sasl: wanted.sasl,
        keep_old_s: wanted.keep_old_password_s,
    };
    let roles = roles.unwrap_or_default();
    let changed = accessor.set_user(name, &roles, &update, options, deadline);
    let known = accounts_after(&call, changed.await, options, AccountRefusal::NoUser).await?;
    shown_user(&call, &known, name)
}

async fn delete_user(call: HttpCall<'_>, name: &str) -> Result<FullResponse, Problem> {
    change(
        &call,
        Change::DeleteUser(name.to_owned()),
        ChangeOptions::default(),
    )
    .await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

async fn get_role(call: HttpCall<'_>, name: &str) -> Result<Reply<shown::Role>, Problem> {
    let known = call
        .accessor
        .accounts(AccountSelector::Role(name), call.deadline)
        .await?;
    shown_role(&known, name)
}

async fn set_role(call: HttpCall<'_>, name: &str) -> Result<Reply<shown::Role>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let wanted: RoleSet = body::parse(&call.payload.read().await?)?;
    let mut options = ChangeOptions::default();
    if condition::of_write(&call.parts.headers)?.is_some() {
        let known = accessor.accounts(AccountSelector::All, deadline).await?;
        let must_exist = check_condition(&call, role_of(known.accounts(), name).is_some())?;
        // The role `root` exists even without a record.
        options.must_exist = must_exist.filter(|_| name != ROOT);
    }
    let permissions = wanted.permissions.into_iter().map(permission::requested);
    let duty = match wanted.duty {
        RequestedDuty::None => ClusterPrivilege::None,
        RequestedDuty::Status => ClusterPrivilege::Status,
        RequestedDuty::Rebalance => ClusterPrivilege::Rebalance,
        RequestedDuty::Admin => ClusterPrivilege::Admin,
    };
    let limits = wanted.limits.unwrap_or_default();
    // A request that omits one of these limits keeps its value.
    options.kept_limits = Some(UserLimits {
        bytes_per_s: limits.bytes_per_s.is_none().into(),
        scanned_bytes_per_s: limits.scanned_bytes_per_s.is_none().into(),
        expensive_requests: limits.expensive_requests.is_none().into(),
        connections: limits.connections.is_none().into(),
        ..UserLimits::default()
    });
    let role = Role {
        permissions: permissions.collect::<Result<_, _>>()?,
        duty: duty as i32,
        limits: Some(UserLimits {
            requests: limits.requests_per_s.unwrap_or(0),
            watches: limits.watches.unwrap_or(0),
            leases: limits.leases.unwrap_or(0),
            bytes_per_s: limits.bytes_per_s.unwrap_or(0),
            scanned_bytes_per_s: limits.scanned_bytes_per_s.unwrap_or(0),
            expensive_requests: limits.expensive_requests.unwrap_or(0),
            connections: limits.connections.unwrap_or(0),
        }),
        compact: wanted
            .privileges
            .map(|all| all.contains(&RequestedPrivilege::Compact)),
    };
    let changed = Change::SetRole(NewRole {
        name: name.to_owned(),
        role: Some(role),
    });
    let known = change(&call, changed, options).await?;
    shown_role(&known, name)
}

async fn delete_role(call: HttpCall<'_>, name: &str) -> Result<FullResponse, Problem> {
    change(
        &call,
        Change::DeleteRole(name.to_owned()),
        ChangeOptions::default(),
    )
    .await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Evaluates the request's condition on this node's copy. Returns the existence that the catalog must confirm.
fn check_condition(call: &HttpCall<'_>, exists: bool) -> Result<Option<bool>, Problem> {
    match condition::required_existence(condition::of_write(&call.parts.headers)?)? {
        Some(required) if required != exists => Err(condition::wrong_existence(exists)),
        required => Ok(required),
    }
}

async fn change(
    call: &HttpCall<'_>,
    change: Change,
    options: ChangeOptions,
) -> Result<Arc<AuthSnapshot>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let changed = accessor.change_accounts_atomically(vec![change], options, deadline);
    accounts_after(call, changed.await, options, AccountRefusal::NoRole).await
}

/// Returns the accounts after a successful change, and reports an unmet condition as such. `missing` is the refusal that
/// means that the target does not exist.
async fn accounts_after(
    call: &HttpCall<'_>,
    changed: Result<(), AccountChangeError>,
    options: ChangeOptions,
    missing: AccountRefusal,
) -> Result<Arc<AuthSnapshot>, Problem> {
    use AccountRefusal::{RoleExists, UserExists};
    match changed {
        Ok(()) => Ok(call.accessor.newest_accounts(call.deadline).await?),
        Err(AccountChangeError::Refused(refusal))
            if options.must_exist == Some(false) && matches!(refusal, UserExists | RoleExists) =>
        {
            Err(condition::wrong_existence(true))
        }
        Err(AccountChangeError::Refused(refusal))
            if options.must_exist == Some(true) && refusal == missing =>
        {
            Err(condition::wrong_existence(false))
        }
        Err(error) => Err(refused(error)),
    }
}

pub(super) fn refused(unchanged: AccountChangeError) -> Problem {
    let refusal = match unchanged {
        AccountChangeError::Refused(refusal) => refusal,
        AccountChangeError::Failed(error) => return error.into(),
        AccountChangeError::Other(_, detail) => return invalid(detail),
    };
    let code = match refusal {
        AccountRefusal::BadName => Code::BadName,
        AccountRefusal::UserExists | AccountRefusal::RoleExists => Code::Exists,
        AccountRefusal::NoUser => Code::UserNotFound,
        AccountRefusal::NoRole => Code::RoleNotFound,
        AccountRefusal::NoRootUser | AccountRefusal::NoRootRole | AccountRefusal::RootRequired => {
            Code::RootNeeded
        }
        AccountRefusal::PasswordChanged => Code::Unavailable,
        AccountRefusal::NotGranted
        | AccountRefusal::NotPermitted
        | AccountRefusal::EmptyRange
        | AccountRefusal::TooMany => Code::InvalidRequest,
    };
    Problem::new(code, refusal.to_string())
}

fn shown_user(
    call: &HttpCall<'_>,
    known: &AuthSnapshot,
    name: &str,
) -> Result<Reply<shown::User>, Problem> {
    let found = known.accounts().user(name);
    let found =
        found.ok_or_else(|| refused(AccountChangeError::Refused(AccountRefusal::NoUser)))?;
    Ok(Reply::uncached(&user(call, name, found)))
}

fn shown_role(known: &AuthSnapshot, name: &str) -> Result<Reply<shown::Role>, Problem> {
    let found = role_of(known.accounts(), name);
    let found =
        found.ok_or_else(|| refused(AccountChangeError::Refused(AccountRefusal::NoRole)))?;
    Ok(Reply::uncached(&role(name, &found)))
}

/// Looks up a role. The `root` role exists even without a record.
fn role_of(accounts: &Accounts, name: &str) -> Option<Role> {
    let bare = || (name == ROOT).then(Role::default);
    accounts.role(name).cloned().or_else(bare)
}

fn user(call: &HttpCall<'_>, name: &str, user: &User) -> shown::User {
    let old_password = user.old_password_at((call.accessor.options().unix_ms)() / 1000);
    shown::User {
        has_password: !user.password.is_empty(),
        name: name.to_owned(),
        old_password_expires: old_password.map(|old| old.expires_s),
        roles: user.roles.clone(),
        sasl: Some(!user.sasl_digest.is_empty()),
    }
}

fn role(name: &str, role: &Role) -> shown::Role {
    let duty = if name == ROOT {
        ClusterPrivilege::Admin
    } else {
        role.duty()
    };
    let permissions = match name {
        ROOT => vec![permission::all()],
        _ => role.permissions.iter().map(permission::shown).collect(),
    };
    let compacts = role.compacts() || duty == ClusterPrivilege::Admin;
    let limits = role.limits.unwrap_or_default();
    let limit = |most: u64| (most > 0).then_some(most);
    shown::Role {
        duty: shown_duty(duty),
        limits: RoleLimits {
            bytes_per_s: limit(limits.bytes_per_s),
            connections: limit(limits.connections.into()),
            expensive_requests: limit(limits.expensive_requests.into()),
            leases: limit(limits.leases.into()),
            requests_per_s: limit(limits.requests.into()),
            scanned_bytes_per_s: limit(limits.scanned_bytes_per_s),
            watches: limit(limits.watches.into()),
        },
        name: name.to_owned(),
        permissions,
        privileges: Vec::from_iter(compacts.then_some(Privilege::Compact)),
    }
}

fn highest_privilege(has: impl Fn(ClusterPrivilege) -> bool) -> ClusterPrivilege {
    let descending = [
        ClusterPrivilege::Admin,
        ClusterPrivilege::Rebalance,
        ClusterPrivilege::Status,
    ];
    let highest = descending.into_iter().find(|privilege| has(*privilege));
    highest.unwrap_or(ClusterPrivilege::None)
}

fn shown_duty(duty: ClusterPrivilege) -> Duty {
    match duty {
        ClusterPrivilege::None => Duty::None,
        ClusterPrivilege::Status => Duty::Status,
        ClusterPrivilege::Rebalance => Duty::Rebalance,
        ClusterPrivilege::Admin => Duty::Admin,
    }
}
