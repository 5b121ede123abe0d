//! A type name identifies one concept, so that a search for it finds that concept.

use std::collections::{BTreeMap, BTreeSet};

use caucus_tests::sources;

use crate::assert_none;

/// A type and its wire form may share a name.
const MODULES_MAX: usize = 2;

/// Names that Rust code conventionally qualifies by their module, such as `locks::Error`. `State` and `Action` are also the
/// associated types of every protocol model.
const CONVENTIONAL: [&str; 11] = [
    "Action", "Args", "Client", "Command", "Error", "Inner", "Options", "Request", "Sender",
    "Server", "State",
];

/// Returns the name of the type that a line defines at the top level of its module.
fn defined_type(line: &str) -> Option<&str> {
    let mut words = line.split(' ').skip_while(|word| word.starts_with("pub"));
    let (keyword, rest) = (words.next()?, words.next()?);
    let name = rest.split(|c: char| !c.is_alphanumeric()).next();
    name.filter(|_| ["struct", "enum", "trait", "type"].contains(&keyword))
}

#[test]
fn no_type_name_is_defined_in_more_than_two_modules() {
    let sources = sources::rust();
    let mut modules: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for source in &sources {
        for name in source.text.lines().filter_map(defined_type) {
            modules.entry(name).or_default().insert(&source.path);
        }
    }
    assert!(modules.len() > 500, "found only {} types", modules.len());
    modules.retain(|name, paths| paths.len() > MODULES_MAX && !CONVENTIONAL.contains(name));
    let found = modules
        .iter()
        .map(|(name, paths)| format!("{name}: {paths:?}"));
    assert_none("ambiguous type names", &found.collect::<Vec<_>>());
}

#[test]
fn definitions_are_recognized() {
    assert_eq!(defined_type("pub(crate) struct Page<'a> {"), Some("Page"));
    assert_eq!(defined_type("type Reply = u8;"), Some("Reply"));
    assert_eq!(defined_type("    type Item = u8;"), None);
    assert_eq!(defined_type("impl Page {"), None);
}
