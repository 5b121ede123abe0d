//! Checks that the schedule omits no test of a guarantee from the fast tier.

use caucus_tests::sources;

/// Returns the name that the runner gives to a test function of a file.
fn test_name(file: &str, function: &str) -> String {
    let file = file.trim_end_matches(".rs").trim_end_matches("/mod");
    let path = match file.split_once("/src/") {
        Some((directory, module)) => {
            let package = directory.rsplit('/').next().expect("a directory");
            format!("caucus_{package}/{module}")
        }
        None => file.split_once("/tests/").expect(file).1.to_owned(),
    };
    format!("{path}/{function}")
        .replacen('/', " ", 1)
        .replace('/', "::")
}

#[test]
fn the_tests_of_the_guarantees_run_in_every_sample_of_the_fast_tier() {
    let read = |path: &str| std::fs::read_to_string(sources::root().join(path)).expect(path);
    let schedule: toml::Table = read("tests/schedule.toml").parse().expect("valid TOML");
    let page = read("docs/internals/testing.md");
    let (_, table) = page
        .split_once("| guarantee | file | test |")
        .expect("the table");
    let rows = table.lines().skip(2).take_while(|row| row.starts_with('|'));
    let rows = Vec::from_iter(rows.map(|row| Vec::from_iter(row.split('`'))));
    assert!(rows.len() > 10, "{rows:?}");
    for name in rows.iter().map(|row| test_name(row[1], row[3])) {
        let mut rules = schedule["rules"].as_array().expect("a list").iter();
        let rule = rules.find(|rule| {
            let mut patterns = rule["tests"].as_array().expect("a list").iter();
            patterns.any(|pattern| name.starts_with(pattern.as_str().expect("a string")))
        });
        let rule = rule.expect("the empty pattern matches");
        for option in ["full", "sampled", "lint"] {
            assert!(
                rule.get(option).is_none(),
                "the rule of `{name}` sets `{option}`"
            );
        }
    }
}
