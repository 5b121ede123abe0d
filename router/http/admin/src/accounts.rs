//! Users and roles.

mod described;
mod own;
mod permission;

use std::sync::Arc;

use caucus_access::{AccountChangeError, AccountSelector, AuthAction, cookie, sasl_digest};
use caucus_accounts::{
    AccountRefusal, Accounts, Change, ChangeOptions, ClusterPrivilege, NAME_BYTES_MAX, NewRole,
    ROOT, Role, User, UserLimits, UserSpec,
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

/// The lifetime of the session cookie, in seconds.
const SESSION_S: u64 = 12 * 3600;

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
    let (token, expires) = token(call).await?;
    Ok(Reply::uncached(&AuthToken { expires, token }))
}

async fn open_session(call: HttpCall<'_>) -> Result<Reply<AuthSession>, Problem> {
    let is_encrypted = call.parts.extensions.get::<Encrypted>().is_some();
    let (token, expires) = token(call).await?;
    let cookie = cookie(&token, SESSION_S, is_encrypted);
    let mut reply = Reply::uncached(&AuthSession { expires });
    set_cookie(reply.headers_mut(), &cookie)?;
    Ok(reply)
}

async fn close_session(_: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let mut response = reply::empty(StatusCode::NO_CONTENT);
    set_cookie(response.headers_mut(), &cookie("", 0, false))?;
    Ok(response)
}

async fn list_users(call: HttpCall<'_>) -> Result<Reply<Users>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let known = accessor.accounts(AccountSelector::All, deadline).await?;
    let accounts = known.accounts();
    let users = accounts.users().into_iter();
    let users = users.filter_map(|name| Some(user(name, accounts.user(name)?)));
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
    let name = accessor.user_name().filter(|_| is_valid);
    let effective = name.and_then(|name| known.permissions_of(name));
    let duty = highest_privilege(|duty| {
        effective
            .as_ref()
            .is_some_and(|effective| effective.has(duty))
    });
    Ok(Reply::uncached(&Auth {
        duty: shown_duty(duty),
        enabled: known.accounts().is_on(),
        read_only: accessor.check_primary().is_err(),
        unlimited_watches: effective.map(|it| it.limits().watches == 0),
        user: name.map(str::to_owned),
        version: known.accounts().version(),
    }))
}

async fn token(call: HttpCall<'_>) -> Result<(String, u64), Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let SignIn { user, password } = body::parse(&call.payload.read().await?)?;
    let token = accessor.sign_in(&user, &password, deadline).await?;
    token.ok_or_else(|| Problem::new(Code::NotGuarded, "authentication is not enabled"))
}

/// A request extension that marks requests received over TLS.
#[derive(Clone, Copy)]
pub struct Encrypted;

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
    shown_user(&known, name)
}

async fn set_user(call: HttpCall<'_>, name: &str) -> Result<Reply<shown::User>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let wanted: UserSet = body::parse(&call.payload.read().await?)?;
    let known = accessor.accounts(AccountSelector::All, deadline).await?;
    let sasl_digest = match (wanted.sasl, &wanted.password) {
        (Some(true), Some(password)) => sasl_digest(name, password),
        (Some(_), None) => return Err(invalid("`sasl` requires `password`")),
        (Some(false) | None, _) => Default::default(),
    };
    let before = known.accounts().user(name);
    let options = ChangeOptions {
        must_exist: check_condition(&call, before.is_some())?,
        keeps_roles: wanted.roles.is_none(),
        kept_limits: None,
    };
    let roles = wanted.roles.or_else(|| Some(before?.roles.clone()));
    let mut all = roles.iter().flatten();
    if let Some(missing) = all.find(|role| role_of(known.accounts(), role).is_none()) {
        let missing: String = missing.chars().take(NAME_BYTES_MAX).collect();
        let why = format!("{}: `{missing}`", AccountRefusal::NoRole);
        return Err(Problem::new(Code::RoleNotFound, why));
    }
    let password = match wanted.password {
        Some(password) => Some(accessor.hash(password, deadline).await?),
        None => None,
    };
    let changed = Change::SetUser(UserSpec {
        name: name.to_owned(),
        password,
        roles: roles.unwrap_or_default(),
        sasl_digest,
    });
    let known = change(&call, changed, options).await?;
    shown_user(&known, name)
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
    let unmet = match (matches!(change, Change::SetUser(_)), options.must_exist) {
        (true, Some(true)) => Some(AccountRefusal::NoUser),
        (true, Some(false)) => Some(AccountRefusal::UserExists),
        (false, Some(true)) => Some(AccountRefusal::NoRole),
        (false, Some(false)) => Some(AccountRefusal::RoleExists),
        (_, None) => None,
    };
    let changed = accessor.change_accounts_atomically(vec![change], options, deadline);
    match changed.await {
        Ok(()) => Ok(accessor.newest_accounts(deadline).await?),
        Err(AccountChangeError::Refused(refusal)) if unmet == Some(refusal) => Err(
            condition::wrong_existence(options.must_exist == Some(false)),
        ),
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
        AccountRefusal::NotGranted
        | AccountRefusal::NotPermitted
        | AccountRefusal::EmptyRange
        | AccountRefusal::TooMany => Code::InvalidRequest,
    };
    Problem::new(code, refusal.to_string())
}

fn shown_user(known: &AuthSnapshot, name: &str) -> Result<Reply<shown::User>, Problem> {
    let found = known.accounts().user(name);
    let found =
        found.ok_or_else(|| refused(AccountChangeError::Refused(AccountRefusal::NoUser)))?;
    Ok(Reply::uncached(&user(name, found)))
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

fn user(name: &str, user: &User) -> shown::User {
    shown::User {
        has_password: !user.password.is_empty(),
        name: name.to_owned(),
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
