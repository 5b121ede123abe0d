//! The Auth service.

use std::sync::Arc;

use caucus_access::{AccountChangeError, AccountSelector};
use caucus_accounts::{
    Access, AccountRefusal, Change, NewUser, Permission, PermissionRevocation, ROOT, RoleBinding,
};
use caucus_etcd_wire::etcdserverpb::auth_server::Auth;
use caucus_etcd_wire::{Refusal, etcdserverpb as pb};
use caucus_node_client::AuthSnapshot;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::reply::refused;
use super::{EtcdServices, RpcResult};

impl EtcdServices {
    fn auth_header(&self) -> Option<pb::ResponseHeader> {
        Some(self.header(self.accessor.highest()))
    }

    async fn change(
        &self,
        change: Change,
        deadline: Instant,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let changed = self.accessor.change_accounts(change, deadline).await;
        changed.map_err(unchanged)?;
        Ok(self.auth_header())
    }

    /// Returns users and roles, if the caller is authorized to see them.
    async fn known(
        &self,
        about: AccountSelector<'_>,
        deadline: Instant,
    ) -> Result<Arc<AuthSnapshot>, Status> {
        self.accessor
            .accounts(about, deadline)
            .await
            .map_err(refused)
    }

    /// Hashes the password of a request. `supplied_hash` is its `hashedPassword`, which etcd uses if `password` is empty.
    async fn hashed(
        &self,
        password: &str,
        supplied_hash: &str,
        deadline: Instant,
    ) -> Result<String, Status> {
        reject_supplied_hash(password, supplied_hash)?;
        self.accessor
            .hash(password.to_owned(), deadline)
            .await
            .map_err(refused)
    }
}

fn reject_supplied_hash(password: &str, supplied_hash: &str) -> Result<(), Status> {
    if password.is_empty() && !supplied_hash.is_empty() {
        return Err(Status::invalid_argument(
            "caucus: hashedPassword is not supported; send the password itself",
        ));
    }
    Ok(())
}

/// Converts a failed accounts change to etcd's error.
fn unchanged(why: AccountChangeError) -> Status {
    let refusal = match why {
        AccountChangeError::Refused(refusal) => refusal,
        AccountChangeError::Failed(error) => return refused(error),
        AccountChangeError::Other(_, detail) => {
            return Status::failed_precondition(format!("caucus: {detail}"));
        }
    };
    match refusal {
        AccountRefusal::UserExists => Refusal::UserExists.into(),
        AccountRefusal::NoUser => Refusal::UserNotFound.into(),
        AccountRefusal::RoleExists => Refusal::RoleExists.into(),
        AccountRefusal::NoRole => Refusal::RoleNotFound.into(),
        AccountRefusal::NotGranted => Refusal::RoleNotGranted.into(),
        AccountRefusal::NotPermitted => Refusal::PermissionNotGranted.into(),
        AccountRefusal::NoRootUser => Refusal::RootUserNotExist.into(),
        AccountRefusal::NoRootRole => Refusal::RootRoleNotExist.into(),
        AccountRefusal::RootRequired | AccountRefusal::EmptyRange => {
            Refusal::InvalidAuthManagement.into()
        }
        AccountRefusal::PasswordChanged => Status::aborted(format!("caucus: {refusal}")),
        AccountRefusal::BadName | AccountRefusal::TooMany => {
            Status::invalid_argument(format!("caucus: {refusal}"))
        }
    }
}

/// Implements the Auth service from a table of request type, response type and handler. Each handler receives the
/// deadline.
macro_rules! responses {
    ($($method:ident($request:ident) -> $response:ident: $respond:expr;)+) => {
        #[tonic::async_trait]
        impl Auth for EtcdServices {
            $(async fn $method(
                &self,
                request: Request<pb::$request>,
            ) -> RpcResult<pb::$response> {
                type Responding<'a> = BoxFuture<'a, Result<pb::$response, Status>>;
                let respond: for<'a> fn(&'a EtcdServices, pb::$request, Instant) -> Responding<'a> = $respond;
                // The Go client authenticates its streams without a deadline, and ends them after a refusal.
                let is_login = stringify!($method) == "authenticate";
                let deadline = match is_login && crate::client_timeout(request.metadata()).is_none() {
                    true => Instant::now() + self.accessor.options().timeout_max,
                    false => self.deadline(request.metadata()),
                };
                respond(self, request.into_inner(), deadline).await.map(Response::new)
            })+
        }
    };
}

responses! {
    auth_enable(AuthEnableRequest) -> AuthEnableResponse: |etcd, _, deadline| Box::pin(async move {
        etcd.accessor.guard(deadline).await.map_err(unchanged)?;
        Ok(pb::AuthEnableResponse { header: etcd.auth_header() })
    });
    auth_disable(AuthDisableRequest) -> AuthDisableResponse: |etcd, _, deadline| Box::pin(async move {
        let header = etcd.change(Change::DisableAuth(()), deadline).await?;
        Ok(pb::AuthDisableResponse { header })
    });
    auth_status(AuthStatusRequest) -> AuthStatusResponse: |etcd, _, deadline| Box::pin(async move {
        let known = etcd.accessor.newest_accounts(deadline).await.map_err(refused)?;
        let accounts = known.accounts();
        // etcd's auth revision starts at 1.
        let (header, auth_revision) = (etcd.auth_header(), accounts.version() + 1);
        let enabled = etcd.accessor.policy().is_auth_enabled(accounts);
        Ok(pb::AuthStatusResponse { header, enabled, auth_revision })
    });
    authenticate(AuthenticateRequest) -> AuthenticateResponse: |etcd, req, deadline| Box::pin(async move {
        let token = etcd.accessor.sign_in(&req.name, &req.password, deadline).await;
        let (token, _) = token.map_err(refused)?.ok_or(Refusal::AuthNotEnabled)?;
        Ok(pb::AuthenticateResponse { header: etcd.auth_header(), token })
    });
    user_add(AuthUserAddRequest) -> AuthUserAddResponse: |etcd, req, deadline| Box::pin(async move {
        let name = named(req.name, Refusal::UserEmpty)?;
        let has_none = req.options.is_some_and(|options| options.no_password);
        let password = match has_none {
            true => String::new(),
            false => etcd.hashed(&req.password, &req.hashed_password, deadline).await?,
        };
        let header = etcd.change(Change::AddUser(NewUser { name, password }), deadline).await?;
        Ok(pb::AuthUserAddResponse { header })
    });
    user_get(AuthUserGetRequest) -> AuthUserGetResponse: |etcd, req, deadline| Box::pin(async move {
        let known = etcd.known(AccountSelector::User(&req.name), deadline).await?;
        let user = known.accounts().user(&req.name).ok_or(Refusal::UserNotFound)?;
        Ok(pb::AuthUserGetResponse { header: etcd.auth_header(), roles: user.roles.clone() })
    });
    user_list(AuthUserListRequest) -> AuthUserListResponse: |etcd, _, deadline| Box::pin(async move {
        let known = etcd.known(AccountSelector::All, deadline).await?;
        let users = known.accounts().users().into_iter().map(str::to_owned).collect();
        Ok(pb::AuthUserListResponse { header: etcd.auth_header(), users })
    });
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse: |etcd, req, deadline| Box::pin(async move {
        let header = etcd.change(Change::DeleteUser(req.name), deadline).await?;
        Ok(pb::AuthUserDeleteResponse { header })
    });
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse:
        |etcd, req, deadline| Box::pin(async move {
            reject_supplied_hash(&req.password, &req.hashed_password)?;
            let password = changed_password(&req)?;
            etcd.accessor.change_password(req.name, password, deadline).await.map_err(unchanged)?;
            let header = etcd.auth_header();
            Ok(pb::AuthUserChangePasswordResponse { header })
        });
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse: |etcd, req, deadline| Box::pin(async move {
        let granted = RoleBinding { user: req.user, role: req.role };
        let header = etcd.change(Change::GrantRole(granted), deadline).await?;
        Ok(pb::AuthUserGrantRoleResponse { header })
    });
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse: |etcd, req, deadline| Box::pin(async move {
        let revoked = RoleBinding { user: req.name, role: req.role };
        let header = etcd.change(Change::RevokeRole(revoked), deadline).await?;
        Ok(pb::AuthUserRevokeRoleResponse { header })
    });
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse: |etcd, req, deadline| Box::pin(async move {
        let name = named(req.name, Refusal::RoleEmpty)?;
        let header = etcd.change(Change::AddRole(name), deadline).await?;
        Ok(pb::AuthRoleAddResponse { header })
    });
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse: |etcd, req, deadline| Box::pin(async move {
        let known = etcd.known(AccountSelector::Role(&req.role), deadline).await?;
        let role = known.accounts().role(&req.role).ok_or(Refusal::RoleNotFound)?;
        let perm = match &*req.role {
            ROOT => vec![everything()],
            _ => role.permissions.iter().map(to_etcd_permission).collect(),
        };
        Ok(pb::AuthRoleGetResponse { header: etcd.auth_header(), perm })
    });
    role_list(AuthRoleListRequest) -> AuthRoleListResponse: |etcd, _, deadline| Box::pin(async move {
        let known = etcd.known(AccountSelector::All, deadline).await?;
        let roles = known.accounts().roles().into_iter().map(str::to_owned).collect();
        Ok(pb::AuthRoleListResponse { header: etcd.auth_header(), roles })
    });
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse: |etcd, req, deadline| Box::pin(async move {
        let header = etcd.change(Change::DeleteRole(req.role), deadline).await?;
        Ok(pb::AuthRoleDeleteResponse { header })
    });
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse:
        |etcd, req, deadline| Box::pin(async move {
            let permission = req.perm.ok_or(Refusal::PermissionNotGiven)?;
            let access = Access::try_from(permission.perm_type);
            let access = access.map_err(|_| Status::invalid_argument("caucus: unknown permission type"))?;
            let permitted = Permission {
                role: req.name,
                key: permission.key,
                range_end: permission.range_end,
                access: access as i32,
            };
            let header = etcd.change(Change::Permit(permitted), deadline).await?;
            Ok(pb::AuthRoleGrantPermissionResponse { header })
        });
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse:
        |etcd, req, deadline| Box::pin(async move {
            let forbidden = PermissionRevocation { role: req.role, key: req.key, range_end: req.range_end };
            let header = etcd.change(Change::Forbid(forbidden), deadline).await?;
            Ok(pb::AuthRoleRevokePermissionResponse { header })
        });
}

/// Returns the new password of a user. As in etcd, no password is valid after a request without one. The password is then
/// random, because an empty hash marks a certificate-only user, who cannot get a password again.
fn changed_password(request: &pb::AuthUserChangePasswordRequest) -> Result<String, Status> {
    if !request.password.is_empty() || !request.hashed_password.is_empty() {
        return Ok(request.password.clone());
    }
    let mut random = [0_u8; 16];
    let filled = aws_lc_rs::rand::fill(&mut random);
    filled.map_err(|_| Status::internal("caucus: cannot generate random bytes"))?;
    Ok(u128::from_be_bytes(random).to_string())
}

fn named(name: String, empty: Refusal) -> Result<String, Status> {
    match name.is_empty() {
        true => Err(empty.into()),
        false => Ok(name),
    }
}

fn to_etcd_permission(permission: &Permission) -> pb::Permission {
    pb::Permission {
        perm_type: permission.access().into(),
        key: permission.key.clone(),
        range_end: permission.range_end.clone(),
    }
}

/// Returns the permission that etcd reports for the `root` role.
fn everything() -> pb::Permission {
    pb::Permission {
        perm_type: pb::permission::Type::Readwrite.into(),
        key: bytes::Bytes::new(),
        range_end: bytes::Bytes::from_static(&[0]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_without_a_password_sets_an_unknown_one() {
        let mut request = pb::AuthUserChangePasswordRequest::default();
        let first = changed_password(&request).unwrap();
        assert_ne!(changed_password(&request).unwrap(), first);
        request.password.push_str("new");
        assert_eq!(changed_password(&request).unwrap(), "new");
    }
}
