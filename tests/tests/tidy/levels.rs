//! Only the replay rules of the two state machines know the format levels below the floor.

use caucus_ring::FormatLevel;
use caucus_tests::sources;

use crate::assert_none;

const REPLAY_RULES: [&str; 2] = [
    "placement/src/catalog/replay.rs",
    "shard/state/src/machine/replay.rs",
];

/// The files that keep older clusters from serving. Elsewhere, a check of the floor is always true.
const FLOOR_CHECKS: [&str; 11] = [
    "deploy/caucus/doctor/src/cluster.rs",
    "deploy/caucus/hook/src/pre_upgrade.rs",
    "deploy/caucus/node/src/floor.rs",
    "deploy/caucus/node/src/running/provisional.rs",
    "deploy/caucus/server/src/identity.rs",
    "placement/src/controller.rs",
    "placement/src/floor.rs",
    "placement/src/requests.rs",
    "router/follow/src/standby/mod.rs",
    "router/node-client/src/maps.rs",
    "shard/foundation/ring/src/format_level.rs",
];

/// Whether a line of code or prose gives a format level below the floor, as in `level >= 12`, `has_level_13` or "format level 7".
fn names_old_level(line: &str) -> bool {
    const LEADS: [&str; 12] = [
        "format level ",
        "below level ",
        "from level ",
        "level_",
        "level: ",
        "level = ",
        "level == ",
        "level != ",
        "level < ",
        "level <= ",
        "level > ",
        "level >= ",
    ];
    let line = line.to_ascii_lowercase();
    let mut rests = LEADS.iter().flat_map(|lead| line.split(lead).skip(1));
    rests.any(|rest| {
        let digits = rest.split(|c: char| !c.is_ascii_digit()).next();
        let number = digits.and_then(|digits| digits.parse().ok());
        // A message has the level 0 if the field is absent.
        number.is_some_and(|number| (1..FormatLevel::FLOOR.number()).contains(&number))
    })
}

/// Returns the path and the code of each Rust file of the product, without its tests.
fn product_code() -> impl Iterator<Item = (String, String)> {
    let sources = sources::rust().into_iter();
    sources
        // The levels of the engine are those of RocksDB.
        .filter(|source| {
            !source.path.contains("tests") && !source.path.starts_with("shard/engine/")
        })
        .map(|mut source| {
            let tests = source.text.find("#[cfg(test)]\nmod tests {");
            source.text.truncate(tests.unwrap_or(source.text.len()));
            (source.path, source.text)
        })
}

#[test]
fn only_the_replay_rules_name_old_levels() {
    let mut found = Vec::new();
    for (path, code) in product_code().filter(|(path, _)| !REPLAY_RULES.contains(&path.as_str())) {
        let lines = code.lines().zip(1..);
        let old = lines.filter(|(line, _)| names_old_level(line));
        found.extend(old.map(|(_, number)| format!("{path}:{number}")));
    }
    assert_none("use a named rule of `replay.rs` in", &found);
}

#[test]
fn serving_code_does_not_check_the_floor() {
    let names = [
        "FormatLevel::FLOOR".to_owned(),
        format!("FormatLevel::{:?}", FormatLevel::FLOOR),
    ];
    let checking = product_code().filter(|(_, code)| names.iter().any(|name| code.contains(name)));
    let mut found = Vec::from_iter(checking.map(|(path, _)| path));
    found.retain(|path| !FLOOR_CHECKS.contains(&&**path) && !REPLAY_RULES.contains(&&**path));
    assert_none("no map is below the floor; delete the check in", &found);
}

#[test]
fn old_levels_are_recognized() {
    assert!(names_old_level("if batch.level >= 13 {"));
    assert!(names_old_level("fn has_level_12()"));
    assert!(names_old_level("/// Requires format level 7."));
    assert!(!names_old_level("level: 0,"));
    assert!(!names_old_level("/// From format level 140 on."));
}
