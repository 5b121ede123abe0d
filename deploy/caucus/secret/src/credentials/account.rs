//! The user and the role of an application.

use std::path::Path;

use caucus_cli::access::RoleOptions;
use caucus_cli::endpoints::{ApiRequest, Cluster};
use caucus_cli::fatal::Fatal;
use caucus_http_types::accounts::{Auth, Duty, RequestedDuty, Role, RoleSet, User, UserSet};
use caucus_sdk::{Client, encoded};
use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::quoted;

/// The changes that give a user its roles and its password.
pub(super) struct AccountPlan<'a> {
    name: &'a str,
    existing: Option<User>,
    role: Option<RoleSet>,
    /// All roles of the user after the change.
    roles: Vec<String>,
    password: Option<String>,
}

impl<'a> AccountPlan<'a> {
    pub(super) async fn new(
        client: &Client,
        name: &'a str,
        options: RoleOptions,
        added: Vec<String>,
    ) -> Result<AccountPlan<'a>, Fatal> {
        let existing: Option<User> = find(client, "user", name).await?;
        let role = (options != RoleOptions::default()).then(|| options.requested());
        if !role.as_ref().is_some_and(grants_access) {
            if existing.is_none() && added.is_empty() {
                return Err(Fatal::setup(format!(
                    "the new user `{name}` would have no permission; add an option such as --readwrite PREFIX or --roles ROLE"
                )));
            }
            if role.is_some() && find(client, "role", name).await?.is_some_and(has_access) {
                return Err(Fatal::setup(format!(
                    "the role options replace the role `{name}`, which would lose all permissions; repeat them too"
                )));
            }
        }
        let own = role.as_ref().map(|_| name.to_owned());
        for other in added.iter().filter(|other| own.as_ref() != Some(other)) {
            if find::<Role>(client, "role", other).await?.is_none() {
                return Err(Fatal::setup(format!(
                    "--roles: the role `{other}` does not exist; see `caucus role list`"
                )));
            }
        }
        let kept = existing.iter().flat_map(|user| user.roles.clone());
        let mut roles: Vec<String> = kept.chain(own).chain(added).collect();
        roles.sort();
        roles.dedup();
        Ok(AccountPlan {
            name,
            existing,
            role,
            roles,
            password: None,
        })
    }

    fn has_password(&self) -> bool {
        self.existing.as_ref().is_some_and(|user| user.has_password)
    }

    /// Fails if the user has a password other than `known`, which is that of `file`.
    pub(super) async fn check_password(
        &self,
        cluster: &Cluster,
        known: Option<&str>,
        file: &Path,
    ) -> Result<(), Fatal> {
        if !self.has_password() {
            return Ok(());
        }
        if let Some(password) = known {
            let endpoints = cluster.connect()?.signed_in(self.name, password);
            let request = ApiRequest::new(Method::GET, "/v1/auth".to_owned());
            match endpoints.send_for::<Auth>(&request).await {
                Ok(auth) if !auth.enabled || auth.user.as_deref() == Some(self.name) => {
                    return Ok(());
                }
                Err(error) if error.code() != Some("not_signed_in") => return Err(error.into()),
                Ok(_) | Err(_) => {}
            }
        }
        let (name, file) = (quoted(self.name), quoted(&file.to_string_lossy()));
        Err(Fatal::failed(format!(
            "the user {name} has a password that is not in {file}; write it there, or replace it with the contents of \
             that file: caucus user set {name} --new-password-from {file}"
        )))
    }

    /// Plans to set the password, unless the user has one.
    pub(super) fn set_first_password(&mut self, password: &str) {
        self.password = (!self.has_password()).then(|| password.to_owned());
    }

    /// Makes the changes, and returns the user's roles.
    pub(super) async fn apply(self, client: &Client) -> Result<Vec<String>, Fatal> {
        if let Some(role) = &self.role {
            put(client, "role", self.name, role).await?;
        }
        let has_roles = |user: &User| self.roles.iter().all(|role| user.roles.contains(role));
        let user = UserSet {
            roles: (!self.existing.as_ref().is_some_and(has_roles)).then(|| self.roles.clone()),
            password: self.password,
            ..UserSet::default()
        };
        if user.roles.is_some() || user.password.is_some() {
            put(client, "user", self.name, &user).await?;
        }
        Ok(self.roles)
    }
}

fn grants_access(role: &RoleSet) -> bool {
    !role.permissions.is_empty()
        || !matches!(role.duty, RequestedDuty::None)
        || role
            .privileges
            .as_ref()
            .is_some_and(|privileges| !privileges.is_empty())
}

fn has_access(role: Role) -> bool {
    !role.permissions.is_empty() || role.duty != Duty::None
}

/// `kind` is `user` or `role`.
fn request(method: Method, kind: &str, name: &str) -> ApiRequest {
    ApiRequest::new(method, format!("/v1/{kind}s/{}", encoded(name)))
}

async fn find<T: DeserializeOwned>(
    client: &Client,
    kind: &str,
    name: &str,
) -> Result<Option<T>, Fatal> {
    match client
        .endpoints()
        .send_for(&request(Method::GET, kind, name))
        .await
    {
        Err(error) if error.code() == Some(&format!("{kind}_not_found")) => Ok(None),
        found => Ok(Some(found?)),
    }
}

async fn put(client: &Client, kind: &str, name: &str, body: &impl Serialize) -> Result<(), Fatal> {
    let body = serde_json::to_string(body).map_err(Fatal::failed)?;
    let request = request(Method::PUT, kind, name)
        .body(body)
        .with_key_fallback();
    client.once_for_text(request).await?;
    Ok(())
}
