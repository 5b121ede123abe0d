//! Golden encodings, which are persisted in logs and on disk. If one of these tests fails, fix the code and never the
//! expected bytes.

use caucus_ring::{GroupId, NodeId, PlannedMove, Revision, Roles, Rule, RuleEntry};

use super::*;

fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

fn check(command: Command, expected: &str) {
    assert_eq!(hex(&command.encode()), expected, "{command:?}");
    assert_eq!(Command::decode(&command.encode()), Ok(command));
}

fn entry(prefix: &str, rule: Rule) -> RuleEntry {
    RuleEntry {
        prefix: prefix.as_bytes().to_vec(),
        rule,
    }
}

#[test]
fn init_cluster() {
    let mut command = init();
    command.rules = vec![entry("/a/", Rule::Tag)];
    check(
        Command::InitCluster(command),
        "0a420a1f0a10010101010101010101010101010101011008180220032880d095ffbc311206080110\
         011801120608021002180112060803100318011a070a032f612f1004",
    );
}

#[test]
fn mark_times() {
    let mark = caucus_api::placement::TimeMark {
        revision: 7,
        since_s: 8,
        until_s: 9,
    };
    check(Command::MarkTimes(vec![mark]), "e203080a06080710081809");
}

#[test]
fn register_node() {
    let mut command = register(5, 6);
    command.roles = Roles {
        router: false,
        ..Roles::ALL
    };
    check(
        Command::RegisterNode(command.clone()),
        "122f0a1908051207686f7374363a311a07686f7374363a3222017a28061210060606060606060606\
         060606060606061802",
    );
    // The encoding of the first release.
    command.level = 1;
    check(
        Command::RegisterNode(command),
        "122d0a1908051207686f7374363a311a07686f7374363a3222017a28061210060606060606060606\
         06060606060606",
    );
}

#[test]
fn create_groups() {
    check(
        Command::CreateGroups(groups()),
        "1a420a1f08011206080410011801120608051002180112060806100318011a0300000f0a1f080212\
         06080710021801120608081003180112060809100118011a030000f0",
    );
}

#[test]
fn activate_group() {
    check(Command::ActivateGroup(GroupId(3)), "2003");
}

#[test]
fn set_rules() {
    let entries = vec![
        entry("/a/", Rule::Segments(3)),
        entry("/b/", Rule::Directory),
        entry("/c/", Rule::WholeKey),
        entry("/d/", Rule::Tag),
    ];
    check(
        Command::SetRules(SetRules {
            expected_version: 2,
            entries,
        }),
        "2a28080212090a032f612f1001180312070a032f622f100212070a032f632f100312070a032f642f\
         1004",
    );
}

#[test]
fn raise_ceiling() {
    check(Command::RaiseCeiling(Revision(1 << 40)), "30808080808020");
}

#[test]
fn level_2_commands() {
    let id = ChangeId {
        group: GroupId(1),
        number: 7,
    };
    let moved = ChangeReplicas {
        group: GroupId(1),
        to: Some(NodeId(4)),
        from: Some(NodeId(2)),
    };
    let retired = RetireGroup {
        group: GroupId(1),
        epoch: Epoch(7),
    };
    let vnodes = PlannedMove {
        from: GroupId(1),
        to: GroupId(2),
        vnodes: vnodes(0..3),
    };
    for (command, expected) in [
        (Command::RaiseLevel(2), "900102"),
        (Command::RaiseLevel(14), "90010e"),
        (Command::RaiseLevel(15), "a0020f"),
        (Command::ChangeReplicas(moved), "4a06080110041802"),
        (Command::UndoReplicas(id), "9a010408011007"),
        (Command::EndReplicas(id), "a2010408011007"),
        (Command::EndRebuild(id), "9a020408011007"),
        (
            Command::ChangeNode(NodeId(4), NodeChange::Drain),
            "420408041001",
        ),
        (
            Command::ChangeNode(NodeId(4), NodeChange::Add),
            "420408041002",
        ),
        (
            Command::ChangeNode(NodeId(4), NodeChange::Remove),
            "420408041003",
        ),
        (
            Command::ChangeNode(NodeId(4), NodeChange::Replace(NodeId(5))),
            "4206080410041805",
        ),
        (
            Command::Plan(Plan {
                epoch: Epoch(7),
                moves: vec![vnodes.clone()],
            }),
            "c2010d08071209100118022203000007",
        ),
        (Command::BeginMove(vnodes), "5209100118022203000007"),
        (Command::StepMove(7, MoveStep::Flip), "5a0408071001"),
        (Command::EmptyGroup(GroupId(1), true), "aa010408011001"),
        (Command::Pause(true), "b00101"),
        (Command::RetireGroup(retired), "ba010408011007"),
    ] {
        check(command, expected);
    }
}

/// The fields of level 2 are encoded at the end, and a level 1 catalog has none of them.
#[test]
fn level_2_catalog() {
    let mut catalog = grouped();
    assert_eq!(catalog.pending().level, 1);
    for command in [
        Command::RaiseLevel(2),
        Command::RegisterNode(register(4, 4)),
        Command::RegisterNode(register(5, 5)),
        Command::ChangeNode(NodeId(5), NodeChange::Remove),
        Command::ChangeNode(NodeId(1), NodeChange::Drain),
        Command::ChangeReplicas(ChangeReplicas {
            group: GroupId(1),
            to: Some(NodeId(4)),
            from: Some(NodeId(2)),
        }),
    ] {
        apply(&mut catalog, command).response.unwrap();
    }
    let bytes = hex(&catalog.encode());
    let added = "7a0808011001180a20058001028a0101019001019a010105";
    assert!(bytes.ends_with(added), "{bytes}");
}

#[test]
fn the_whole_catalog() {
    let catalog = grouped();
    assert_eq!(
        hex(&catalog.encode()),
        "0806121f0a10010101010101010101010101010101011008180220032880d095ffbc311a00222d0a\
         1908011207686f7374313a311a07686f7374313a3222017a28071210010101010101010101010101\
         01010101222d0a1908021207686f7374323a311a07686f7374323a3222017a280712100202020202\
         0202020202020202020202222d0a1908031207686f7374333a311a07686f7374333a3222017a2807\
         1210030303030303030303030303030303032a1c080110021a060804100118011a06080510021801\
         1a060806100318012a1c080210011a060807100218011a060808100318011a060809100118013206\
         080110011801320608021002180132060803100318013a08010101010202020240044803500a"
    );
    assert_eq!(hex(&Catalog::new().encode()), "");
}

#[test]
fn corrupt_catalog_fails_to_decode() {
    let bytes = grouped().encode();
    assert!(Catalog::decode(&bytes, Revision(0)).is_ok());
    let cut = &bytes[..bytes.len() - 2];
    assert!(matches!(
        Catalog::decode(cut, Revision(0)),
        Err(DecodeError::Broken(_))
    ));
    assert!(Command::decode(&[]).is_err());
}

#[test]
fn a_raise_to_an_unknown_level_stops_the_replica() {
    let unknown = Command::RaiseLevel(caucus_ring::FormatLevel::LATEST.number() + 1);
    assert!(Command::decode(&unknown.encode()).is_err());
}
