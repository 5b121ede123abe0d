//! Documentation checks: every file, link and function that a page names exists, as does every page that a comment cites.

use std::collections::BTreeSet;

use caucus_api::limits::{TXN_BYTES_MAX, TXN_KEYS_MAX};
use caucus_tests::sources::{self, SourceFile};

use crate::assert_none;

const INDEX: &str = "docs/README.md";
/// The top-level folders. A word that starts with one is treated as a path.
const TOP_FOLDERS: [&str; 6] = [
    "deploy/",
    "placement/",
    "router/",
    "shard/",
    "tests/",
    ".ci/",
];

/// All pages, and a function that checks whether a path exists.
struct Site {
    pages: Vec<SourceFile>,
    exists: fn(&str) -> bool,
}

impl Site {
    fn of_the_repository() -> Site {
        let pages = sources::all().into_iter();
        Site {
            pages: pages.filter(|page| page.path.ends_with(".md")).collect(),
            exists: |path| sources::root().join(path).exists(),
        }
    }

    fn page(&self, path: &str) -> Option<&SourceFile> {
        self.pages.iter().find(|page| page.path == path)
    }

    /// Returns the links of a page whose target file or heading does not exist.
    fn broken_links(&self, page: &SourceFile) -> Vec<String> {
        let links = links(&page.text).filter(|link| !link.contains("://"));
        let leads = |link: &&str| {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let file = match file {
                "" => page.path.clone(),
                file => resolve_link(&page.path, file),
            };
            let found = heading.is_empty()
                || self.page(&file).is_some_and(|target| {
                    headings(&target.text).any(|name| anchor(name) == heading)
                });
            (self.exists)(&file) && found
        };
        let broken = links.filter(|link| !leads(link));
        broken
            .map(|link| format!("{}: {link}", page.path))
            .collect()
    }

    /// Returns the repository paths that a page mentions and that do not exist.
    fn missing_paths(&self, page: &SourceFile) -> Vec<String> {
        let missing = paths(&page.text).filter(|path| !(self.exists)(path));
        missing
            .map(|path| format!("{}: {path}", page.path))
            .collect()
    }
}

/// Returns the link targets in a text. A match with a space is code, such as the parameters of a generic Go function.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let after = text.split("](").skip(1);
    let targets = after.filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains(' '))
}

/// Resolves a page's link to a path relative to the repository root.
fn resolve_link(page: &str, link: &str) -> String {
    let mut path: Vec<&str> = page.split('/').collect();
    path.pop();
    for part in link.split('/') {
        match part {
            ".." => _ = path.pop(),
            "." => {}
            part => path.push(part),
        }
    }
    path.join("/")
}

fn headings(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().filter(|line| line.starts_with('#'));
    lines.map(|line| line.trim_start_matches('#').trim())
}

/// Returns the link anchor of a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter_map(|c| match c {
        ' ' => Some('-'),
        c if c.is_alphanumeric() || c == '-' || c == '_' => Some(c.to_ascii_lowercase()),
        _ => None,
    });
    kept.collect()
}

/// Returns the paths in a text, including those in examples. Words with placeholders are ignored.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| c.is_whitespace() || "`()|\"',;".contains(c));
    let words = words.map(|word| word.trim_end_matches(['.', ':']));
    words.filter(|word| {
        TOP_FOLDERS.iter().any(|room| word.starts_with(room))
            && !word.contains(['<', '*', '{', '…'])
    })
}

/// Returns the rows of `| step | file | function |` tables.
fn steps(text: &str) -> impl Iterator<Item = [&str; 3]> {
    text.lines().filter_map(|line| {
        let cells: Vec<&str> = line.trim_matches('|').split(" | ").map(str::trim).collect();
        let code = |cell: &&'_ str| cell.starts_with('`') && cell.ends_with('`');
        match cells[..] {
            [step, file, function] if code(&file) && code(&function) && file.ends_with(".rs`") => {
                Some([step, file.trim_matches('`'), function.trim_matches('`')])
            }
            _ => None,
        }
    })
}

#[test]
fn index_links_every_page() {
    let site = Site::of_the_repository();
    let readme = &site.page("README.md").expect("a README").text;
    let is_linked = links(readme).any(|link| link == INDEX);
    assert!(is_linked, "the README does not link {INDEX}");
    let index = &site.page(INDEX).expect("an index").text;
    let rows = index.lines().filter(|line| line.starts_with("| ["));
    let targets = rows.flat_map(links).map(|link| resolve_link(INDEX, link));
    let named: BTreeSet<String> = targets.collect();
    let pages = site.pages.iter().map(|page| page.path.clone());
    let manual = pages.filter(|path| path.starts_with("docs/") && path != INDEX);
    let unnamed: Vec<String> = manual.filter(|path| !named.contains(path)).collect();
    assert_none("not in the tables of docs/README.md", &unnamed);
    assert!(named.len() > 5, "the index has only {named:?}");
}

#[test]
fn links_and_paths_in_pages_exist() {
    let site = Site::of_the_repository();
    let wrong = site.pages.iter().flat_map(|page| {
        let mut wrong = site.broken_links(page);
        wrong.extend(site.missing_paths(page));
        wrong
    });
    assert_none("broken links and paths", &wrong.collect::<Vec<_>>());
}

/// Comments cite pages by their paths to justify the code.
#[test]
fn cited_pages_exist() {
    let mut sources = sources::all();
    // The files of this check contain placeholder paths.
    sources.retain(|source| !source.path.starts_with("tests/tests/tidy/"));
    sources.retain(|source| source.path.ends_with(".rs") || source.path.ends_with(".proto"));
    let mut cited = Vec::new();
    for source in &sources {
        let comments = source.text.lines().filter_map(|line| line.split_once("//"));
        let pages = comments.flat_map(|(_, comment)| paths(comment));
        let pages = pages.filter(|path| path.ends_with(".md"));
        cited.extend(pages.map(|page| (&source.path, page)));
    }
    assert!(cited.len() > 100, "too few citations were found");
    cited.retain(|(_, page)| !sources::root().join(page).exists());
    let missing = Vec::from_iter(cited.iter().map(|(file, page)| format!("{file}: {page}")));
    assert_none("cited pages that do not exist", &missing);
}

/// Checks the request paths in `docs/internals/architecture.md` and the tests in `docs/internals/testing.md`.
#[test]
fn documented_functions_exist() {
    let site = Site::of_the_repository();
    let mut wrong = Vec::new();
    for (path, least) in [
        ("docs/internals/architecture.md", 20),
        ("docs/internals/testing.md", 12),
    ] {
        let steps: Vec<_> = steps(&site.page(path).expect("the page exists").text).collect();
        assert!(steps.len() > least, "{path} has only {} steps", steps.len());
        for [_, file, function] in steps {
            let text = std::fs::read_to_string(sources::root().join(file)).unwrap_or_default();
            let all = sources::functions(&text);
            if !all.iter().any(|found| found.name == function) {
                wrong.push(format!("{path}: {file}: {function}"));
            }
        }
    }
    assert_none("functions that do not exist", &wrong);
}

/// Each file that the architecture page lists for a concept names that concept in its first line.
#[test]
fn documented_concepts_are_in_their_listed_files() {
    let site = Site::of_the_repository();
    let text = &site
        .page("docs/internals/architecture.md")
        .expect("the page exists")
        .text;
    let (_, table) = text
        .split_once("| idea | file |")
        .expect("the page has the table of concepts");
    let rows = table.lines().skip(2).take_while(|row| row.starts_with('|'));
    let mut wrong = Vec::new();
    for row in rows {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let idea = cells[0].split([':', ',']).next().unwrap_or_default();
        let file = sources::root().join(cells[1].trim_matches('`'));
        let source = std::fs::read_to_string(file).unwrap_or_default();
        let first = source.lines().next().unwrap_or_default().to_lowercase();
        if !first.contains(&idea.to_lowercase()) {
            wrong.push(format!("{idea}: {}", cells[1]));
        }
    }
    assert_none("concepts missing from the first line of their file", &wrong);
}

#[test]
fn each_guarantee_has_a_test() {
    let site = Site::of_the_repository();
    let text = |path| &site.page(path).expect("the page exists").text;
    let tested: Vec<&str> = steps(text("docs/internals/testing.md"))
        .map(|[it, ..]| it)
        .collect();
    let rows = text("docs/use/guarantees.md").lines();
    let promises = rows.filter_map(|row| row.strip_prefix("| **")?.split("**").next());
    let promises: Vec<&str> = promises.collect();
    assert!(promises.len() > 10, "only {promises:?}");
    let untested = promises.iter().filter(|promise| !tested.contains(promise));
    let untested: Vec<String> = untested.map(|&promise| promise.to_owned()).collect();
    assert_none(
        "guarantees without a test in docs/internals/testing.md",
        &untested,
    );
}

#[test]
fn documented_metrics_exist() {
    let sources = sources::rust();
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let mut wrong = Vec::new();
    for page in Site::of_the_repository().pages {
        for word in page.text.split(|c: char| !is_name(c)) {
            let literal = format!("\"{word}\"");
            let known = || sources.iter().any(|source| source.text.contains(&literal));
            // A name with only one word after the prefix is a crate, as in a log filter.
            if word.starts_with("caucus_") && word.matches('_').count() > 1 && !known() {
                wrong.push(format!("{}: {word}", page.path));
            }
        }
    }
    assert_none("metrics that do not exist", &wrong);
}

fn read(path: &str) -> String {
    std::fs::read_to_string(sources::root().join(path)).expect(path)
}

/// A page must not recommend a macro that the code avoids.
#[test]
fn macros_in_the_protocol_rules_are_in_use() {
    let sources = sources::rust();
    let page = read("docs/internals/protocols.md");
    let names: Vec<&str> = page.split('`').filter(|span| span.ends_with('!')).collect();
    assert!(!names.is_empty(), "the page names no macro");
    for name in names {
        let call = format!("{name}(");
        let is_used = sources.iter().any(|source| source.text.contains(&call));
        assert!(is_used, "no code calls {name}");
    }
}

#[test]
fn packages_are_installed_from_the_directory_that_the_script_writes() {
    let script = read("deploy/local/package");
    let (_, rest) = script
        .split_once("out=$CARGO_TARGET_DIR/")
        .expect("the script has a default directory");
    let directory = rest.split_whitespace().next().expect("a directory name");
    let expected = format!("./target/{directory}/");
    let page = read("docs/operate/deployment.md");
    let packages: Vec<&str> = page
        .split_whitespace()
        .filter(|word| word.ends_with(".deb"))
        .collect();
    assert!(!packages.is_empty(), "the page installs no package");
    for package in packages {
        assert!(
            package.starts_with(&expected),
            "{package} is not in {expected}"
        );
    }
}

#[test]
fn the_exception_to_atomicity_is_documented_with_its_limits() {
    let page = read("docs/use/http-api.md").replace(',', "");
    let limits = format!("{TXN_KEYS_MAX} keys and {} MiB", TXN_BYTES_MAX >> 20);
    assert!(page.contains(&limits), "the page does not state {limits}");
    for path in ["docs/use/guarantees.md", "docs/start/limitations.md"] {
        let is_linked = read(path).contains("http-api.md#large-deletions");
        assert!(is_linked, "{path} omits large deletions");
    }
}

#[test]
fn broken_links_and_paths_are_found() {
    let page = |path: &str, text: &str| SourceFile {
        path: path.to_owned(),
        text: text.to_owned(),
    };
    let site = Site {
        pages: vec![
            page("README.md", "[a](docs/a.md#two-words) `tests/here`"),
            page("docs/a.md", "# A\n\n## Two words"),
        ],
        exists: |path| ["README.md", "docs/a.md", "tests/here"].contains(&path),
    };
    for right in &site.pages {
        assert_eq!(site.broken_links(right), Vec::<String>::new());
        assert_eq!(site.missing_paths(right), Vec::<String>::new());
    }
    let wrong = "[a](b.md) [b](#none) [c](a.md#none) [d](../README.md) sh tests/gone, `shard/x`.";
    let wrong = page("docs/b.md", wrong);
    let broken = [
        "docs/b.md: b.md",
        "docs/b.md: #none",
        "docs/b.md: a.md#none",
    ];
    assert_eq!(site.broken_links(&wrong), broken);
    let missing = ["docs/b.md: tests/gone", "docs/b.md: shard/x"];
    assert_eq!(site.missing_paths(&wrong), missing);
}
