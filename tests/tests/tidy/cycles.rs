//! The dependencies between the top-level modules of a core crate run one way, so each module can be read without its users.
//!
//! A module depends on another if one of its paths leads there through the crate root, directly or by a re-export of
//! `lib.rs`, or if it calls a method on `self` that the other module implements. Comments and unit tests do not count.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use caucus_tests::sources;

use crate::assert_none;

const CORE_CRATES: &[&str] = &[
    "shard/foundation/accounts/src/",
    "shard/foundation/ring/src/",
    "placement/src/",
    "router/src/",
    "shard/foundation/api/src/",
    "router/node-client/src/",
    "shard/engine/src/",
    "shard/foundation/peer/src/",
    "shard/raft/src/",
    "shard/src/",
    "shard/state/src/",
];

/// For each module, the modules that it uses, with the first file that does.
type ModuleGraph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

/// Splits code into identifiers and punctuation characters.
fn tokens(text: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut found = Vec::new();
    for line in text.lines().filter(|it| !it.trim_start().starts_with("//")) {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
            let (token, after) = rest.split_at(word.max(first.len_utf8()));
            found.push(token);
            rest = after.trim_start();
        }
    }
    found
}

/// Returns the first segment of a path, or of each path in a `{…}` group.
fn first_segments<'a>(path: &[&'a str]) -> Vec<&'a str> {
    let (mut found, mut depth) = (Vec::new(), 0);
    for pair in path.windows(2) {
        depth += i32::from(pair[0] == "{") - i32::from(pair[0] == "}");
        match (depth, pair[0]) {
            (0, "}") => break,
            (0, name) => return vec![name],
            (1, "{" | ",") => found.push(pair[1]),
            _ => {}
        }
    }
    found
}

/// Returns the names in the crate root that a file refers to. `file` is relative to `src/`.
fn root_names<'a>(file: &str, text: &'a str) -> Vec<&'a str> {
    let depth = file.trim_end_matches("/mod.rs").split('/').count();
    let roots = [vec!["crate", ":", ":"], ["super", ":", ":"].repeat(depth)];
    let tokens = tokens(text);
    let paths = (0..tokens.len()).filter_map(|at| {
        let after = |root: &Vec<&'a str>| tokens[at..].strip_prefix(root.as_slice());
        roots.iter().find_map(after)
    });
    paths.flat_map(first_segments).collect()
}

/// Returns the module that provides each name in the crate root.
fn providers(lib: &str) -> BTreeMap<&str, &str> {
    let tokens = tokens(lib);
    let declared = tokens.windows(2).filter(|pair| pair[0] == "mod");
    let modules = BTreeSet::from_iter(declared.map(|pair| pair[1]));
    let mut found = BTreeMap::from_iter(modules.iter().map(|module| (*module, *module)));
    for item in tokens.split(|token| *token == ";") {
        let path = item.iter().skip_while(|token| **token != "use").skip(1);
        let path = Vec::from_iter(path.copied().chain([","]));
        let first = path.iter().find(|it| !["crate", "self", ":"].contains(it));
        let Some(module) = first.filter(|first| modules.contains(*first)) else {
            continue;
        };
        assert!(!path.contains(&"*"), "lib.rs re-exports {module} by a glob");
        let last = path.windows(2).filter(|pair| [",", "}"].contains(&pair[1]));
        for pair in last.filter(|pair| ![",", "}"].contains(&pair[0])) {
            found.entry(pair[0]).or_insert(module);
        }
    }
    found
}

/// Returns the type and the tokens of each `impl` block. rustfmt puts its first and last line at the left margin.
fn impl_blocks(code: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    code.split("\nimpl").skip(1).filter_map(|block| {
        let tokens = tokens(block.split("\n}").next()?);
        let mut depth = 0;
        let header = tokens.iter().take_while(|it| !["{", "where"].contains(it));
        let outside_generics = header.filter(|token| {
            depth += i32::from(**token == "<") - i32::from(**token == ">");
            depth == 0 && **token != ">"
        });
        Some((*outside_generics.last()?, tokens))
    })
}

/// Returns the top-level module of a file.
fn module_of(file: &str) -> &str {
    file.split(['/', '.']).next().unwrap_or_default()
}

/// Builds the graph of a crate from its files and their paths relative to `src/`.
fn graph<'a>(files: &[(&'a str, &'a str)]) -> ModuleGraph<'a> {
    let files = files.iter().filter_map(|(file, text)| {
        let code = text.split("#[cfg(test)]\nmod tests {").next()?;
        (!file.contains("tests/") && !file.ends_with("tests.rs")).then_some((*file, code))
    });
    let mut files = BTreeMap::from_iter(files);
    let providers = providers(files.remove("lib.rs").expect("the crate has a lib.rs"));
    let mut methods = BTreeMap::<_, Vec<&str>>::new();
    for (file, code) in &files {
        for (owner, tokens) in impl_blocks(code) {
            for pair in tokens.windows(2).filter(|pair| pair[0] == "fn") {
                let modules = methods.entry((owner, pair[1])).or_default();
                modules.push(module_of(file));
            }
        }
    }
    let mut graph = ModuleGraph::new();
    for (file, code) in files {
        let (module, names) = (module_of(file), root_names(file, code));
        let mut used = Vec::from_iter(names.iter().filter_map(|name| providers.get(name)));
        for (owner, tokens) in impl_blocks(code) {
            for call in tokens.windows(4) {
                // Two modules may define different types of one name.
                if let ["self", ".", method, "("] = call
                    && let Some([other]) = methods.get(&(owner, *method)).map(Vec::as_slice)
                {
                    used.push(other);
                }
            }
        }
        for other in used.into_iter().filter(|other| **other != module) {
            graph
                .entry(module)
                .or_default()
                .entry(other)
                .or_insert(file);
        }
    }
    graph
}

/// Describes the shortest cycle through each module. A cycle appears once, and starts at its alphabetically first module.
fn cycles(graph: &ModuleGraph<'_>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for start in graph.keys() {
        let mut seen = BTreeSet::new();
        let mut queue = VecDeque::from([(*start, Vec::new())]);
        while let Some((module, mut steps)) = queue.pop_front() {
            if module == *start && !steps.is_empty() {
                let first = (0..steps.len()).min_by_key(|at| &steps[*at]);
                steps.rotate_left(first.unwrap_or(0));
                found.insert(steps.join(", "));
                break;
            }
            for (other, file) in graph.get(module).into_iter().flatten() {
                if seen.insert(other) {
                    let step = [format!("{file} uses {other}")];
                    queue.push_back((other, [&steps[..], &step].concat()));
                }
            }
        }
    }
    found
}

#[test]
fn core_crates_have_no_module_cycles() {
    let sources = sources::rust();
    let mut found = Vec::new();
    for folder in CORE_CRATES {
        let files = sources.iter().filter_map(|source| {
            let file = source.path.strip_prefix(folder)?;
            Some((file, source.text.as_str()))
        });
        let graph = graph(&Vec::from_iter(files));
        assert!(!graph.is_empty(), "found no dependencies in {folder}");
        found.extend(cycles(&graph).iter().map(|it| format!("{folder}: {it}")));
    }
    assert_none("cycles between top-level modules", &found);
}

/// Returns the cycles of a crate in which `a` uses `b`, `b` uses `c`, and `c` has one file.
fn cycles_with(file: &str, text: &str) -> Vec<String> {
    let lib = "mod a;\npub mod b;\nmod c;\nmod d;\n\
        pub use a::{One, inner::{Two, Three as Renamed}};\npub use self::d::Leaf;\npub use other::Foreign;\n";
    let files = [
        ("lib.rs", lib),
        (
            "a.rs",
            "use crate::b::Thing;\nimpl Thing {\n    fn run(&self) {}\n}",
        ),
        ("b/mod.rs", "fn f() { crate::c::g(); crate::b::h(); }"),
        ("d.rs", ""),
        (file, text),
    ];
    Vec::from_iter(cycles(&graph(&files)))
}

#[test]
fn cycles_are_found_through_paths_and_methods() {
    for (file, text) in [
        ("c.rs", "use crate::a;"),
        ("c.rs", "use crate::One;"),
        ("c.rs", "fn f(_: crate::Two) {}"),
        ("c.rs", "use crate::{\n    d::{X, Y},\n    Renamed,\n};"),
        ("c.rs", "use super::a::One;"),
        ("c/mod.rs", "use super::{Leaf, One};"),
        ("c/inner.rs", "use super::super::a::One;"),
        ("c.rs", "\nimpl<T> Drop for Thing<T> { self.run() }"),
    ] {
        let cycle = format!("a.rs uses b, b/mod.rs uses c, {file} uses a");
        assert_eq!(cycles_with(file, text), [cycle], "{text}");
    }
}

#[test]
fn comments_tests_and_other_names_form_no_cycle() {
    for (file, text) in [
        ("c.rs", "use crate::{Foreign, Leaf, d::{a, One}};"),
        ("c.rs", "pub(crate) fn a() {}"),
        ("c.rs", "/// See [`crate::One`].\nfn f() {}"),
        ("c.rs", "#[cfg(test)]\nmod tests {\n    use crate::One;\n}"),
        ("c.rs", "\nimpl Other { self.run() }"),
        ("c/inner.rs", "use super::a;"),
        ("c/tests.rs", "use crate::One;"),
    ] {
        assert!(cycles_with(file, text).is_empty(), "{text}");
    }
}
