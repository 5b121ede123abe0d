//! Views of authentication, users, roles, quotas and contexts.

use serde_json::Value;

use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Bytes, Count, Name, Note, With};
use crate::terminal::{Column, items};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("auth status", auth),
    ("auth enable", |v| v.say("Authentication is enabled.")),
    ("auth disable", |v| v.say("Authentication is disabled.")),
    ("user list", |v| v.list("", USER, "No users exist.")),
    ("user get", |v| v.fields(USER)),
    ("user set", |v| v.say("User {$name} was saved.")),
    ("user delete", |v| v.say("User {$name} was deleted.")),
    ("role list", roles),
    ("role get", role),
    ("role set", |v| v.say("Role {$name} was saved.")),
    ("role delete", |v| v.say("Role {$name} was deleted.")),
    ("quota list", |v| v.list("", QUOTA, "No quotas are set.")),
    ("quota set", |v| v.say("The quota on {$prefix} was set.")),
    ("quota remove", |v| {
        v.say("The prefix {$prefix} now has no quota.")
    }),
    ("context list", |v| {
        v.list(
            "",
            CONTEXT,
            "No contexts exist. `caucus context set` creates one.",
        )
    }),
];

const USER: &[Column] = &[
    ("User", "name", Name),
    ("Roles", "roles", Name),
    ("Password", "has_password", Name),
    ("SASL", "sasl", Name),
];

const ROLE: &[Column] = &[
    ("Role", "name", Name),
    ("Duty", "duty", Name),
    ("Privileges", "privileges", Name),
    ("Requests/s", "limits.requests_per_s", Count),
    ("Watches", "limits.watches", Count),
    ("Leases", "limits.leases", Count),
    ("Bytes/s", "limits.bytes_per_s", Bytes),
    ("Scanned/s", "limits.scanned_bytes_per_s", Bytes),
    ("Expensive", "limits.expensive_requests", Count),
    ("Connections", "limits.connections", Count),
    ("Permissions", "summary", Note),
];

const QUOTA: &[Column] = &[
    ("Prefix", "prefix", Name),
    ("Keys", "used.keys", Count),
    ("Key limit", "keys", Count),
    ("Size", "used.bytes", Bytes),
    ("Size limit", "bytes", Bytes),
];

const CONTEXT: &[Column] = &[
    ("Context", "name", Name),
    ("Current", "current", Name),
    ("User", "user", Name),
    ("Endpoints", "endpoints", Note),
];

fn auth(v: &mut CommandView<'_>) {
    match v.response["enabled"] == true {
        true => v.say("Authentication is enabled."),
        false => v.say("Authentication is disabled."),
    }
    if v.response["user"].is_string() {
        v.fields(&[("User", "user", Name), ("Duty", "duty", Name)]);
    }
}

fn roles(v: &mut CommandView<'_>) {
    let mut roles = v.rows("").to_vec();
    for role in roles.iter_mut().filter(|role| role.is_object()) {
        let summary = |it| format!("{} {}", Name.text(it, "access", 0), keys(it));
        role["summary"] = items(&role["permissions"]).iter().map(summary).collect();
    }
    match roles.is_empty() {
        true => v.say("No roles exist."),
        false => v.screen.table(&roles, ROLE),
    }
}

fn role(v: &mut CommandView<'_>) {
    v.fields(ROLE);
    v.screen.gap();
    let columns = [("Access", "access", Name), ("Keys", "", With(keys))];
    v.list(
        "permissions",
        &columns,
        "The role has no permissions on keys.",
    );
}

/// Describes the keys that a permission covers.
fn keys(permission: &Value) -> String {
    let [key, prefix, from, to] =
        ["key", "prefix", "from", "to"].map(|name| Name.text(permission, name, 0));
    match (key.is_empty(), from.is_empty(), to.is_empty()) {
        (false, ..) => key,
        (true, true, true) => format!("{prefix}*"),
        (true, false, true) => format!("from {from}"),
        (true, _, false) => format!("[{from}, {to})"),
    }
}
