use bytes::Bytes;
use caucus_planted::NameProfile;
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;

use super::*;

fn named(name: &str) -> NewUser {
    NewUser {
        name: name.to_owned(),
        password: "hash".to_owned(),
    }
}

fn role_of(user: &str, role: &str) -> RoleBinding {
    RoleBinding {
        user: user.to_owned(),
        role: role.to_owned(),
    }
}

/// Returns accounts with a `root` user and authentication enabled.
fn guarded() -> Accounts {
    let mut accounts = Accounts::default();
    let first = [
        Change::AddUser(named(ROOT)),
        Change::GrantRole(role_of(ROOT, ROOT)),
        Change::EnableAuth("secret".into()),
    ];
    for change in first {
        assert_eq!(accounts.apply(change), Ok(true));
    }
    accounts
}

#[test]
fn root_cannot_be_locked_out() {
    let mut accounts = Accounts::default();
    let on = || Change::EnableAuth("secret".into());
    assert_eq!(accounts.apply(on()), Err(AccountRefusal::NoRootUser));
    accounts.apply(Change::AddUser(named(ROOT))).unwrap();
    assert_eq!(accounts.apply(on()), Err(AccountRefusal::NoRootRole));
    let mut accounts = guarded();
    let bare = UserSpec {
        name: ROOT.to_owned(),
        ..UserSpec::default()
    };
    for change in [
        Change::DeleteUser(ROOT.to_owned()),
        Change::RevokeRole(role_of(ROOT, ROOT)),
        Change::SetUser(bare.clone()),
    ] {
        assert_eq!(accounts.apply(change), Err(AccountRefusal::RootRequired));
    }
    assert_eq!(accounts.apply(Change::DisableAuth(())), Ok(true));
    assert_eq!(accounts.apply(Change::SetUser(bare)), Ok(true));
}

#[test]
fn sasl_credential_lasts_until_the_password_changes() {
    let set = |password: Option<&str>, sasl_digest: &'static str| {
        Change::SetUser(UserSpec {
            name: "ann".to_owned(),
            password: password.map(str::to_owned),
            roles: Vec::new(),
            sasl_digest: sasl_digest.into(),
            old_password: None,
        })
    };
    for (change, expected) in [
        (set(None, ""), "digest"),
        (Change::GrantRole(role_of("ann", ROOT)), "digest"),
        (set(Some("new"), "other"), "other"),
        (set(Some("new"), ""), ""),
        (Change::SetPassword(named("ann")), ""),
    ] {
        let mut accounts = Accounts::default();
        accounts.apply(set(Some("old"), "digest")).unwrap();
        accounts.apply(change).unwrap();
        let stored = Accounts::read(accounts.records(0).into_iter()).unwrap();
        assert_eq!(stored.user("ann").unwrap().sasl_digest, expected);
    }
}

#[test]
fn strictest_role_limit_applies_except_to_root() {
    let mut accounts = guarded();
    let limits = |requests, watches| UserLimits {
        requests,
        watches,
        leases: 0,
        bytes_per_s: u64::from(requests),
        scanned_bytes_per_s: u64::from(watches),
        expensive_requests: requests,
        connections: watches,
    };
    accounts.apply(Change::AddUser(named("a"))).unwrap();
    for (name, limits) in [
        ("x", limits(5, 0)),
        ("y", limits(3, 7)),
        ("z", limits(0, 9)),
    ] {
        let role = Role {
            limits: Some(limits),
            ..Role::default()
        };
        let role = NewRole {
            name: name.to_owned(),
            role: Some(role),
        };
        accounts.apply(Change::SetRole(role)).unwrap();
        for user in ["a", ROOT] {
            let granted = Change::GrantRole(role_of(user, name));
            accounts.apply(granted).unwrap();
        }
    }
    assert_eq!(accounts.permissions_of("a").unwrap().limits(), limits(3, 7));
    assert_eq!(
        accounts.permissions_of(ROOT).unwrap().limits(),
        limits(0, 0)
    );
}

#[test]
fn quota_is_set_replaced_and_removed() {
    let mut accounts = Accounts::default();
    let mut set = |prefix: &'static str, keys| {
        let quota = Quota {
            prefix: prefix.into(),
            keys,
            bytes: 0,
        };
        let changed = accounts.apply(Change::SetQuota(quota));
        let quotas = accounts.quotas().iter().map(|quota| quota.keys);
        (changed, quotas.collect::<Vec<u64>>())
    };
    assert_eq!(set("/b/", 5), (Ok(true), vec![5]));
    assert_eq!(set("/a/", 6), (Ok(true), vec![6, 5]));
    assert_eq!(set("/b/", 5), (Ok(false), vec![6, 5]));
    assert_eq!(set("/b/", 7), (Ok(true), vec![6, 7]));
    assert_eq!(set("/b/", 0), (Ok(true), vec![6]));
    assert_eq!(set("/b/", 0), (Ok(false), vec![6]));
}

#[test]
fn deleting_a_role_revokes_it_from_all_users() {
    let mut accounts = guarded();
    accounts.apply(Change::AddRole("r".to_owned())).unwrap();
    for user in ["a", "b", "c"] {
        accounts.apply(Change::AddUser(named(user))).unwrap();
        accounts
            .apply(Change::GrantRole(role_of(user, "r")))
            .unwrap();
    }
    let before = accounts.version();
    accounts.apply(Change::DeleteRole("r".to_owned())).unwrap();
    assert_eq!(accounts.version(), before + 1);
    assert!(
        accounts
            .all_users()
            .all(|(_, user)| !user.roles.contains(&"r".to_owned()))
    );
    let again = accounts.apply(Change::GrantRole(role_of("a", "r")));
    assert_eq!(again, Err(AccountRefusal::NoRole));
}

#[test]
fn password_change_invalidates_older_tokens() {
    let mut accounts = guarded();
    accounts.apply(Change::AddUser(named("a"))).unwrap();
    let since = accounts.user("a").unwrap().since;
    accounts.apply(Change::SetPassword(named("a"))).unwrap();
    let later = accounts.user("a").unwrap().since;
    assert!(later > since);
    accounts.apply(Change::DeleteUser("a".to_owned())).unwrap();
    accounts.apply(Change::AddUser(named("a"))).unwrap();
    assert!(accounts.user("a").unwrap().since > later);
}

#[test]
fn debug_output_omits_secrets() {
    let mut accounts = guarded();
    accounts.apply(Change::AddUser(named("a"))).unwrap();
    let change = ChangeEnvelope {
        change: Some(Change::AddUser(named("a"))),
    };
    let shown = format!(
        "{accounts:?} {change:?} {:?} {:?}",
        accounts.delta(0),
        named("b")
    );
    assert!(
        !shown.contains("hash") && !shown.contains("secret"),
        "{shown}"
    );
}

/// Field tags and enum numbers are persisted in logs and on disk, so they must never change.
#[test]
fn change_encoding_is_stable() {
    let permit = Permission::below("r", b"/a/", Access::ReadWrite);
    let changing = |change| {
        ChangeEnvelope {
            change: Some(change),
        }
        .encode_to_vec()
    };
    assert_eq!(
        changing(Change::AddUser(named("a"))),
        b"\x1a\x09\x0a\x01a\x12\x04hash"
    );
    assert_eq!(
        changing(Change::Permit(permit)),
        b"\x62\x0f\x0a\x01r\x12\x03/a/\x1a\x03/a0\x20\x02"
    );
    assert_eq!(state::bucket_of("root"), 55);
}

fn name() -> impl Strategy<Value = String> {
    let mut names = NameProfile::ACCOUNT.texts(1, 2);
    names.push(ROOT.to_owned());
    prop::sample::select(names)
}

/// Returns the bounds of ranges. The empty bound and a zero byte have special meanings.
fn bounds(seed: u64) -> Vec<Bytes> {
    let names = NameProfile::KEY.names(seed, 10).into_iter();
    names.chain([vec![], vec![0]]).map(Bytes::from).collect()
}

fn permission(seed: u64) -> impl Strategy<Value = Permission> {
    let key = || prop::sample::select(bounds(seed));
    (name(), key(), key(), 0..3).prop_map(|(role, key, range_end, access)| Permission {
        role,
        key,
        range_end,
        access,
    })
}

fn change() -> impl Strategy<Value = Change> {
    let both = || (name(), name()).prop_map(|(user, role)| RoleBinding { user, role });
    prop_oneof![
        1 => name().prop_map(|name| Change::AddUser(named(&name))),
        1 => name().prop_map(Change::DeleteUser),
        1 => name().prop_map(Change::AddRole),
        1 => name().prop_map(Change::DeleteRole),
        1 => both().prop_map(Change::GrantRole),
        1 => both().prop_map(Change::RevokeRole),
        1 => Just(Change::EnableAuth("s".into())),
        1 => Just(Change::DisableAuth(())),
        4 => permission(1).prop_map(Change::Permit),
    ]
}

/// Returns each bound and its successor. Any other key has the same permissions as the nearest of them below it.
fn keys(seed: u64) -> Vec<Bytes> {
    let pair = |bound: Bytes| [Bytes::from([&bound[..], b"\0"].concat()), bound];
    let keys = bounds(seed).into_iter().flat_map(pair);
    keys.filter(|key| !key.is_empty()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(24),
        failure_persistence: None,
        ..ProptestConfig::with_cases(128)
    })]

    /// A range is accessible exactly if some permission covers each of its keys.
    #[test]
    fn effective_permissions_match_granted_permissions(
        (seed, permissions) in any::<u64>().prop_flat_map(|seed| (Just(seed), vec(permission(seed), 0..6))),
    ) {
        let (keys, bounds) = (keys(seed), bounds(seed));
        let mut accounts = guarded();
        accounts.apply(Change::AddUser(named("u"))).unwrap();
        accounts.apply(Change::AddRole("r".to_owned())).unwrap();
        accounts.apply(Change::GrantRole(role_of("u", "r"))).unwrap();
        let mut taken = Vec::new();
        for permission in permissions {
            let permission = Permission { role: "r".to_owned(), ..permission };
            let is_taken = accounts.apply(Change::Permit(permission.clone())).is_ok();
            if is_taken {
                taken.retain(|known: &Permission| (&known.key, &known.range_end) != (&permission.key, &permission.range_end));
                taken.push(permission);
            }
        }
        let effective_permissions = accounts.permissions_of("u").unwrap();
        let has = |access: Access, key: &Bytes| taken.iter().any(|permission| {
            let is_in = match &permission.range_end[..] {
                [] => permission.key == key,
                [0] => permission.key <= key,
                end => permission.key <= key && key[..] < *end,
            };
            is_in && (permission.access() == access || permission.access() == Access::ReadWrite)
        });
        for access in [Access::Read, Access::Write] {
            for key in &keys {
                prop_assert_eq!(effective_permissions.may(access, key), has(access, key), "{:?}", key);
            }
            for (start, end) in bounds.iter().flat_map(|start| bounds.iter().map(move |end| (start, end))) {
                let within = Vec::from_iter(keys.iter().filter(|key| *key >= start && (end.is_empty() || *key < end)));
                if !within.is_empty() {
                    let all = within.into_iter().all(|key| has(access, key));
                    prop_assert_eq!(effective_permissions.may_all(access, start, end), all, "{:?} {:?}", start, end);
                }
            }
        }
    }

    /// Applying deltas and decoding the stored records both reproduce the accounts.
    #[test]
    fn deltas_and_records_reproduce_the_state(changes in vec(change(), 1..30), hears in vec(any::<bool>(), 30)) {
        let (mut accounts, mut received) = (Accounts::default(), Accounts::default());
        let mut stored = std::collections::BTreeMap::new();
        for (change, hears) in changes.into_iter().zip(hears) {
            let before = accounts.clone();
            let cached = accounts.apply(change);
            prop_assert_eq!(accounts != before, cached == Ok(true));
            prop_assert_eq!(accounts.version() > before.version(), cached == Ok(true));
            stored.extend(accounts.records(before.version()));
            if hears {
                let delta = accounts.delta(received.version()).encode_to_vec();
                received.take(AccountsDelta::decode(&delta[..]).unwrap());
                prop_assert_eq!(&received, &accounts);
            }
        }
        prop_assert_eq!(Accounts::read(stored.into_iter()).unwrap(), accounts);
    }
}

/// A role as format level 5 stores it: write permission on the key `a`.
const LEGACY_WRITER: &[u8] = b"\x0a\x05\x12\x01a\x20\x01";

fn set_role(name: &str, role: Role) -> Change {
    Change::SetRole(NewRole {
        name: name.to_owned(),
        role: Some(role),
    })
}

/// Whether a user with only this role may compact.
fn compacts(accounts: &Accounts, role: &str) -> bool {
    let mut accounts = accounts.clone();
    accounts.apply(Change::AddUser(named("u"))).unwrap();
    accounts
        .apply(Change::GrantRole(role_of("u", role)))
        .unwrap();
    accounts.permissions_of("u").unwrap().compacts()
}

#[test]
fn legacy_roles_keep_compaction_and_no_role_gains_it_implicitly() {
    let writer = Role::decode(LEGACY_WRITER).unwrap();
    let explicit = |compact| Role {
        compact: Some(compact),
        ..writer.clone()
    };
    let rules = AccountRules {
        records_privileges: false,
        ..AccountRules::CURRENT
    };
    let mut legacy = guarded();
    for change in [
        // An older replica drops the field, so this one must drop it too.
        set_role("writer", explicit(false)),
        Change::AddRole("reader".to_owned()),
    ] {
        legacy.apply_under(rules, change).unwrap();
    }
    assert_eq!(
        legacy.role("writer").unwrap().encode_to_vec(),
        LEGACY_WRITER
    );

    let mut accounts = Accounts::read(legacy.records(0).into_iter()).unwrap();
    assert!(compacts(&accounts, "writer") && compacts(&accounts, ROOT));
    assert!(!compacts(&accounts, "reader"));
    let permit = |role| Change::Permit(Permission::below(role, b"/x/", Access::Write));
    let admin = Role {
        duty: ClusterPrivilege::Admin as i32,
        ..Role::default()
    };
    for (change, role, expected) in [
        (permit("reader"), "reader", false),
        (set_role("writer", writer.clone()), "writer", true),
        (permit("writer"), "writer", true),
        (set_role("writer", explicit(false)), "writer", false),
        (set_role("new", writer.clone()), "new", false),
        (set_role("new", explicit(true)), "new", true),
        (set_role("new", Role::default()), "new", true),
        (set_role("admin", admin), "admin", true),
    ] {
        accounts.apply(change.clone()).unwrap();
        accounts = Accounts::read(accounts.records(0).into_iter()).unwrap();
        assert_eq!(compacts(&accounts, role), expected, "{change:?}");
    }
}
