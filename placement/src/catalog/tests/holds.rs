//! History holds in the catalog.

use std::time::Duration;

use caucus_api::holds::{HistoryHolds, HoldCommand, HoldRefusal, NewHold, RetentionTick};
use caucus_ring::Revision;

use super::{apply, grouped, registered};
use crate::catalog::{Catalog, Command, Refusal};

const LEVEL: u32 = 12;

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
    let refused = apply(&mut catalog, enable()).response;
    assert_eq!(refused, Err(Refusal::Level { needed, level }));

    apply(&mut catalog, Command::RaiseLevel(LEVEL));
    assert_eq!(catalog.holds(), Some(&HistoryHolds::default()));
    let refused = apply(&mut catalog, take.clone()).response;
    assert_eq!(refused, Err(Refusal::Hold(HoldRefusal::Disabled)));

    let before = catalog.encode();
    for command in [enable(), take] {
        assert!(apply(&mut catalog, command).response.is_ok());
    }
    let field = b"\xe2\x01\x11\x08\x01\x2a\x0b\x0a\x01a\x10\x07\x18\x09\x20\x09\x28\x01\x30\x01";
    assert_eq!(catalog.encode(), [&before[..], field].concat());
}

#[test]
fn a_catalog_of_level_13_stores_the_retention_clock_only_after_finalization() {
    let tick = |from_ms, revision| {
        Command::Holds(HoldCommand::Tick(RetentionTick {
            from_ms,
            elapsed_ms: 100,
            revision,
        }))
    };
    let pinned = b"\x82\x02\x08\x5a\x06\x08\x64\x10\x64\x18\x09";
    assert_eq!(tick(100, 9).encode(), pinned);
    let reopen = |catalog: &Catalog| Catalog::decode(&catalog.encode(), Revision(0)).unwrap();
    let (mut catalog, needed, level) = (grouped(), 14, 13);
    apply(&mut catalog, Command::RaiseLevel(level));
    let before = catalog.encode();
    let refused = apply(&mut catalog, tick(0, 7)).response;
    assert_eq!(refused, Err(Refusal::Level { needed, level }));
    assert_eq!(catalog.encode(), before);

    let mut catalog = reopen(&catalog);
    assert_eq!(catalog.holds().unwrap().clock_ms(), 0);
    for command in [Command::RaiseLevel(needed), tick(0, 7), tick(100, 9)] {
        assert!(apply(&mut catalog, command).response.is_ok());
        catalog = reopen(&catalog);
    }
    let holds = catalog.holds().unwrap();
    let samples = b"\x52\x04\x08\x07\x10\x64\x52\x05\x08\x09\x10\xc8\x01";
    assert_eq!(prost::Message::encode_to_vec(holds), samples);
    let older = [0, 100, 101].map(|ms| holds.revision_older_than(Duration::from_millis(ms)));
    assert_eq!(older, [9, 7, 0]);
}
