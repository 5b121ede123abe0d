//! Generates the changes of accounts, and the commands of a follower's catalog.

use caucus_accounts::*;

use crate::draw::{StepChoices, Variants, variants};

pub(crate) const KINDS: &[&[(u8, &str)]] = &[Change::KINDS, FollowCommand::KINDS];

variants! { Change, d:
    2 AddUser(NewUser { name: d.text(), password: d.text() }),
    2 EnableAuth(d.key()),
    1 DisableAuth(()),
    1 SetPassword(NewUser { name: d.text(), password: d.text() }),
    3 SetUser(UserSpec {
        name: d.text(),
        password: d.flag().then(|| d.text()),
        roles: d.list(|d| d.text()),
        sasl_digest: d.rarely(|d| d.key()),
        old_password: d.flag().then(|| OldPassword {
            password: d.text(),
            sasl_digest: d.rarely(|d| d.key()),
            since: d.u64(),
            expires_s: d.u64(),
            keep_s: d.u64(),
        }),
    }),
    1 EndSession(SessionEnd {
        user: d.text(),
        session: SessionId { expires_s: d.u64(), nonce: d.u64() },
        now_s: d.u64(),
    }),
    1 DeleteUser(d.text()),
    2 GrantRole(RoleBinding { user: d.text(), role: d.text() }),
    2 RevokeRole(RoleBinding { user: d.text(), role: d.text() }),
    1 AddRole(d.text()),
    3 SetRole(NewRole { name: d.text(), role: d.mostly(role) }),
    1 DeleteRole(d.text()),
    2 Permit(permission(d)),
    2 Forbid(revocation(d)),
    1 SetQuota(Quota { prefix: d.key(), keys: d.u64(), bytes: d.u64() }),
    1 RaiseSequenceOffset(d.u64()),
    1 ActivateAlarm(Alarm { member: d.id(2), kind: d.code(3) }),
    1 DeactivateAlarm(Alarm { member: d.id(2), kind: d.code(3) }),
    1 StartRestore(RestoreStart { prefix: d.text(), replaces_history: d.flag() }),
    1 EndRestore(d.text()),
    2 RestoreRun(RestoreRunStep {
        start: RestoreStart { prefix: d.text(), replaces_history: d.flag() },
        id: d.id(3),
        is_complete: d.flag().then(|| d.flag()),
    }),
    2 Atomic(AtomicChanges { options: d.mostly(options), changes: changes(d) })
}

variants! { FollowCommand, d:
    2 Set(following(d)),
    1 AdoptIdentity(RequestIdentity {
        version: d.u64(),
        seal_key: d.key(),
        incarnations: d.list(|d| (d.text(), d.u64())).into_iter().collect(),
    }),
    1 Advance(d.u64()),
    1 CopyAccounts(AccountChanges { changes: changes(d) })
}

fn changes(d: &mut StepChoices<'_>) -> Vec<ChangeEnvelope> {
    d.list(|d| ChangeEnvelope {
        change: Some(d.variant()),
    })
}

fn options(d: &mut StepChoices<'_>) -> ChangeOptions {
    ChangeOptions {
        must_exist: d.flag().then(|| d.flag()),
        keeps_roles: d.flag(),
        kept_limits: limits(d),
        if_passwords: d.rarely(|d| Some(d.u64())),
    }
}

fn limits(d: &mut StepChoices<'_>) -> Option<UserLimits> {
    d.flag().then(|| UserLimits {
        requests: d.u32(),
        watches: d.u32(),
        leases: d.u32(),
        bytes_per_s: d.u64(),
        scanned_bytes_per_s: d.u64(),
        expensive_requests: d.u32(),
        connections: d.u32(),
    })
}

fn role(d: &mut StepChoices<'_>) -> Role {
    Role {
        permissions: d.list(permission),
        duty: d.code(4),
        limits: limits(d),
        compact: d.flag().then(|| d.flag()),
    }
}

fn revocation(d: &mut StepChoices<'_>) -> PermissionRevocation {
    let (key, range_end) = match d.one_in(4) {
        true => (d.key(), d.key()),
        false => ("/a/".into(), "/a0".into()),
    };
    PermissionRevocation {
        role: d.text(),
        key,
        range_end,
    }
}

fn permission(d: &mut StepChoices<'_>) -> Permission {
    let PermissionRevocation {
        role,
        key,
        range_end,
    } = revocation(d);
    Permission {
        role,
        key,
        range_end,
        access: d.code(3),
    }
}

fn following(d: &mut StepChoices<'_>) -> Following {
    Following {
        serial: d.id(2),
        driver: d.id(1),
        is_active: !d.one_in(4),
        hides_data: d.flag(),
        refusal: d.text(),
        switched_at: d.u64(),
        state: d.key(),
    }
}
