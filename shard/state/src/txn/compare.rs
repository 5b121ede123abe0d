//! The compares of a transaction.

use std::cmp::Ordering;

use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::{Compare, Compared, Record, Txn};

use caucus_planted as planted;

use super::view::{ExecError, View};
use super::{json_text, tree};
use crate::number;
use crate::versions::Needs;

/// Evaluates each compare of a tree in this group.
pub fn survey(txn: &Txn, view: &View<'_>) -> Result<Vec<Compared>, ExecError> {
    let compares = tree::compares(txn).into_iter();
    compares.map(|compare| look(compare, view)).collect()
}

/// Whether a top-level compare fails regardless of the other groups' results.
pub fn fails(txn: &Txn, view: &View<'_>) -> Result<bool, ExecError> {
    for compare in &txn.compares {
        let span = compare.span.as_ref().filter(|span| !span.range);
        let is_here = span.is_some_and(|span| view.mine(&span.start).is_some());
        if is_here && !hold(compare, &look(compare, view)?) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn look(compare: &Compare, view: &View<'_>) -> Result<Compared, ExecError> {
    let Some(span) = &compare.span else {
        return Ok(Compared::default());
    };
    let of_value = matches!(
        compare.target,
        Some(Target::Value(_) | Target::Json(_) | Target::Number(_))
    );
    let needs = Needs::value_if(of_value);
    if !span.range {
        let found = match view.mine(&span.start) {
            Some(vnode) => view.charging(needs, || view.get_needed(vnode, &span.start, needs))?,
            None => None,
        };
        return Ok(Compared {
            keys: u64::from(found.is_some()),
            failed: found.is_some_and(|record| !holds_of(compare, &record)),
        });
    }
    let found = view.charging(needs, || view.collect(span, None, None, needs))?;
    Ok(Compared {
        keys: found.len() as u64,
        failed: !found.values().all(|record| holds_of(compare, record)),
    })
}

/// Returns whether each compare of a tree holds, given the merged results of all groups.
pub fn holds(txn: &Txn, found: &[Compared]) -> tree::ShortList<bool> {
    let compares = tree::compares(txn).into_iter().zip(found);
    compares
        .map(|(compare, found)| hold(compare, found))
        .collect()
}

fn hold(compare: &Compare, found: &Compared) -> bool {
    match &compare.target {
        Some(Target::Count(count)) => related(compare.relation(), found.keys.cmp(count)),
        // A missing key has no value to compare.
        Some(Target::Value(_) | Target::Json(_) | Target::Number(_)) if found.keys == 0 => false,
        Some(_) if found.keys == 0 => holds_of(compare, &Record::default()),
        Some(_) => !found.failed,
        None => false,
    }
}

/// Whether a compare holds for one record.
fn holds_of(compare: &Compare, record: &Record) -> bool {
    let of = |mine: u64, theirs: i64| {
        let mine = i64::try_from(mine).unwrap_or(i64::MAX);
        related(compare.relation(), mine.cmp(&theirs))
    };
    match &compare.target {
        Some(Target::Version(version)) => of(record.version, *version),
        // The planted bug still checks that the key exists.
        Some(Target::CreateRevision(1..))
            if record.create_revision > 0 && planted::is(planted::FENCING_NOT_COMPARED) =>
        {
            true
        }
        Some(Target::CreateRevision(revision)) => of(record.create_revision, *revision),
        Some(Target::ModRevision(revision)) => of(record.mod_revision, *revision),
        Some(Target::Lease(lease)) => of(record.lease, *lease),
        Some(Target::SignedLease(lease)) => {
            related(compare.relation(), (record.lease as i64).cmp(lease))
        }
        Some(Target::Value(value)) => related(compare.relation(), record.value.cmp(value)),
        Some(Target::Json(json)) => {
            related(compare.relation(), json_text::compare(&record.value, json))
        }
        Some(Target::Number(number)) => number::parse(&record.value)
            .is_some_and(|mine| related(compare.relation(), mine.cmp(number))),
        // A count applies to the whole span, not to one record.
        Some(Target::Count(_)) => true,
        None => false,
    }
}

fn related(relation: Relation, ordering: Ordering) -> bool {
    match relation {
        Relation::Equal => ordering.is_eq(),
        Relation::Greater => ordering.is_gt(),
        Relation::Less => ordering.is_lt(),
        Relation::NotEqual => ordering.is_ne(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_signed_target_matches_a_negative_lease_id() {
        let record = Record {
            lease: u64::MAX,
            ..Record::default()
        };
        let equals = |target| {
            let compare = Compare {
                target: Some(target),
                ..Compare::default()
            };
            holds_of(&compare, &record)
        };
        assert!(equals(Target::SignedLease(-1)) && !equals(Target::SignedLease(i64::MAX)));
        assert!(
            !equals(Target::Lease(-1)),
            "older entries keep their result"
        );
    }
}
