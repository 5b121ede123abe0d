//! `caucus auth`, `user`, `role` and `quota`: access control and limits.

use std::path::Path;

use caucus_http_types::Json;
use caucus_http_types::accounts::{
    PermissionSet, QuotaSet, Quotas, RequestedAccess, RequestedDuty, RequestedLimits,
    RequestedPrivilege, RoleSet, Roles, Switch, UserSet, Users,
};
use clap::{ArgGroup, Subcommand, ValueEnum};
use serde::de::DeserializeOwned;

use crate::client_args::ClientArgs;
use crate::endpoints::ApiRequest;
use crate::fatal::Fatal;
use crate::kv::encoded;
use crate::notice;
use crate::request::{body, delete, get, put};
use crate::targeted::Targeted;
use crate::text;

/// `caucus auth`.
#[derive(Debug, Subcommand)]
pub enum Auth {
    /// Show whether authentication is enabled, and the current user.
    Status,
    /// Enable authentication.
    #[command(after_help = "The user root must exist first:
  caucus user set root --roles root --new-password-from FILE")]
    Enable,
    /// Disable authentication. Users and roles are kept.
    Disable,
}

/// `caucus user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// List all users.
    List,
    /// Show a user.
    Get {
        /// The user name.
        name: String,
    },
    /// Create or update a user. Omitted settings are unchanged.
    #[command(
        visible_alias = "add",
        group = ArgGroup::new("password_source").args(["new_password", "new_password_from"]),
        after_help = "Examples:\n  caucus user set ann --roles app,status --new-password-from -   reads a line from \
     standard input\n  caucus user set app --new-password-from FILE --keep-old-password 1h\n  caucus user set kube-apiserver --roles kube                    authenticates with \
     a client certificate for that name"
    )]
    Set {
        /// The user name.
        name: String,
        /// The complete list of the user's roles, separated by commas.
        #[arg(long, value_delimiter = ',', value_name = "ROLE")]
        roles: Option<Vec<String>>,
        /// The new password; the current one changes nothing. Other users of this machine may see it, so prefer --new-password-from.
        #[arg(
            long,
            value_name = "PASSWORD",
            conflicts_with = "new_password_from",
            allow_hyphen_values = true
        )]
        new_password: Option<String>,
        /// A file whose first line is the new password; `-` for standard input.
        #[arg(long, value_name = "FILE")]
        new_password_from: Option<String>,
        /// Let ZooKeeper clients use the new password with SASL. This stores a second, weaker hash. A new password without
        /// this option disables SASL for the user.
        #[arg(long, requires = "password_source")]
        sasl: bool,
        /// Disable SASL, even if the password is unchanged.
        #[arg(long, requires = "password_source", conflicts_with = "sasl")]
        no_sasl: bool,
        /// Keep the previous password and its tokens valid for this time, at most 30d. Without a new password, another
        /// duration than before sets the remaining time, and 0 ends it.
        #[arg(long, value_name = "DURATION", value_parser = crate::times::seconds)]
        keep_old_password: Option<u64>,
        /// Allow a colon in the name, as in the common name `system:apiserver`.
        #[arg(long)]
        allow_colon: bool,
    },
    /// Delete a user, which also ends the user's open streams.
    Delete {
        /// The user name.
        name: String,
    },
}

/// `caucus role`.
#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// List all roles.
    List,
    /// Show a role.
    Get {
        /// The role name.
        name: String,
    },
    /// Create a role, or replace it. Omitted cost and connection limits remain.
    #[command(after_help = "Examples:
  caucus role set app --readwrite /app/ --read /shared/ --readwrite /@lock/app-
  caucus role set operator --duty rebalance --compact
  caucus role set guest --read /shared/ --requests-per-s 100 --watches 10")]
    Set {
        /// The role name.
        name: String,
        /// The permissions, privileges and limits.
        #[command(flatten)]
        options: RoleOptions,
    },
    /// Delete a role and revoke it from all users.
    Delete {
        /// The role name.
        name: String,
    },
}

/// The options that define a role.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct RoleOptions {
    /// A key prefix to grant read permission on; `/app/*` means `/app/`. This option, --write and --readwrite can
    /// be repeated.
    #[arg(long, value_name = "PREFIX")]
    read: Vec<String>,
    /// A key prefix to grant write permission on.
    #[arg(long, value_name = "PREFIX")]
    write: Vec<String>,
    /// A key prefix to grant read and write permission on.
    #[arg(long, value_name = "PREFIX")]
    readwrite: Vec<String>,
    /// The administrative privilege level. Each level includes the lower ones.
    #[arg(long, value_enum, default_value = "none")]
    duty: Duty,
    /// Grant the privilege to compact history. Without this option or --no-compact, an existing role keeps its setting.
    #[arg(long)]
    compact: bool,
    /// Revoke the privilege to compact history.
    #[arg(long, conflicts_with = "compact")]
    no_compact: bool,
    /// The limits to set.
    #[command(flatten)]
    limits: RoleLimits,
}

/// The per-node limits for each user with the role. An omitted limit means unlimited, unless noted.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct RoleLimits {
    /// The maximum number of requests per second, per user and node.
    #[arg(long, value_name = "COUNT")]
    requests_per_s: Option<u32>,
    /// The maximum number of open watches, per user and node.
    #[arg(long, value_name = "COUNT")]
    watches: Option<u32>,
    /// The maximum number of leases, per user and node.
    #[arg(long, value_name = "COUNT")]
    leases: Option<u32>,
    /// The maximum number of bytes written and returned per second, per user and node.
    /// Without this option, an existing role keeps its limit; 0 removes it.
    #[arg(long, value_name = "BYTES")]
    bytes_per_s: Option<u64>,
    /// The maximum number of bytes scanned per second, per user and node.
    /// Without this option, an existing role keeps its limit; 0 removes it.
    #[arg(long, value_name = "BYTES")]
    scanned_bytes_per_s: Option<u64>,
    /// The maximum number of concurrent expensive requests, such as listings, per user and node.
    /// Without this option, an existing role keeps its limit; 0 removes it.
    #[arg(long, value_name = "COUNT")]
    expensive_requests: Option<u32>,
    /// The maximum number of open connections, per user and node.
    /// Without this option, an existing role keeps its limit; 0 removes it.
    #[arg(long, value_name = "COUNT")]
    connections: Option<u32>,
}

/// `caucus quota`.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// List all quotas and their usage.
    List,
    /// Set the quota on a prefix. An omitted limit is removed.
    #[command(after_help = "Example:
  caucus quota set /app/ --keys 10000 --bytes 67108864")]
    Set {
        /// The key prefix; `/app/*` means `/app/`.
        prefix: String,
        /// The maximum number of keys.
        #[arg(long, value_name = "COUNT", required_unless_present = "bytes")]
        keys: Option<u64>,
        /// The maximum total size of keys and values in bytes, excluding history.
        #[arg(long, value_name = "COUNT")]
        bytes: Option<u64>,
    },
    /// Remove the quota on a prefix.
    Remove {
        /// The key prefix, as `list` shows it.
        prefix: String,
    },
}

/// The administrative privilege level that [`RoleCommand::Set`] assigns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Duty {
    /// No administrative privileges.
    #[default]
    None,
    /// View the cluster's status.
    Status,
    /// Manage nodes, groups and data placement.
    Rebalance,
    /// Manage users and roles.
    Admin,
}

pub(crate) async fn auth(Targeted(command, target): Targeted<Auth>) -> Result<(), Fatal> {
    let switch = |enabled| put("/v1/auth", body(&Switch { enabled })).repeatable();
    let request = match command {
        Auth::Status => get("/v1/auth"),
        Auth::Enable => switch(true),
        Auth::Disable => switch(false),
    };
    target.print(&request).await
}

pub(crate) async fn user(Targeted(command, target): Targeted<UserCommand>) -> Result<(), Fatal> {
    let path = |name: &str| format!("/v1/users/{}", encoded(name));
    let request = match command {
        UserCommand::List => {
            return print_list(&target, &get("/v1/users"), |it: Users<_>| it.users).await;
        }
        UserCommand::Get { name } => get(path(&name)),
        UserCommand::Delete { name } => delete(path(&name)),
        UserCommand::Set {
            name,
            roles,
            new_password,
            new_password_from,
            sasl,
            no_sasl,
            keep_old_password,
            allow_colon,
        } => {
            if name.contains(':') && !allow_colon {
                // The error omits the name, which may be etcdctl's `NAME:PASSWORD`.
                return Err(Fatal::setup(
                    "the user name contains a colon: pass a password with --new-password-from, or add --allow-colon if \
                     the colon is part of the name",
                ));
            }
            let password = match new_password_from {
                Some(file) => Some(first_line(&file)?),
                None => new_password,
            };
            let roles = roles.map(|roles| {
                let roles = roles.iter().map(|role| role.trim().to_owned());
                roles.filter(|role| !role.is_empty()).collect()
            });
            let user = UserSet {
                password,
                sasl: (sasl || no_sasl).then_some(sasl),
                keep_old_password_s: keep_old_password,
                roles,
            };
            return target.change(put(path(&name), body(&user))).await;
        }
    };
    target.print(&request).await
}

pub(crate) async fn role(Targeted(command, target): Targeted<RoleCommand>) -> Result<(), Fatal> {
    let path = |name: &str| format!("/v1/roles/{}", encoded(name));
    let request = match command {
        RoleCommand::List => {
            return print_list(&target, &get("/v1/roles"), |it: Roles<_>| it.roles).await;
        }
        RoleCommand::Get { name } => get(path(&name)),
        RoleCommand::Delete { name } => delete(path(&name)),
        RoleCommand::Set { name, options } => {
            let role = options.requested();
            return target.change(put(path(&name), body(&role))).await;
        }
    };
    target.print(&request).await
}

impl RoleOptions {
    /// Returns the body of the request that sets the role.
    pub fn requested(self) -> RoleSet {
        let permissions = permissions(RequestedAccess::Read, self.read)
            .chain(permissions(RequestedAccess::Write, self.write))
            .chain(permissions(RequestedAccess::Readwrite, self.readwrite));
        let privileges = Vec::from_iter(self.compact.then_some(RequestedPrivilege::Compact));
        RoleSet {
            permissions: permissions.collect(),
            duty: self.duty.requested(),
            limits: Some(self.limits.requested()),
            privileges: (self.compact || self.no_compact).then_some(privileges),
        }
    }
}

fn permissions(
    access: RequestedAccess,
    prefixes: Vec<String>,
) -> impl Iterator<Item = PermissionSet> {
    prefixes.into_iter().map(move |prefix| PermissionSet {
        access,
        prefix: Some(key_prefix(&prefix).to_owned()),
        ..PermissionSet::default()
    })
}

impl Duty {
    fn requested(self) -> RequestedDuty {
        match self {
            Duty::None => RequestedDuty::None,
            Duty::Status => RequestedDuty::Status,
            Duty::Rebalance => RequestedDuty::Rebalance,
            Duty::Admin => RequestedDuty::Admin,
        }
    }
}

impl RoleLimits {
    fn requested(&self) -> RequestedLimits {
        RequestedLimits {
            requests_per_s: self.requests_per_s,
            watches: self.watches,
            leases: self.leases,
            bytes_per_s: self.bytes_per_s,
            scanned_bytes_per_s: self.scanned_bytes_per_s,
            expensive_requests: self.expensive_requests,
            connections: self.connections,
        }
    }
}

pub(crate) async fn quota(Targeted(command, target): Targeted<QuotaCommand>) -> Result<(), Fatal> {
    let path = |prefix: &str| format!("/v1/quotas?prefix={}", encoded(key_prefix(prefix)));
    let request = match command {
        QuotaCommand::List => get("/v1/quotas"),
        QuotaCommand::Remove { prefix } => delete(path(&prefix)),
        QuotaCommand::Set {
            prefix,
            keys,
            bytes,
        } => put(path(&prefix), body(&QuotaSet { keys, bytes })).repeatable(),
    };
    print_list(&target, &request, |it: Quotas<_>| it.quotas).await
}

/// Parses a prefix argument. A final `*` means "all keys with this prefix", as in `caucus txn`. Other patterns are not
/// supported.
fn key_prefix(argument: &str) -> &str {
    let prefix = argument.strip_suffix('*').unwrap_or(argument);
    if prefix.contains('*') || prefix.contains(",/") {
        notice!(
            "warning: `{prefix}` is one literal prefix; `*` and `,` inside it have no special meaning"
        );
    }
    prefix
}

/// Prints the list that `select` takes from the response, one item per line.
async fn print_list<T: DeserializeOwned>(
    target: &ClientArgs,
    request: &ApiRequest,
    select: fn(T) -> Json,
) -> Result<(), Fatal> {
    let response = target.cluster.connect()?.send_for(request).await?;
    target.output.print(&select(response))
}

/// Reads a password from the first line of a file, without the line ending.
pub fn first_line(file: &str) -> Result<String, Fatal> {
    let text = text::read(Path::new(file))?;
    let line = text.split(['\r', '\n']).next().unwrap_or_default();
    if line.trim() != line {
        notice!("warning: the password begins or ends with whitespace, which is part of it");
    }
    match line.is_empty() {
        true => Err(Fatal::setup(format!("{file}: the first line is empty"))),
        false => Ok(line.to_owned()),
    }
}
