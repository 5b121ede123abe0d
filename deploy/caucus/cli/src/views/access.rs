//! Views of authentication, users, roles, quotas and contexts.

use caucus_http_types::accounts::{Auth, Permission, Quota, Role, User};

use super::view::{CommandView, Renderer};
use crate::context::ListedContext;
use crate::terminal::CellFormat::{Bytes, Count, Name, Note, Seconds};
use crate::terminal::{Column, cell};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("auth status", |v| v.show(auth)),
    ("auth enable", |v| v.say("Authentication is enabled.")),
    ("auth disable", |v| v.say("Authentication is disabled.")),
    ("user list", |v| {
        v.show(|v, all: &Vec<_>| v.list(all, USER, "No users exist."))
    }),
    ("user get", |v| v.show(|v, it| v.screen.fields(it, USER))),
    ("user set", |v| v.say("User {$name} was saved.")),
    ("user delete", |v| v.say("User {$name} was deleted.")),
    ("role list", |v| v.show(|v, all: &Vec<_>| roles(v, all))),
    ("role get", |v| v.show(role)),
    ("role set", |v| v.say("Role {$name} was saved.")),
    ("role delete", |v| v.say("Role {$name} was deleted.")),
    ("quota list", |v| {
        v.show(|v, all: &Vec<_>| v.list(all, QUOTA, "No quotas are set."))
    }),
    ("quota set", |v| v.say("The quota on {$prefix} was set.")),
    ("quota remove", |v| {
        v.say("The prefix {$prefix} now has no quota.")
    }),
    ("context list", |v| {
        let if_empty = "No contexts exist. `caucus context set` creates one.";
        v.show(|v, all: &Vec<_>| v.list(all, CONTEXT, if_empty))
    }),
];

const USER: &[Column<User>] = &[
    ("User", |it| cell(&it.name), Name),
    ("Roles", |it| cell(&it.roles), Name),
    ("Password", |it| cell(it.has_password), Name),
    ("SASL", |it| cell(it.sasl), Name),
    ("Old password for", |it| cell(old_password_s(it)), Seconds),
];

/// Returns the time for which a user's old password stays valid.
fn old_password_s(user: &User) -> Option<u64> {
    let expires = user.old_password_expires?;
    Some(expires.saturating_sub(crate::clock::unix_ms() / 1000))
}

const ROLE: &[Column<Role>] = &[
    ("Role", |it| cell(&it.name), Name),
    ("Duty", |it| cell(&it.duty), Name),
    ("Privileges", |it| cell(&it.privileges), Name),
    ("Requests/s", |it| cell(it.limits.requests_per_s), Count),
    ("Watches", |it| cell(it.limits.watches), Count),
    ("Leases", |it| cell(it.limits.leases), Count),
    ("Bytes/s", |it| cell(it.limits.bytes_per_s), Bytes),
    ("Scanned/s", |it| cell(it.limits.scanned_bytes_per_s), Bytes),
    ("Expensive", |it| cell(it.limits.expensive_requests), Count),
    ("Connections", |it| cell(it.limits.connections), Count),
];

const PERMISSION: &[Column<Permission>] = &[
    ("Access", |it| cell(&it.access), Name),
    ("Keys", |it| cell(keys(it)), Name),
];

const QUOTA: &[Column<Quota>] = &[
    ("Prefix", |it| cell(it.prefix.to_string()), Name),
    ("Keys", |it| cell(it.used.as_ref().map(|it| it.keys)), Count),
    ("Key limit", |it| cell(it.keys), Count),
    (
        "Size",
        |it| cell(it.used.as_ref().map(|it| it.bytes)),
        Bytes,
    ),
    ("Size limit", |it| cell(it.bytes), Bytes),
    ("ID", |quota| cell(&quota.id), Name),
];

const CONTEXT: &[Column<ListedContext>] = &[
    ("Context", |it| cell(&it.name), Name),
    ("Current", |it| cell(it.current), Name),
    ("User", |it| cell(&it.user), Name),
    ("Endpoints", |it| cell(&it.endpoints), Note),
];

fn auth(v: &mut CommandView<'_>, auth: &Auth) {
    const CALLER: &[Column<Auth>] = &[
        ("User", |it| cell(&it.user), Name),
        ("Duty", |it| cell(&it.duty), Name),
    ];
    match auth.enabled {
        true => v.say("Authentication is enabled."),
        false => v.say("Authentication is disabled."),
    }
    if auth.user.is_some() {
        v.screen.fields(auth, CALLER);
    }
}

fn roles(v: &mut CommandView<'_>, roles: &[Role]) {
    const SUMMARY: &[Column<Role>] = &[("Permissions", |it| cell(summary(it)), Note)];
    v.list(roles, &[ROLE, SUMMARY].concat(), "No roles exist.");
}

fn summary(role: &Role) -> Vec<String> {
    let permissions = role.permissions.iter();
    Vec::from_iter(permissions.map(|it| format!("{} {}", it.access, keys(it))))
}

fn role(v: &mut CommandView<'_>, role: &Role) {
    v.screen.fields(role, ROLE);
    v.screen.gap();
    let if_empty = "The role has no permissions on keys.";
    v.list(&role.permissions, PERMISSION, if_empty);
}

/// Describes the keys that a permission covers.
fn keys(permission: &Permission) -> String {
    let (key, prefix) = (permission.key.to_string(), &permission.prefix);
    let (from, to) = (permission.from.to_string(), permission.to.to_string());
    match (key.is_empty(), from.is_empty(), to.is_empty()) {
        (false, ..) => key,
        (true, true, true) => format!("{prefix}*"),
        (true, false, true) => format!("from {from}"),
        (true, _, false) => format!("[{from}, {to})"),
    }
}
