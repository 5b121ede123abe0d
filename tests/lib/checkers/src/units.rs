//! The checker of default listings across groups, which are not snapshots. Each *unit* of such a listing must be the
//! state at one revision, which is current and not below the revision of the listing.
//!
//! The field `unit` of a `list` line names the keys that the client knows to be read together: each `directory`, or
//! only each `key` under a routing rule. The elements of lists are not checked.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::History;
use crate::order::{KeyChanges, Order};
use crate::present::AcknowledgedRevisions;
use crate::sets::{RecordedListing, listings};

const NAME: &str = "units";

/// The modification revision of each key of a unit, or `None` if the listing omits the key.
type UnitKeys<'h> = BTreeMap<&'h str, Option<u64>>;

/// Checks the listings that are not snapshots. `replay` checks that each value belongs to its revision.
pub fn check(history: &History, order: &Order) -> Vec<Violation> {
    let operations = history.operations();
    let acknowledged = AcknowledgedRevisions::new(operations);
    let changes = KeyChanges::new(order);
    let mut found = Vec::new();
    for listing in listings(history).iter().filter(|it| !it.is_snapshot()) {
        let line = listing.line;
        let lowest = acknowledged
            .before(listing.begun)
            .max(line.rev.unwrap_or(0));
        let later = &operations[operations.partition_point(|it| it.begun <= line.time)..];
        let future = later.iter().filter(|it| it.rev > 0 && it.writes());
        let future = future.map(|it| it.rev).min().unwrap_or(u64::MAX);
        for keys in units(listing, &changes).values() {
            let why = check_unit(keys, &changes, lowest, future).err();
            found.extend(why.map(|why| Violation::new(NAME, line.index, why)));
        }
    }
    found
}

fn units<'h>(
    listing: &RecordedListing<'h>,
    changes: &KeyChanges<'h>,
) -> BTreeMap<&'h str, UnitKeys<'h>> {
    let value = &listing.line.value;
    let items = value["items"].as_array().into_iter().flatten();
    let listed = items.filter_map(|item| Some((item[0].as_str()?, item[2].as_u64())));
    let written = changes.keys(listing.prefix).map(|key| (key, None));
    let mut units: BTreeMap<&str, UnitKeys<'_>> = BTreeMap::new();
    for (key, revision) in written.chain(listed) {
        let unit = match key.rsplit_once('/') {
            Some((directory, _)) if value["unit"] == "directory" => directory,
            _ => key,
        };
        units.entry(unit).or_default().insert(key, revision);
    }
    units
}

/// Searches for the first revision from `lowest` and below `future` that explains all keys.
fn check_unit(
    keys: &UnitKeys<'_>,
    changes: &KeyChanges<'_>,
    lowest: u64,
    future: u64,
) -> Result<(), String> {
    let mut at = keys.values().flatten().copied().fold(lowest, u64::max);
    let omitted = || keys.iter().filter(|(_, revision)| revision.is_none());
    while let Some((key, _)) = omitted().find(|(key, _)| changes.written_at(key, at).is_some()) {
        let next = changes.after(key, at).first().map(|(next, _)| *next);
        at = next
            .filter(|next| *next < future)
            .ok_or_else(|| format!("{key} is not listed, but exists at revision {at}"))?;
    }
    if at >= future {
        return Err(format!(
            "the listing reflects revision {at}, but ended before the write at revision {future} started"
        ));
    }
    for (key, revision) in keys.iter().filter_map(|(key, it)| Some((key, (*it)?))) {
        if let Some((next, _)) = changes.after(key, revision).first()
            && *next <= at
        {
            return Err(format!(
                "{key} is listed with revision {revision} at revision {at} or later, but changed at revision {next}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::history::Type;
    use crate::synthetic::{HistoryBuilder, ok};

    /// Whether all checkers accept a listing that is concurrent with the revisions 6 and 7.
    fn is_valid(unit: &str, at: u64, items: &str) -> bool {
        let value = format!(r#"{{"prefix":"","unit":"{unit}","items":[{items}]}}"#);
        let made = HistoryBuilder::new()
            .then(ok(5, r#"[["w","s/a",1],["w","s/b",1],["w","t/a",1]]"#))
            .record_event(Type::Invoke, "x", "list", "{}")
            .then(ok(6, r#"[["w","s/a",2],["w","s/b",2],["w","t/a",2]]"#))
            .then(ok(7, r#"[["d","s/b"]]"#))
            .record_event(Type::Ok, "x", "list", &value)
            .then(ok(8, r#"[["d","t/a"]]"#));
        let mut history = made.history();
        history.lines[7].rev = Some(at);
        let found = crate::check(&history).violations;
        found.iter().all(|it| it.checker == "coverage")
    }

    #[test]
    fn each_unit_is_a_current_snapshot() {
        // The last two columns tell whether the listing is valid for each directory, and for each key.
        for (at, items, directories, keys) in [
            (5, r#"["s/a",2,6],["s/b",2,6],["t/a",1,5]"#, true, true),
            (5, r#"["s/a",2,6],["t/a",1,5]"#, true, true),
            (5, r#"["s/a",2,6],["s/b",1,5],["t/a",1,5]"#, false, true),
            (5, r#"["s/a",1,5],["t/a",1,5]"#, false, true),
            (6, r#"["s/a",2,6],["t/a",1,5]"#, false, false),
            (4, r#"["s/a",2,6]"#, false, false),
            (8, r#"["s/a",2,6]"#, false, false),
        ] {
            let valid = ["directory", "key"].map(|unit| is_valid(unit, at, items));
            assert_eq!(valid, [directories, keys], "{at}: {items}");
        }
    }
}
