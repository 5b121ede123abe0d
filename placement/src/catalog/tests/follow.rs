//! The catalog of a cluster that follows another store.

use bytes::Bytes;
use caucus_accounts::{
    AccountChanges, Accounts, Change as AccountsChange, ChangeEnvelope, FollowCommand,
    FollowEnvelope, Following, RoleBinding, UserSpec,
};
use caucus_api::recovery::CatalogRecovery;
use caucus_ring::{GroupId, PlannedMove, Revision};
use prost::Message;

use super::{grouped, vnodes};
use crate::catalog::{Catalog, Command, Refusal, SetRules, SplitCommand};

const LEVEL: u32 = 12;

fn run(catalog: &mut Catalog, command: Command) -> Result<(), Refusal> {
    let before = catalog.clone();
    let response = catalog
        .apply(Command::decode(&command.encode()).unwrap())
        .response;
    assert!(response.is_ok() || *catalog == before, "{response:?}");
    response.map(drop)
}

fn follow(driver: u64, command: FollowCommand) -> Command {
    let command = Some(command);
    Command::Follow(FollowEnvelope { driver, command })
}

fn set(serial: u64, driver: u64, is_active: bool) -> Command {
    let record = Following {
        serial,
        driver,
        is_active,
        ..Following::default()
    };
    follow(0, FollowCommand::Set(record))
}

fn copy(driver: u64, changes: Vec<AccountsChange>) -> Command {
    let changes = changes.into_iter().map(Some);
    let changes = changes.map(|change| ChangeEnvelope { change }).collect();
    follow(
        driver,
        FollowCommand::CopyAccounts(AccountChanges { changes }),
    )
}

fn begin_move() -> Command {
    Command::BeginMove(PlannedMove {
        from: GroupId(1),
        to: GroupId(2),
        vnodes: vnodes(0..1),
    })
}

/// Returns a catalog with active groups and the ceiling 7.
fn settled() -> Catalog {
    let mut catalog = grouped();
    run(&mut catalog, Command::ActivateGroup(GroupId(2))).unwrap();
    run(&mut catalog, Command::RaiseLevel(LEVEL)).unwrap();
    run(&mut catalog, Command::RaiseCeiling(Revision(7))).unwrap();
    catalog
}

#[test]
fn following_needs_level_12_and_settled_groups() {
    let (mut catalog, needed, level) = (grouped(), LEVEL, LEVEL - 1);
    run(&mut catalog, Command::RaiseLevel(level)).unwrap();
    let refused = run(&mut catalog, set(1, 0, true));
    assert_eq!(refused, Err(Refusal::Level { needed, level }));
    run(&mut catalog, Command::RaiseLevel(LEVEL)).unwrap();
    assert_eq!(run(&mut catalog, set(1, 0, true)), Err(Refusal::Unsettled));

    let mut catalog = settled();
    run(&mut catalog, begin_move()).unwrap();
    assert_eq!(run(&mut catalog, set(1, 0, true)), Err(Refusal::Unsettled));
}

#[test]
fn a_follower_refuses_the_commands_that_need_revisions() {
    let mut catalog = settled();
    let epoch = catalog.epoch();
    run(&mut catalog, set(1, 0, true)).unwrap();
    assert!(catalog.epoch() > epoch);
    let rules = SetRules {
        expected_version: 0,
        entries: Vec::new(),
    };
    for command in [
        Command::RaiseCeiling(Revision(8)),
        begin_move(),
        Command::Split(SplitCommand::SetAuto(true)),
        Command::SetRules(rules),
    ] {
        assert_eq!(run(&mut catalog, command), Err(Refusal::Following));
    }
    run(&mut catalog, set(2, 0, false)).unwrap();
    run(&mut catalog, begin_move()).unwrap();
}

#[test]
fn only_the_current_driver_raises_the_frontier() {
    let advance = |driver, to| follow(driver, FollowCommand::Advance(to));
    let mut catalog = settled();
    assert_eq!(run(&mut catalog, advance(0, 8)), Err(Refusal::Superseded));
    run(&mut catalog, set(1, 1, true)).unwrap();
    run(&mut catalog, advance(1, 20)).unwrap();
    run(&mut catalog, advance(1, 15)).unwrap();
    run(&mut catalog, set(2, 2, true)).unwrap();
    for stale in [advance(1, 30), copy(1, Vec::new())] {
        assert_eq!(run(&mut catalog, stale), Err(Refusal::Superseded));
    }
    assert_eq!(catalog.accounts().following().switched_at, 7);
    run(&mut catalog, set(3, 2, false)).unwrap();
    assert_eq!(run(&mut catalog, advance(2, 30)), Err(Refusal::Superseded));
    assert_eq!(catalog.ceiling(), Revision(20));
    assert_eq!(catalog.accounts().following().switched_at, 20);
}

#[test]
fn the_record_changes_only_from_its_predecessor() {
    let mut catalog = settled();
    run(&mut catalog, set(1, 1, true)).unwrap();
    let before = catalog.clone();
    run(&mut catalog, set(1, 1, true)).unwrap();
    assert_eq!(catalog, before, "a repetition");
    for other in [set(1, 1, false), set(3, 1, false)] {
        assert_eq!(run(&mut catalog, other), Err(Refusal::Superseded));
    }
}

#[test]
fn copied_accounts_apply_together_or_not_at_all() {
    let mut catalog = settled();
    run(&mut catalog, set(1, 1, true)).unwrap();
    let add = AccountsChange::AddRole("reader".to_owned());
    let grant = AccountsChange::GrantRole(RoleBinding {
        user: "absent".to_owned(),
        role: "reader".to_owned(),
    });
    assert!(run(&mut catalog, copy(1, vec![add.clone(), grant])).is_err());
    run(&mut catalog, copy(1, vec![add])).unwrap();
    assert!(catalog.accounts().roles().contains(&"reader"));
}

#[test]
fn only_users_copied_from_level_13_have_an_incarnation() {
    let incarnation = |catalog: &mut Catalog, name: &str| {
        let user = UserSpec {
            name: name.to_owned(),
            password: Some("hash".to_owned()),
            ..UserSpec::default()
        };
        run(catalog, copy(1, vec![AccountsChange::SetUser(user)])).unwrap();
        catalog.accounts().user(name).unwrap().incarnation
    };
    let mut catalog = settled();
    run(&mut catalog, set(1, 1, true)).unwrap();
    assert_eq!(incarnation(&mut catalog, "ann"), 0);
    run(&mut catalog, Command::RaiseLevel(LEVEL + 1)).unwrap();
    assert_eq!(incarnation(&mut catalog, "ann"), 0);
    let first = incarnation(&mut catalog, "bob");
    assert_ne!(first, 0);
    assert_eq!(incarnation(&mut catalog, "bob"), first);
}

#[test]
fn a_survivor_that_missed_the_demotion_adopts_its_ceiling() {
    let (mut survivor, mut lost) = (settled(), settled());
    run(&mut lost, Command::RaiseCeiling(Revision(500))).unwrap();
    run(&mut lost, set(1, 1, true)).unwrap();
    let outcome = survivor.apply(Command::Recover(CatalogRecovery {
        accounts: lost.accounts().delta(0).encode_to_vec().into(),
        ..CatalogRecovery::default()
    }));
    assert!(outcome.response.is_ok() && outcome.changed.ceiling);
    assert_eq!(survivor.ceiling(), Revision(500));
}

/// Recovers the placement group with the map of another catalog, and reloads the result.
fn recover_from(survivor: &mut Catalog, newest: &Catalog) {
    let recovery = CatalogRecovery {
        map: newest.cluster_map().unwrap().encode().into(),
        ..CatalogRecovery::default()
    };
    run(survivor, Command::Recover(recovery)).unwrap();
    let loaded = Catalog::decode(&survivor.encode(), survivor.ceiling()).unwrap();
    *survivor = loaded.with_accounts(survivor.accounts().clone());
}

#[test]
fn a_survivor_that_missed_the_reinstatement_skips_revisions_from_level_13() {
    for (level, ceiling) in [(LEVEL, 7), (LEVEL + 1, 7 + (1 << 40))] {
        let mut catalog = settled();
        run(&mut catalog, Command::RaiseLevel(level)).unwrap();
        run(&mut catalog, set(1, 1, true)).unwrap();
        let newest = catalog.clone();
        recover_from(&mut catalog, &newest);
        assert!(run(&mut catalog, set(9, 1, false)).is_err());
        assert_eq!(catalog.ceiling(), Revision(7));
        for (serial, is_active) in [(2, false), (3, true), (4, false)] {
            run(&mut catalog, set(serial, 1, is_active)).unwrap();
            assert_eq!(catalog.ceiling(), Revision(ceiling));
            assert_eq!(catalog.accounts().following().switched_at, ceiling);
        }
    }
}

#[test]
fn a_deferred_skip_stops_at_the_proposed_limit() {
    let mut catalog = settled();
    run(&mut catalog, Command::RaiseLevel(LEVEL + 1)).unwrap();
    run(&mut catalog, set(1, 1, true)).unwrap();
    let newest = catalog.clone();
    recover_from(&mut catalog, &newest);
    let record = Following {
        serial: 2,
        switched_at: 900,
        ..Following::default()
    };
    run(&mut catalog, follow(0, FollowCommand::Set(record))).unwrap();
    assert_eq!(catalog.ceiling(), Revision(900));
}

#[test]
fn a_survivor_adopts_the_replication_factor_from_level_13() {
    for (level, factor) in [(LEVEL, 3), (LEVEL + 1, 2)] {
        let mut survivor = settled();
        run(&mut survivor, Command::RaiseLevel(level)).unwrap();
        let mut newest = survivor.clone();
        run(&mut newest, Command::SetReplication(2)).unwrap();
        recover_from(&mut survivor, &newest);
        assert_eq!(survivor.settings().unwrap().replication, factor);
    }
}

#[test]
fn the_commands_and_the_record_keep_their_bytes() {
    let advance = follow(2, FollowCommand::Advance(9));
    assert_eq!(advance.encode(), b"\x8a\x02\x04\x08\x02\x18\x09");
    let changes = vec![ChangeEnvelope { change: None }];
    let accounts = follow(2, FollowCommand::CopyAccounts(AccountChanges { changes }));
    assert_eq!(accounts.encode(), b"\x8a\x02\x06\x08\x02\x22\x02\x0a\x00");

    let record = Following {
        serial: 1,
        driver: 2,
        is_active: true,
        hides_data: true,
        refusal: "r".to_owned(),
        switched_at: 7,
        state: Bytes::from_static(b"s"),
    };
    let bytes = &b"\x08\x01\x10\x02\x18\x01\x20\x01\x2a\x01r\x30\x07\x3a\x01s"[..];
    let command = follow(0, FollowCommand::Set(record.clone()));
    assert_eq!(
        command.encode(),
        [&b"\x8a\x02\x12\x12\x10"[..], bytes].concat()
    );
    let mut catalog = settled();
    run(&mut catalog, command).unwrap();
    let header = [&b"\x08\x01\x8a\x05\x10"[..], bytes].concat();
    let stored = [(0, Bytes::from(header))];
    assert_eq!(catalog.accounts().records(0), stored);
    let read = Accounts::read(stored.into_iter()).unwrap();
    assert_eq!(read.following(), &record);
}

#[test]
fn only_the_driver_adopts_an_identity_and_only_from_level_13() {
    let (mut catalog, needed, level) = (settled(), LEVEL + 1, LEVEL);
    let adopt = |driver| follow(driver, FollowCommand::AdoptIdentity(Default::default()));
    run(&mut catalog, set(1, 2, true)).unwrap();
    assert_eq!(
        run(&mut catalog, adopt(2)),
        Err(Refusal::Level { needed, level })
    );
    run(&mut catalog, Command::RaiseLevel(needed)).unwrap();
    assert_eq!(run(&mut catalog, adopt(1)), Err(Refusal::Superseded));
    assert_eq!(run(&mut catalog, adopt(2)), Ok(()));
}
