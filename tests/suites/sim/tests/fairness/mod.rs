//! Enumerates the operations in the product's source, and requires that the fairness phase accounts for each.

use std::collections::BTreeSet;
use std::fs::{read_dir, read_to_string};
use std::path::Path;

use serde_json::Value;

/// The messages whose variants are operations: the file, the message, and the prefix of their names.
const MESSAGES: [(&str, &str, &str); 7] = [
    ("shard", "Request", "Request"),
    ("shard", "Command", "Command"),
    ("shard", "Write", "Write"),
    ("shard", "Operation", "Operation"),
    ("shard", "LeaseCall", "LeaseCall"),
    ("placement", "Request", "Placement"),
    ("placement", "Operate", "Operate"),
];

/// Returns the fields of a message's `oneof`.
fn variants<'a>(proto: &'a str, message: &str) -> Option<Vec<&'a str>> {
    let (_, rest) = proto.split_once(&format!("\nmessage {message} {{"))?;
    let (body, _) = rest.split_once("\n  oneof ")?.1.split_once("\n  }")?;
    let fields = body.lines().skip(1).map(str::trim);
    let fields = fields.filter(|line| !line.starts_with("//"));
    Some(fields.filter_map(|line| line.split(' ').nth(1)).collect())
}

fn identifier(text: &str) -> &str {
    let end = text.find(|it: char| !it.is_alphanumeric() && it != '_');
    &text[..end.unwrap_or(text.len())]
}

/// Adds the public asynchronous functions below a directory, as `Type::method` or `directory::function`.
fn add_functions(directory: &Path, names: &mut BTreeSet<String>) {
    let module = directory.file_name().expect("a name").display();
    for entry in read_dir(directory).expect("the directory is readable") {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() {
            add_functions(&path, names);
            continue;
        }
        let text = read_to_string(path).expect("the source is readable");
        let mut owner = "";
        for line in text.lines() {
            if line.starts_with("impl") {
                // A type parameter has one letter.
                let mut words = line.rsplit(' ').map(identifier);
                owner = words.find(|word| word.len() > 1).unwrap_or_default();
            } else if let Some(rest) = line.strip_prefix("    pub async fn ") {
                names.insert(format!("{owner}::{}", identifier(rest)));
            } else if let Some(rest) = line.strip_prefix("pub async fn ") {
                names.insert(format!("{module}::{}", identifier(rest)));
            }
        }
    }
}

fn operations() -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let mut names = BTreeSet::new();
    add_functions(&root.join("router/src"), &mut names);
    add_functions(&root.join("router/recipes/src"), &mut names);
    for (file, message, prefix) in MESSAGES {
        let file = root.join(format!("shard/foundation/api/proto/{file}.proto"));
        let proto = read_to_string(file).expect("the definitions are readable");
        let fields = variants(&proto, message).expect("the message has a oneof");
        names.extend(fields.iter().map(|field| format!("{prefix}.{field}")));
    }
    names
}

#[test]
fn every_operation_has_a_probe_or_a_reason() {
    let (holds, output) = crate::sim(&["--seed", crate::FIRST, "--fairness", "contended"]);
    assert!(holds, "{output}");
    let report: Value = serde_json::from_str(&output).expect("the report is JSON");
    let latencies = report["worst_ms"].as_object().expect("the latencies");
    let probes = BTreeSet::from_iter(latencies.keys().filter_map(|name| name.split(' ').next()));
    let mut missing = operations();
    missing.retain(|name| !probes.contains(name.as_str()));
    let rows = include_str!("operations.txt").lines();
    for row in rows.filter(|row| !row.is_empty() && !row.starts_with('#')) {
        let (names, cover) = row.split_once(" | ").expect("a row has two columns");
        assert!(
            latencies.contains_key(cover) || cover.ends_with('.'),
            "`{cover}` is neither a probe that has run nor a sentence"
        );
        for name in names.split(' ') {
            assert!(missing.remove(name), "`{name}` needs no row");
        }
    }
    assert!(
        missing.is_empty(),
        "add a probe to tests/suites/sim/src/fairness/, or a row to tests/suites/sim/tests/fairness/operations.txt: {missing:?}"
    );
}
