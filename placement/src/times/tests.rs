//! Tests of the time table, its stored records and its queries.

use std::collections::BTreeMap;

use caucus_api::placement::{TimeMark, TimesQuery};
use proptest::prelude::*;

use super::TimeTable;
use super::query::select;
use super::table::MarkWrite;
use crate::time_recorder::PendingMarks;

/// The start of an hour.
const START: u64 = 1_800_000_000;

fn span(revision: u64, since_s: u64, until_s: u64) -> TimeMark {
    TimeMark {
        revision,
        since_s,
        until_s,
    }
}

fn exact(revision: u64, second: u64) -> TimeMark {
    span(revision, second, second)
}

/// Returns a table of these revisions and seconds.
fn table(marks: &[(u64, u64)]) -> TimeTable {
    let mut table = TimeTable::default();
    for (revision, second) in marks {
        table.append(exact(*revision, *second));
    }
    table
}

fn marks(table: &TimeTable) -> Vec<TimeMark> {
    table.slices().flatten().copied().collect()
}

#[test]
fn a_second_has_one_mark_and_repeated_marks_are_ignored() {
    let table = table(&[
        (1, START),
        (2, START),
        (5, START),
        (4, START + 9),
        (9, START + 1),
    ]);
    let expected = [span(1, 0, START), exact(5, START), exact(9, START + 1)];
    assert_eq!(marks(&table), expected);
}

#[test]
fn a_clock_that_steps_back_adds_no_revision_to_a_completed_second() {
    let now = START + 100;
    for behind in [now - 30, 5] {
        let table = table(&[
            (1, START),
            (5, now),
            (6, behind),
            (7, behind + 1),
            (8, now + 2),
        ]);
        let expected = [exact(5, now), span(7, behind, now + 1), exact(8, now + 2)];
        assert_eq!(marks(&table)[1..], expected);
    }
}

#[test]
fn marks_of_a_clock_that_was_years_ahead_are_replaced() {
    let (wrong, now) = (2 * START, START + 60);
    let table = table(&[
        (1, START),
        (5, START + 1),
        (6, wrong),
        (7, wrong + 1),
        (8, now),
        (9, now + 1),
    ]);
    let expected = [
        exact(5, START + 1),
        span(8, START + 1, now),
        exact(9, now + 1),
    ];
    assert_eq!(marks(&table)[1..], expected);
}

#[test]
fn a_clock_that_is_days_behind_keeps_the_true_marks_from_level_13() {
    let behind = START - 5 * 86_400;
    let mut new = table(&[(1, START), (2, START + 5), (3, START + 9)]);
    let mut old = new.clone();
    old.append(exact(4, behind));
    assert_eq!(marks(&old), [span(4, 0, behind)]);
    new.append_cautiously(exact(4, behind));
    new.append_cautiously(exact(5, behind + 60));
    let error = caucus_api::times::check_second(&marks(&new), START + 6).unwrap_err();
    assert!(error.to_string().contains("either revision 2,"), "{error}");
    new.append_cautiously(exact(6, behind + 86_401));
    assert_eq!(marks(&new), [span(6, 0, behind + 86_401)]);

    let mut ahead = table(&[(1, START), (2, 2 * START)]);
    ahead.append_cautiously(exact(3, START + 9));
    assert_eq!(marks(&ahead)[1..], [span(3, START, START + 9)]);
}

#[test]
fn old_marks_are_merged_into_minutes_and_hours() {
    let mut table = TimeTable::with_capacities([100, 100, 5]);
    for second in 0..36_000 {
        table.append(exact(second + 1, START + second));
    }
    let marks = marks(&table);
    assert_eq!(marks.len(), 205);
    assert_eq!(marks[0].since_s, 0);
    assert_eq!(marks[1], span(21_600, START + 18_000, START + 21_599));
    assert_eq!(marks[103], span(35_880, START + 35_820, START + 35_879));
    assert_eq!(marks[105], exact(35_901, START + 35_900));
}

#[test]
fn queries_include_pending_marks() {
    let table = table(&[(1, START), (5, START + 1), (9, START + 10)]);
    let pending = PendingMarks::new(|| 0);
    for (revision, second) in [(9, 10), (10, 20), (12, 20)] {
        pending.granted_at(revision, START + second);
    }
    let revisions = |query: TimesQuery| -> Vec<u64> {
        let marks = select(&table, pending.all(), &query);
        marks.iter().map(|mark| mark.revision).collect()
    };
    let query = TimesQuery::default;
    assert_eq!(
        revisions(TimesQuery {
            revisions: vec![13, 10, 5, 2],
            ..query()
        }),
        [5, 12]
    );
    assert_eq!(
        revisions(TimesQuery {
            after: 5,
            limit: 9,
            ..query()
        }),
        [9, 12]
    );
    assert_eq!(
        revisions(TimesQuery {
            after: 0,
            limit: 2,
            ..query()
        }),
        [1, 5]
    );
    let at = |second| {
        revisions(TimesQuery {
            second: Some(second),
            ..query()
        })
    };
    assert_eq!(at(START - 1), [1]);
    assert_eq!(at(START + 9), [5, 9]);
    assert_eq!(at(START + 10), [9, 12]);
    assert_eq!(at(START + 20), [12]);
}

#[test]
fn a_query_reveals_the_marks_that_contradict_its_second() {
    let check = |back_to: u64, second: u64| {
        let ahead = [(1, 0), (2, 5), (3, 900), (4, 901), (5, 902)];
        let mut table = table(&ahead.map(|(revision, at)| (revision, START + at)));
        table.append(exact(8, back_to));
        let query = TimesQuery {
            second: Some(START + second),
            ..TimesQuery::default()
        };
        caucus_api::times::check_second(&select(&table, Vec::new(), &query), START + second)
    };
    let corrected = START + 20;
    assert_eq!(check(corrected, 4), Ok(true));
    assert_eq!(check(corrected, 19), Ok(false));
    let error = check(corrected, 20).unwrap_err().to_string();
    assert!(
        error.contains("revision 2, or a revision from 5 to 8"),
        "{error}"
    );
    assert!(check(corrected, 902).is_err());
    assert_eq!(check(corrected, 903), Ok(true));
    assert_eq!(check(7, 20), Ok(true), "an unset clock contradicts nothing");
}

#[test]
fn pending_marks_are_bounded() {
    let pending = PendingMarks::new(|| 0);
    (1..=5000).for_each(|second| pending.granted_at(second, START + second));
    let marks = pending.all();
    assert_eq!(
        (marks.len(), marks[0]),
        (3600, span(1401, START + 1, START + 1401))
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]
    #[test]
    fn the_table_is_ordered_bounded_and_equal_to_its_records(
        steps in prop::collection::vec(prop_oneof![8 => 0..90_i64, 2 => -90..4000_i64, 1 => -300_000..300_000_i64], 1..300),
    ) {
        let capacities = [8, 4, 3];
        let (mut table, mut stored) = (TimeTable::with_capacities(capacities), BTreeMap::new());
        let mut now = START;
        for (revision, step) in (1..).zip(steps) {
            now = now.saturating_add_signed(step);
            for write in table.append(exact(revision, now)) {
                match write {
                    MarkWrite::Put(mark, tier) => _ = stored.insert(mark.revision, (mark, tier)),
                    MarkWrite::Delete(revision) => prop_assert!(stored.remove(&revision).is_some()),
                }
            }
            let marks = marks(&table);
            prop_assert!(marks.len() <= 15);
            prop_assert!(marks.is_sorted_by(|a, b| a.revision < b.revision && a.until_s <= b.until_s));
            let last = marks[marks.len() - 1];
            prop_assert!(last.revision == revision && (last.since_s..=last.until_s).contains(&now));
        }
        let mut loaded = TimeTable::with_capacities(capacities);
        for (mark, tier) in stored.into_values() {
            loaded.load(mark, tier).unwrap();
        }
        prop_assert_eq!(loaded, table);
    }
}
