//! History holds in the catalog.

use caucus_api::holds::{HistoryHolds, HoldCommand, HoldRefusal, NewHold};
use caucus_ring::FormatLevel;

use super::{apply, grouped, registered};
use crate::catalog::{Command, Refusal};

const LEVEL: u32 = FormatLevel::HoldsAndFollowing.number();

#[test]
fn a_new_cluster_has_holds_until_they_are_disabled() {
    let mut catalog = registered();
    apply(&mut catalog, Command::RaiseLevel(LEVEL));
    assert!(catalog.holds().unwrap().is_enabled);
    apply(&mut catalog, Command::Holds(HoldCommand::Enable(false)));
    apply(&mut catalog, Command::RaiseLevel(LEVEL));
    assert!(!catalog.holds().unwrap().is_enabled);
}

#[test]
fn an_upgraded_cluster_stores_holds_only_after_the_operator_enables_them() {
    let enable = || Command::Holds(HoldCommand::Enable(true));
    let take = Command::Holds(HoldCommand::Take(NewHold {
        name: "a".to_owned(),
        revision: 7,
        ttl_s: 9,
    }));
    assert_eq!(
        take.encode(),
        b"\x82\x02\x09\x12\x07\x0a\x01a\x10\x07\x18\x09"
    );
    let (mut catalog, needed, level) = (grouped(), LEVEL, LEVEL - 1);
    apply(&mut catalog, Command::RaiseLevel(level));
    let refused = apply(&mut catalog, enable()).answer;
    assert_eq!(refused, Err(Refusal::Level { needed, level }));

    apply(&mut catalog, Command::RaiseLevel(LEVEL));
    assert_eq!(catalog.holds(), Some(&HistoryHolds::default()));
    let refused = apply(&mut catalog, take.clone()).answer;
    assert_eq!(refused, Err(Refusal::Hold(HoldRefusal::Disabled)));

    let before = catalog.encode();
    for command in [enable(), take] {
        assert!(apply(&mut catalog, command).answer.is_ok());
    }
    let field = b"\xe2\x01\x11\x08\x01\x2a\x0b\x0a\x01a\x10\x07\x18\x09\x20\x09\x28\x01\x30\x01";
    assert_eq!(catalog.encode(), [&before[..], field].concat());
}
