//! Every planted bug and fail point appears in the source, and `caucus` can select none of them.

use caucus_tests::process;
use caucus_tests::sources;

/// A string that every binary contains, which proves that the search works.
const IN_ANY_BINARY: &str = "failed to sync the Raft log";

fn names() -> impl Iterator<Item = &'static str> {
    let bugs = caucus_planted::ALL.into_iter().map(|bug| bug.name());
    bugs.chain(caucus_planted::POINTS.iter().map(|point| point.name()))
}

/// `str::contains` would be compiled into this unoptimized test, and take a minute on the binary.
fn contains(bytes: &[u8], text: &str) -> bool {
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
}

/// Only a name selects a bug or a fail point.
#[test]
fn release_binary_has_no_planted_bug() {
    let binary = std::fs::read(process::regular()).expect("failed to read the release binary");
    assert!(
        contains(&binary, IN_ANY_BINARY),
        "the control string was not found in the binary"
    );
    let mut found: Vec<&str> = names().collect();
    found.retain(|name| contains(&binary, name));
    assert!(found.is_empty(), "planted in the binary: {found:?}");
}

#[test]
fn only_the_planted_binary_reads_the_variables() {
    let run = |binary: std::path::PathBuf| {
        let mut command = process::command_of(&binary, &[], &["--version"]);
        process::finish(command.env(caucus_planted::VARIABLE, "no-such-bug"))
    };
    run(process::regular()).succeeds();
    run(process::planted()).fails(2, &["there is no bug `no-such-bug`"]);
}

#[test]
fn each_planted_bug_appears_in_the_product_source() {
    let product: Vec<_> = sources::rust()
        .into_iter()
        .filter(|source| !source.path.starts_with("tests/"))
        .collect();
    let mut missing: Vec<&str> = names().collect();
    missing.retain(|name| {
        let constant = name.replace('-', "_").to_ascii_uppercase();
        let reference = format!("planted::{constant}");
        !product
            .iter()
            .any(|source| contains(source.text.as_bytes(), &reference))
    });
    assert!(
        missing.is_empty(),
        "not used in the product source: {missing:?}"
    );
}
