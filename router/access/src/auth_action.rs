//! The actions that permission checks apply to.

use caucus_accounts::{ANONYMOUS, Access, ClusterPrivilege, EffectivePermissions};
use caucus_api::shard::{Span, Txn, Write};
use caucus_api::{TxnOp, WriteAction, ZnodeStepKind, znode};

/// An action to authorize.
#[derive(Debug, Clone, Copy)]
pub enum AuthAction<'a> {
    /// An action that every authenticated user may perform.
    SignedIn,
    /// Compacting history.
    Compact,
    /// Using a lease regardless of its owner and its keys, which requires write permission on all keys.
    Lease(u64),
    /// An action that requires a cluster privilege, independent of keys.
    ClusterPrivilege(ClusterPrivilege),
    /// Access to one key.
    Key(Access, &'a [u8]),
    /// Access to the key range `[start, end)`. An empty end means no upper bound.
    Range(Access, &'a [u8], &'a [u8]),
    /// Every access in any branch of a transaction.
    Txn(&'a Txn),
}

/// Returns the action of a write. A condition reveals the key's state, so it also requires read permission.
pub(crate) fn of_write(write: &Write) -> AuthAction<'_> {
    let access = match write.condition {
        Some(_) => Access::ReadWrite,
        None => Access::Write,
    };
    match &write.action {
        Some(WriteAction::Txn(txn)) => AuthAction::Txn(txn),
        _ => AuthAction::Key(access, &write.key),
    }
}

impl AuthAction<'_> {
    pub(crate) fn is_granted(&self, effective_permissions: &EffectivePermissions) -> bool {
        match *self {
            AuthAction::SignedIn => true,
            AuthAction::Compact => effective_permissions.compacts(),
            AuthAction::Lease(_) => effective_permissions.may_all(Access::Write, &[], &[]),
            AuthAction::ClusterPrivilege(duty) => effective_permissions.has(duty),
            AuthAction::Key(access, key) => effective_permissions.may(access, key),
            AuthAction::Range(access, start, end) => {
                effective_permissions.may_all(access, start, end)
            }
            AuthAction::Txn(txn) => {
                effective_permissions.is_root() || may_transact(effective_permissions, txn)
            }
        }
    }

    /// Whether the action modifies state.
    #[inline]
    pub(crate) fn is_write(&self) -> bool {
        match self {
            AuthAction::SignedIn
            | AuthAction::ClusterPrivilege(ClusterPrivilege::None | ClusterPrivilege::Status) => {
                false
            }
            AuthAction::Key(access, _) | AuthAction::Range(access, ..) => *access != Access::Read,
            AuthAction::Compact
            | AuthAction::Lease(_)
            | AuthAction::ClusterPrivilege(_)
            | AuthAction::Txn(_) => true,
        }
    }

    /// Returns the error message for a client of an anonymous network, which no role can give a cluster privilege.
    pub(crate) fn refusal_of_anonymous(&self) -> String {
        match self {
            AuthAction::ClusterPrivilege(_) => format!(
                "the user `{ANONYMOUS}` has no cluster privilege: present the credentials of another user"
            ),
            _ => self.refusal(ANONYMOUS),
        }
    }

    /// Returns the error message for a user who is denied this action.
    pub(crate) fn refusal(&self, user: &str) -> String {
        let shown = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
        let verb = |access| match access {
            Access::Read => "read",
            Access::Write => "write",
            Access::ReadWrite => "read and write",
        };
        let reason = match *self {
            AuthAction::SignedIn => "may not perform this operation".to_owned(),
            AuthAction::Compact => "needs a role with the privilege `compact`".to_owned(),
            AuthAction::Lease(id) => format!(
                "may not use the lease {id:016x}: it belongs to another user, or has keys that `{user}` may not write"
            ),
            AuthAction::ClusterPrivilege(duty) => {
                let duty = format!("{duty:?}").to_lowercase();
                format!("needs a role with the privilege `{duty}`")
            }
            AuthAction::Key(access, key) => format!("may not {} `{}`", verb(access), shown(key)),
            AuthAction::Range(access, start, end) => {
                let keys = match end {
                    [] => format!("from `{}` onward", shown(start)),
                    _ => format!("in the range [`{}`, `{}`)", shown(start), shown(end)),
                };
                format!("may not {} all keys {keys}", verb(access))
            }
            AuthAction::Txn(_) => {
                "lacks permission for a compare or an operation of the transaction".to_owned()
            }
        };
        format!("the user `{user}` {reason}")
    }
}

fn may_transact(effective_permissions: &EffectivePermissions, txn: &Txn) -> bool {
    let may = |access, span: &Option<Span>| match span {
        Some(span) if span.range => effective_permissions.may_all(access, &span.start, &span.end),
        Some(span) => effective_permissions.may(access, &span.start),
        None => true,
    };
    let also_read = |reads| match reads {
        true => Access::ReadWrite,
        false => Access::Write,
    };
    let mut compares = txn.compares.iter();
    let mut operations = txn.then.iter().chain(&txn.otherwise);
    compares.all(|compare| may(Access::Read, &compare.span))
        && operations.all(|operation| match &operation.operation {
            Some(TxnOp::Range(read)) => may(Access::Read, &read.span),
            Some(TxnOp::Place(place)) => {
                effective_permissions.may(also_read(place.previous), &place.key)
            }
            Some(TxnOp::Remove(remove)) => may(also_read(remove.previous), &remove.span),
            Some(TxnOp::Txn(inner)) => may_transact(effective_permissions, inner),
            // The response contains the new value, which reveals the old one.
            Some(TxnOp::Change(change)) => {
                effective_permissions.may(Access::ReadWrite, &change.key)
            }
            Some(TxnOp::Sequence(sequence)) => {
                effective_permissions.may(Access::ReadWrite, &sequence.counter)
                    && may_number(effective_permissions, &sequence.prefix)
            }
            Some(TxnOp::Znodes(requested)) => requested.steps.iter().all(|step| {
                let access = match step.kind() {
                    ZnodeStepKind::Create if step.is_sequential => {
                        let name = step.path.get(1..).unwrap_or_default();
                        return may_number(
                            effective_permissions,
                            &[&requested.root[..], name].concat(),
                        );
                    }
                    // The placeholder of an invalid step has no key, and the group refuses it.
                    ZnodeStepKind::None => return true,
                    ZnodeStepKind::Check => Access::Read,
                    _ => Access::Write,
                };
                effective_permissions.may(access, &znode::key_of_step(&requested.root, step))
            }),
            // Leases are authorized separately, because that reads their state (`leases`).
            Some(TxnOp::Lease(_)) | None => true,
        })
}

/// Whether the user may write every key that appends a number to `prefix`. A number starts with `-` or a digit.
fn may_number(effective_permissions: &EffectivePermissions, prefix: &[u8]) -> bool {
    let (start, end) = ([prefix, b"-"].concat(), [prefix, b":"].concat());
    effective_permissions.may_all(Access::Write, &start, &end)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use caucus_accounts::{Accounts, Change, NewUser, Permission, RoleBinding};
    use caucus_api::shard::{Sequence, ZnodeStep, Znodes};
    use caucus_api::txn::TxnBuilder;

    use super::*;

    /// A final `$` denotes a single key.
    fn permissions_of(permissions: &[(&str, Access)]) -> EffectivePermissions {
        let mut accounts = Accounts::default();
        let name = || "a".to_owned();
        let (user, role, password) = (name(), name(), String::new());
        let user = NewUser {
            name: user,
            password,
        };
        let mut changes = vec![Change::AddUser(user), Change::AddRole(role)];
        changes.push(Change::GrantRole(RoleBinding {
            user: name(),
            role: name(),
        }));
        for (prefix, access) in permissions {
            let mut permission =
                Permission::below("a", prefix.trim_end_matches('$').as_bytes(), *access);
            if prefix.ends_with('$') {
                permission.range_end = Bytes::new();
            }
            changes.push(Change::Permit(permission));
        }
        for change in changes {
            accounts.apply(change).expect("the change is valid");
        }
        accounts.permissions_of("a").expect("the user exists")
    }

    #[test]
    fn a_transaction_requires_permissions_for_all_branches() {
        let effective_permissions = permissions_of(&[
            ("/r/", Access::Read),
            ("/w/", Access::Write),
            ("/b/", Access::ReadWrite),
        ]);
        let key = |key: &'static str| Bytes::from_static(key.as_bytes());
        let put = Default::default;
        let begin = TxnBuilder::new;
        let allowed = [
            begin().if_there(&key("/r/1")).put(&key("/w/1"), put()),
            begin()
                .read(&key("/b/1"))
                .otherwise()
                .remove_below(&key("/w/")),
            begin().add(&key("/b/1"), 1),
        ];
        for txn in allowed {
            let txn = txn.build();
            assert!(
                AuthAction::Txn(&txn).is_granted(&effective_permissions),
                "{txn:?}"
            );
        }
        let denied = [
            begin().if_there(&key("/w/1")),
            begin().put(&key("/r/1"), put()),
            begin()
                .put(&key("/w/1"), put())
                .otherwise()
                .read(&key("/w/1")),
            begin().remove_below(&key("/")),
            begin().if_none(&key("/")),
            begin().add(&key("/w/1"), 1),
            begin().operation(TxnOp::Txn(begin().put(&key("/x"), put()).build())),
        ];
        for txn in denied {
            let txn = txn.build();
            assert!(
                !AuthAction::Txn(&txn).is_granted(&effective_permissions),
                "{txn:?}"
            );
        }
    }

    #[test]
    fn a_sequential_create_requires_permission_on_its_numbered_keys() {
        let create = |path: &'static str| {
            TxnOp::Znodes(Znodes {
                root: znode::root("t"),
                steps: vec![ZnodeStep {
                    kind: ZnodeStepKind::Create as i32,
                    path: path.into(),
                    is_sequential: true,
                    ..ZnodeStep::default()
                }],
                ..Znodes::default()
            })
        };
        let sequence = TxnOp::Sequence(Sequence {
            counter: "/n".into(),
            prefix: "/m".into(),
            ..Sequence::default()
        });
        for (operation, narrow, wide) in [
            (create("/q"), "/@zk/t/q$", "/@zk/t/q"),
            (create("/"), "/@zk/t/\0", "/@zk/t/"),
            (sequence, "/m$", "/m"),
        ] {
            let txn = TxnBuilder::new().operation(operation).build();
            let granted = [narrow, wide].map(|keys| {
                let permissions =
                    permissions_of(&[(keys, Access::Write), ("/n", Access::ReadWrite)]);
                AuthAction::Txn(&txn).is_granted(&permissions)
            });
            assert_eq!(granted, [false, true], "{wide}");
        }
    }
}
