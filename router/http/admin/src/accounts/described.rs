//! The operations of authentication, users and roles.

use caucus_http_types::accounts::{RoleSet, SignIn, Switch, UserSet};
use serde_json::json;

use crate::call::TIMEOUT;
use crate::openapi::{self, Operation};
use crate::problem::Code;

const REFUSED: &[Code] = &[Code::NotSignedIn, Code::PermissionDenied];
const CHANGED: &[Code] = &[
    Code::NotSignedIn,
    Code::PermissionDenied,
    Code::BadName,
    Code::RoleNotFound,
    Code::RootNeeded,
];

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    let mut all = of_auth();
    all.push(own_permissions());
    all.extend(of_users());
    all.extend(of_roles());
    all.into_iter().map(|it| it.query(TIMEOUT)).collect()
}

fn of_auth() -> Vec<Operation> {
    let sign_in = json!({ "user": "ann", "password": "…" });
    vec![
        openapi::get(
            "get_auth",
            "/v1/auth",
            "Returns whether authentication is enabled, and the caller's identity",
        )
        .handler(super::state),
        openapi::put("set_auth", "/v1/auth", "Enables or disables authentication")
            .repeated()
            .handler(super::set_auth)
            .takes::<Switch>()
            .fails(CHANGED),
        openapi::post(
            "sign_in",
            "/v1/auth/token",
            "Issues a token for a user name and password",
        )
        .read_only()
        .handler(super::sign_in)
        .takes::<SignIn>()
        .example(sign_in.clone())
        .fails(&[Code::NotSignedIn, Code::NotGuarded]),
        openapi::post(
            "open_session",
            "/v1/auth/session",
            "Sets a session cookie for a user name and password",
        )
        .read_only()
        .handler(super::open_session)
        .takes::<SignIn>()
        .example(sign_in)
        .fails(&[Code::NotSignedIn, Code::NotGuarded]),
        openapi::delete(
            "close_session",
            "/v1/auth/session",
            "Ends the cookie's session on all nodes, and clears the cookie",
        )
        .read_only()
        .handler(super::close_session)
        .done(),
    ]
}

fn own_permissions() -> Operation {
    openapi::get(
        "get_own_permissions",
        "/v1/auth/permissions",
        "Returns the caller's roles and effective permissions",
    )
    .handler(super::own::permissions)
    .fails(&[Code::NotSignedIn])
}

fn of_users() -> Vec<Operation> {
    vec![
        openapi::get("list_users", "/v1/users", "Lists users")
            .handler(super::list_users)
            .fails(REFUSED),
        openapi::get("get_user", "/v1/users/{user}", "A user")
            .handler(super::get_user)
            .fails(&[REFUSED, &[Code::UserNotFound][..]].concat()),
        openapi::put("set_user", "/v1/users/{user}", "Creates or updates a user")
            .conditional()
            .handler(super::set_user)
            .takes::<UserSet>()
            .fails(CHANGED),
        openapi::delete("delete_user", "/v1/users/{user}", "Deletes a user")
            .handler(super::delete_user)
            .done()
            .fails(&[CHANGED, &[Code::UserNotFound][..]].concat()),
    ]
}

fn of_roles() -> Vec<Operation> {
    vec![
        openapi::get("list_roles", "/v1/roles", "Lists roles")
            .handler(super::list_roles)
            .fails(REFUSED),
        openapi::get("get_role", "/v1/roles/{role}", "A role")
            .handler(super::get_role)
            .fails(&[REFUSED, &[Code::RoleNotFound][..]].concat()),
        openapi::put("set_role", "/v1/roles/{role}", "Creates or updates a role")
            .conditional()
            .handler(super::set_role)
            .takes::<RoleSet>()
            .fails(CHANGED),
        openapi::delete(
            "delete_role",
            "/v1/roles/{role}",
            "Deletes a role and revokes it from all users",
        )
        .handler(super::delete_role)
        .done()
        .fails(CHANGED),
    ]
}
