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
use caucus_client::AuthSnapshot;
use http::header::{CACHE_CONTROL, SET_COOKIE};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};

pub(super) use self::described::operations;
use self::permission::Permitted;
use super::call::{HttpCall, require};
use super::problem::{Code, Problem, invalid};
use super::reply::{self, Answer};
use super::{body, condition};

/// The lifetime of the session cookie, in seconds.
const SESSION_S: u64 = 12 * 3600;

/// A user name and a password.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct SignIn {
    user: String,
    password: String,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct Switch {
    /// Whether authentication is enabled.
    enabled: bool,
}

/// The desired state of a user. Omitted fields keep their values.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "UserSet")]
struct WantedUser {
    /// The password. A user without a password authenticates with a client certificate.
    password: Option<String>,
    /// Whether ZooKeeper clients may use `password` with SASL. A new password without this field disables SASL for the user.
    sasl: Option<bool>,
    /// The complete list of the user's roles.
    roles: Option<Vec<String>>,
}

/// The desired state of a role.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RoleSet")]
struct WantedRole {
    #[serde(default)]
    permissions: Vec<Permitted>,
    #[serde(default)]
    duty: WantedDuty,
    limits: Option<WantedLimits>,
    /// All privileges of the role. If the field is omitted, an existing role keeps its privileges and a new role has none.
    privileges: Option<Vec<Privilege>>,
}

/// A cluster-wide operation that a role may perform.
#[derive(PartialEq, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Privilege {
    Compact,
}

/// Per-node limits for each user with this role. 0 means unlimited, and so does an omitted field, unless noted.
#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct WantedLimits {
    /// The maximum number of requests per second.
    requests_per_s: Option<u32>,
    /// The maximum number of open watches.
    watches: Option<u32>,
    /// The maximum number of live leases.
    leases: Option<u32>,
    /// The maximum number of bytes written and returned per second. If omitted, the limit is kept.
    bytes_per_s: Option<u64>,
    /// The maximum number of bytes scanned per second. If omitted, the limit is kept.
    scanned_bytes_per_s: Option<u64>,
    /// The maximum number of concurrent expensive requests, such as listings. If omitted, the limit is kept.
    expensive_requests: Option<u32>,
    /// The maximum number of open connections. If omitted, the limit is kept.
    connections: Option<u32>,
}

/// The role's level of cluster privileges. Each level includes the previous ones.
#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum WantedDuty {
    #[default]
    None,
    Status,
    Rebalance,
    Admin,
}

async fn set_auth(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    require(frontend, ClusterPrivilege::Admin, deadline).await?;
    let Switch { enabled } = body::parse(&call.payload.read().await?)?;
    let switched = match enabled {
        true => frontend.guard(deadline).await,
        false => {
            frontend
                .change_accounts(Change::DisableAuth(()), deadline)
                .await
        }
    };
    switched.map_err(refused)?;
    state(call).await
}

async fn sign_in(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (token, expires) = token(call).await?;
    Ok(json_of(&json!({ "token": token, "expires": expires })))
}

async fn open_session(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let is_encrypted = call.parts.extensions.get::<Encrypted>().is_some();
    let (token, expires) = token(call).await?;
    let cookie = cookie(&token, SESSION_S, is_encrypted);
    with_cookie(json_of(&json!({ "expires": expires })), &cookie)
}

async fn close_session(_: HttpCall<'_>) -> Result<Answer, Problem> {
    with_cookie(reply::empty(StatusCode::NO_CONTENT), &cookie("", 0, false))
}

async fn list_users(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let known = frontend.accounts(AccountSelector::All, deadline).await?;
    let accounts = known.accounts();
    let users = accounts.users().into_iter();
    let users = users.filter_map(|name| Some(user(name, accounts.user(name)?)));
    Ok(json_of(&json!({ "users": users.collect::<Vec<Value>>() })))
}

async fn list_roles(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let known = frontend.accounts(AccountSelector::All, deadline).await?;
    let accounts = known.accounts();
    let roles = accounts.roles().into_iter();
    let roles = roles.filter_map(|name| Some(role(name, accounts.role(name)?)));
    Ok(json_of(&json!({ "roles": roles.collect::<Vec<Value>>() })))
}

async fn state(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let frontend = call.frontend;
    let known = frontend.enforced_accounts(call.deadline).await?;
    // A token keeps its signature after its user is deleted or changes the password.
    let is_valid = matches!(frontend.judge(&AuthAction::SignedIn), Some(Ok(())));
    let name = frontend.user_name().filter(|_| is_valid);
    let effective = name.and_then(|name| known.permissions_of(name));
    let duty = highest_privilege(|duty| {
        effective
            .as_ref()
            .is_some_and(|effective| effective.has(duty))
    });
    let mut state = json!({
        "enabled": known.accounts().is_on(),
        "version": known.accounts().version(),
        "duty": word_of(duty),
    });
    if let Some(name) = name {
        state["user"] = name.into();
    }
    if let Some(effective) = &effective {
        state["unlimited_watches"] = (effective.limits().watches == 0).into();
    }
    if frontend.check_primary().is_err() {
        state["read_only"] = true.into();
    }
    Ok(json_of(&state))
}

async fn token(call: HttpCall<'_>) -> Result<(String, u64), Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let SignIn { user, password } = body::parse(&call.payload.read().await?)?;
    let token = frontend.sign_in(&user, &password, deadline).await?;
    token.ok_or_else(|| Problem::new(Code::NotGuarded, "authentication is not enabled"))
}

/// A request extension that marks requests received over TLS.
#[derive(Clone, Copy)]
pub(super) struct Encrypted;

fn with_cookie(mut answer: Answer, cookie: &str) -> Result<Answer, Problem> {
    let cookie = HeaderValue::from_str(cookie);
    let cookie = cookie.map_err(|_| invalid("the token is not a valid header value"))?;
    answer.headers_mut().insert(SET_COOKIE, cookie);
    Ok(answer)
}

async fn get_user(call: HttpCall<'_>, name: &str) -> Result<Answer, Problem> {
    let known = call
        .frontend
        .accounts(AccountSelector::User(name), call.deadline)
        .await?;
    shown_user(&known, name)
}

async fn set_user(call: HttpCall<'_>, name: &str) -> Result<Answer, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let wanted: WantedUser = body::parse(&call.payload.read().await?)?;
    let known = frontend.accounts(AccountSelector::All, deadline).await?;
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
        Some(password) => Some(frontend.hash(password, deadline).await?),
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

async fn delete_user(call: HttpCall<'_>, name: &str) -> Result<Answer, Problem> {
    change(
        &call,
        Change::DeleteUser(name.to_owned()),
        ChangeOptions::default(),
    )
    .await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

async fn get_role(call: HttpCall<'_>, name: &str) -> Result<Answer, Problem> {
    let known = call
        .frontend
        .accounts(AccountSelector::Role(name), call.deadline)
        .await?;
    shown_role(&known, name)
}

async fn set_role(call: HttpCall<'_>, name: &str) -> Result<Answer, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let wanted: WantedRole = body::parse(&call.payload.read().await?)?;
    let mut options = ChangeOptions::default();
    if condition::of_write(&call.parts.headers)?.is_some() {
        let known = frontend.accounts(AccountSelector::All, deadline).await?;
        let must_exist = check_condition(&call, role_of(known.accounts(), name).is_some())?;
        // The role `root` exists even without a record.
        options.must_exist = must_exist.filter(|_| name != ROOT);
    }
    let permissions = wanted.permissions.into_iter().map(Permitted::permission);
    let duty = match wanted.duty {
        WantedDuty::None => ClusterPrivilege::None,
        WantedDuty::Status => ClusterPrivilege::Status,
        WantedDuty::Rebalance => ClusterPrivilege::Rebalance,
        WantedDuty::Admin => ClusterPrivilege::Admin,
    };
    let limits = wanted.limits.unwrap_or_default();
    // A client of an earlier release omits these limits when it rewrites a role.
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
            .map(|all| all.contains(&Privilege::Compact)),
    };
    if role.compacts() != role.writes() && !frontend.records_privileges() {
        require(frontend, ClusterPrivilege::Admin, deadline).await?;
        let why = "the privilege `compact` requires format level 6; until `caucus cluster upgrade`, write permission implies it";
        return Err(Problem::new(Code::MixedVersions, why));
    }
    let changed = Change::SetRole(NewRole {
        name: name.to_owned(),
        role: Some(role),
    });
    let known = change(&call, changed, options).await?;
    shown_role(&known, name)
}

async fn delete_role(call: HttpCall<'_>, name: &str) -> Result<Answer, Problem> {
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
    let (frontend, deadline) = (call.frontend, call.deadline);
    let unmet = match (matches!(change, Change::SetUser(_)), options.must_exist) {
        (true, Some(true)) => Some(AccountRefusal::NoUser),
        (true, Some(false)) => Some(AccountRefusal::UserExists),
        (false, Some(true)) => Some(AccountRefusal::NoRole),
        (false, Some(false)) => Some(AccountRefusal::RoleExists),
        (_, None) => None,
    };
    let changed = frontend.change_accounts_atomically(vec![change], options, deadline);
    match changed.await {
        Ok(()) => Ok(frontend.newest_accounts(deadline).await?),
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
        AccountChangeError::Other(word, detail) if word == "mixed_versions" => {
            return Problem::new(Code::MixedVersions, detail);
        }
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

fn shown_user(known: &AuthSnapshot, name: &str) -> Result<Answer, Problem> {
    let found = known.accounts().user(name);
    let found =
        found.ok_or_else(|| refused(AccountChangeError::Refused(AccountRefusal::NoUser)))?;
    Ok(json_of(&user(name, found)))
}

fn shown_role(known: &AuthSnapshot, name: &str) -> Result<Answer, Problem> {
    let found = role_of(known.accounts(), name);
    let found =
        found.ok_or_else(|| refused(AccountChangeError::Refused(AccountRefusal::NoRole)))?;
    Ok(json_of(&role(name, &found)))
}

/// Looks up a role. The `root` role exists even without a record.
fn role_of(accounts: &Accounts, name: &str) -> Option<Role> {
    let bare = || (name == ROOT).then(Role::default);
    accounts.role(name).cloned().or_else(bare)
}

fn user(name: &str, user: &User) -> Value {
    json!({
        "name": name,
        "has_password": !user.password.is_empty(),
        "roles": user.roles,
        "sasl": !user.sasl_digest.is_empty(),
    })
}

fn role(name: &str, role: &Role) -> Value {
    let duty = if name == ROOT {
        ClusterPrivilege::Admin
    } else {
        role.duty()
    };
    let permissions = match name {
        ROOT => vec![permission::all()],
        _ => role.permissions.iter().map(permission::shown).collect(),
    };
    let mut shown = json!({ "name": name, "permissions": permissions, "duty": word_of(duty) });
    let compacts = role.compacts() || duty == ClusterPrivilege::Admin;
    shown["privileges"] = Vec::from_iter(compacts.then_some("compact")).into();
    let limits = role.limits.unwrap_or_default();
    let limits = [
        ("requests_per_s", u64::from(limits.requests)),
        ("watches", limits.watches.into()),
        ("leases", limits.leases.into()),
        ("bytes_per_s", limits.bytes_per_s),
        ("scanned_bytes_per_s", limits.scanned_bytes_per_s),
        ("expensive_requests", limits.expensive_requests.into()),
        ("connections", limits.connections.into()),
    ];
    for (word, most) in limits.into_iter().filter(|(_, most)| *most > 0) {
        shown["limits"][word] = most.into();
    }
    shown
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

fn word_of(duty: ClusterPrivilege) -> &'static str {
    match duty {
        ClusterPrivilege::None => "none",
        ClusterPrivilege::Status => "status",
        ClusterPrivilege::Rebalance => "rebalance",
        ClusterPrivilege::Admin => "admin",
    }
}

/// Returns a JSON response that must not be cached, because it is specific to the caller.
pub(crate) fn json_of(body: &Value) -> Answer {
    let mut answer = reply::value(StatusCode::OK, body);
    let headers = answer.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}
