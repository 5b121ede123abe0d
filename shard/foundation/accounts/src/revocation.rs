//! Recognizes the changes that can remove access (router/protocols/revocation.md).

use std::sync::Arc;

use crate::state::{AccountsHeader, NameBucket};
use crate::{ANONYMOUS, Access, Accounts, Following, Permission, Role, User};

impl Accounts {
    /// Whether these accounts may deny a request that `before` allows. The versions in between are not considered.
    pub fn may_revoke(&self, before: &Accounts) -> bool {
        let gate = |it: &Following| (it.is_active, it.hides_data, it.facts().phase);
        let mut buckets = self.parts.iter().zip(&before.parts);
        !self.head.keeps_access(&before.head)
            || gate(self.following()) != gate(before.following())
            // Without this role, the anonymous user has access to all keys.
            || (self.role(ANONYMOUS).is_some() && before.role(ANONYMOUS).is_none())
            || buckets.any(|(now, old)| !Arc::ptr_eq(now, old) && !now.keeps_access(old))
    }
}

impl AccountsHeader {
    fn keeps_access(&self, before: &AccountsHeader) -> bool {
        // The pattern is exhaustive, so that a new field requires a decision.
        let AccountsHeader {
            is_on,
            secret,
            seal_key,
            sequence_offset,
            version: _,
            quotas: _,
            quotas_version: _,
            alarms: _,
            restores: _,
            following: _,
        } = before;
        self.is_on == *is_on
            && self.secret == *secret
            && self.seal_key == *seal_key
            && self.sequence_offset == *sequence_offset
    }
}

impl NameBucket {
    fn keeps_access(&self, before: &NameBucket) -> bool {
        let (mut users, mut roles) = (before.users.iter(), before.roles.iter());
        users.all(|(name, old)| self.users.get(name).is_some_and(|it| it.keeps_access(old)))
            && roles.all(|(name, old)| self.roles.get(name).is_some_and(|it| it.keeps_access(old)))
    }
}

impl User {
    /// Whether the user has at most gained roles.
    fn keeps_access(&self, before: &User) -> bool {
        if self == before {
            return true;
        }
        let with_former_roles = User {
            roles: before.roles.clone(),
            ..self.clone()
        };
        with_former_roles == *before && before.roles.iter().all(|it| self.roles.contains(it))
    }
}

impl Role {
    /// Whether the role has at most gained permissions or privileges.
    fn keeps_access(&self, before: &Role) -> bool {
        let Role {
            permissions,
            duty: _,
            limits,
            compact: _,
        } = before;
        self.duty() >= before.duty()
            && (self.compacts() || !before.compacts())
            && self.limits == *limits
            && permissions.iter().all(|it| self.includes(it))
    }

    /// Whether the role has at least this access in a permission for the same range.
    fn includes(&self, wanted: &Permission) -> bool {
        let range = (&wanted.key, &wanted.range_end);
        let found = self
            .permissions
            .binary_search_by(|it| (&it.key, &it.range_end).cmp(&range));
        found.is_ok_and(|index| {
            let access = self.permissions[index].access();
            access == wanted.access() || access == Access::ReadWrite
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        Alarm, AlarmKind, Change, NewRole, NewUser, PermissionRevocation, Quota, ROOT, RoleBinding,
    };

    fn user(name: &str) -> NewUser {
        NewUser {
            name: name.to_owned(),
            password: "hash".to_owned(),
        }
    }

    fn binding(user: &str, role: &str) -> RoleBinding {
        RoleBinding {
            user: user.to_owned(),
            role: role.to_owned(),
        }
    }

    fn permit(prefix: &str, access: Access) -> Change {
        Change::Permit(Permission::below("app", prefix.as_bytes(), access))
    }

    fn may_revoke(change: Change) -> bool {
        let mut before = Accounts::default();
        for setup in [
            Change::AddUser(user(ROOT)),
            Change::GrantRole(binding(ROOT, ROOT)),
            Change::AddRole("app".to_owned()),
            permit("/a/", Access::Read),
            Change::AddUser(user("ann")),
            Change::GrantRole(binding("ann", "app")),
        ] {
            before.apply(setup).unwrap();
        }
        let mut after = before.clone();
        assert_eq!(after.apply(change), Ok(true));
        after.may_revoke(&before)
    }

    #[test]
    fn additions_quotas_and_alarms_revoke_nothing() {
        let changes = [
            Change::AddUser(user("bob")),
            Change::AddRole("other".to_owned()),
            Change::GrantRole(binding("ann", ROOT)),
            permit("/b/", Access::Write),
            permit("/a/", Access::ReadWrite),
            Change::SetQuota(Quota {
                keys: 1,
                ..Quota::default()
            }),
            Change::ActivateAlarm(Alarm {
                kind: AlarmKind::NoSpace as i32,
                ..Alarm::default()
            }),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            assert!(!may_revoke(change), "change {index}");
        }
    }

    #[test]
    fn every_loss_of_access_is_a_revocation() {
        let Permission {
            role,
            key,
            range_end,
            ..
        } = Permission::below("app", b"/a/", Access::Read);
        let changes = [
            Change::EnableAuth(Bytes::from_static(b"secret")),
            Change::AddRole(ANONYMOUS.to_owned()),
            Change::SetPassword(user("ann")),
            Change::DeleteUser("ann".to_owned()),
            Change::RevokeRole(binding("ann", "app")),
            Change::DeleteRole("app".to_owned()),
            Change::SetRole(NewRole {
                name: "app".to_owned(),
                role: None,
            }),
            permit("/a/", Access::Write),
            Change::Forbid(PermissionRevocation {
                role,
                key,
                range_end,
            }),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            assert!(may_revoke(change), "change {index}");
        }
    }

    #[test]
    fn a_follower_revokes_by_hiding_keys_but_not_by_its_progress() {
        for hides_data in [false, true] {
            let (before, mut after) = (Accounts::default(), Accounts::default());
            after.set_following(Following {
                serial: 1,
                hides_data,
                ..Following::default()
            });
            assert_eq!(after.may_revoke(&before), hides_data);
        }
    }
}
