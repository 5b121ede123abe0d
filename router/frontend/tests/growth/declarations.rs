//! The parser of `operations.txt`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::work::WorkCounter;

/// The ratio of a trial's two sizes.
pub(crate) const FACTOR: u64 = 10;
/// The dimensions that no cost may include, with their names in the manual.
pub(crate) const UNRELATED: [(&str, &str); 3] = [
    ("history", "unrelated history"),
    ("deleted", "deleted keys"),
    ("requests", "earlier requests"),
];
const CLUSTER_DEFAULTS: &str = "nodes=1 groups=1 vnodes=256 gateway=1 balance=0 log_kib=65536";

#[derive(Default)]
pub(crate) struct DeclaredOperation {
    pub(crate) name: String,
    fields: BTreeMap<String, String>,
    pub(crate) steps: Vec<String>,
}

pub(crate) fn path(file: &str) -> PathBuf {
    let package = std::env::var("CARGO_MANIFEST_DIR").unwrap_or(env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("tests/growth").join(file)
}

pub(crate) fn read(file: &str) -> String {
    std::fs::read_to_string(path(file)).expect(file)
}

pub(crate) fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|it| !it.is_empty() && !it.starts_with('#'))
}

/// Parses `groups=3 watchers=10`.
pub(crate) fn assignments(text: &str) -> impl Iterator<Item = (&str, u64)> {
    let pairs = text
        .split_whitespace()
        .map(|it| it.split_once('=').expect(it));
    pairs.map(|(name, size)| (name, size.parse().expect(size)))
}

pub(crate) fn operations() -> Vec<DeclaredOperation> {
    parse(&read("operations.txt"))
}

fn parse(text: &str) -> Vec<DeclaredOperation> {
    let mut all: Vec<(bool, DeclaredOperation)> = Vec::new();
    for line in content_lines(text) {
        let (keyword, rest) = line.split_once(' ').expect(line);
        let named = |name| all.iter().find(|it| it.1.name == name);
        match keyword {
            "operation" | "fixture" => {
                assert!(named(rest).is_none(), "duplicate {line}");
                let name = rest.to_owned();
                all.push((
                    keyword == "operation",
                    DeclaredOperation {
                        name,
                        ..Default::default()
                    },
                ));
            }
            "cost" | "counts" | "with" | "gate" | "full" => {
                let fields = &mut all.last_mut().expect(line).1.fields;
                assert!(
                    fields.insert(keyword.into(), rest.into()).is_none(),
                    "duplicate {line}"
                );
            }
            "" => {
                let steps = match rest.trim().strip_prefix("use ") {
                    Some(fixture) => named(fixture).expect(line).1.steps.clone(),
                    None => vec![rest.trim().to_owned()],
                };
                all.last_mut().expect(line).1.steps.extend(steps);
            }
            _ => panic!("unknown keyword: {line}"),
        }
    }
    let operations = all.into_iter().filter(|it| it.0).map(|it| it.1);
    operations.inspect(DeclaredOperation::validate).collect()
}

impl DeclaredOperation {
    pub(crate) fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }

    /// Returns the smaller sizes of each trial in a tier.
    pub(crate) fn trials(&self, tier: &str) -> impl Iterator<Item = &str> {
        self.field(tier).split_terminator(", ")
    }

    pub(crate) fn all_trials(&self) -> impl Iterator<Item = &str> {
        self.trials("gate").chain(self.trials("full"))
    }

    pub(crate) fn counters(&self) -> Vec<WorkCounter> {
        match self.field("counts") {
            "" => WorkCounter::ALL.to_vec(),
            names => WorkCounter::parse_list(names),
        }
    }

    /// Returns the degree of the cost in n, if all dimensions of `sizes` are proportional to n.
    pub(crate) fn degree(&self, sizes: &str) -> u32 {
        let is_varied = |factor: &&str| assignments(sizes).any(|it| it.0 == *factor);
        let terms = self.field("cost").split(" + ");
        terms
            .map(|term| term.split(" × ").filter(is_varied).count() as u32)
            .max()
            .unwrap()
    }

    pub(crate) fn variables(&self, sizes: &str, factor: u64) -> BTreeMap<String, String> {
        let all = assignments(CLUSTER_DEFAULTS)
            .chain(UNRELATED.map(|it| (it.0, 0)))
            .chain(assignments(self.field("with")))
            .chain(assignments(sizes).map(|(name, size)| (name, size * factor)));
        all.map(|(name, size)| (name.to_owned(), size.to_string()))
            .collect()
    }

    fn validate(&self) {
        let name = &self.name;
        let varied = Vec::from_iter(self.all_trials().flat_map(assignments).map(|it| it.0));
        assert!(!varied.is_empty(), "`{name}` has no trial");
        for factor in self.field("cost").split(['+', '×']).map(str::trim) {
            let is_unrelated = UNRELATED.iter().any(|it| it.0 == factor);
            assert!(
                !is_unrelated,
                "the cost of `{name}` includes unrelated data"
            );
            assert!(
                factor == "constant" || varied.contains(&factor),
                "no trial of `{name}` varies `{factor}`"
            );
        }
        for dimension in varied {
            let is_used = assignments(CLUSTER_DEFAULTS).any(|it| it.0 == dimension)
                || self.steps.concat().contains(&format!("{{{dimension}}}"));
            assert!(is_used, "the script of `{name}` ignores `{dimension}`");
        }
    }
}

#[test]
fn a_sum_and_a_product_have_different_degrees() {
    for (cost, degrees) in [
        ("constant", [0, 0]),
        ("nodes", [0, 1]),
        ("groups + nodes", [1, 1]),
        ("groups × nodes", [1, 2]),
    ] {
        let parsed = parse(&format!(
            "operation a\ncost {cost}\ngate groups=1, groups=1 nodes=1"
        ));
        assert_eq!(
            Vec::from_iter(parsed[0].all_trials().map(|it| parsed[0].degree(it))),
            degrees
        );
    }
}

#[test]
#[should_panic(expected = "includes unrelated data")]
fn a_cost_cannot_include_unrelated_data() {
    parse("operation a\ncost history\ngate history=1\n  sleep {history}");
}
