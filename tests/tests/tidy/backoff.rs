//! Retry loops take their growing delays from `caucus_sync::Backoff`.

use caucus_tests::sources;

use crate::assert_none;

const DELAY_NAMES: [&str; 4] = ["again", "backoff", "delay", "pause"];

/// Whether a statement assigns a multiple of a delay to that delay.
fn grows_delay(statement: &str) -> bool {
    let words: Vec<&str> = statement.split_whitespace().collect();
    let Some(at) = words.iter().rposition(|it| ["=", "*="].contains(it)) else {
        return false;
    };
    let (name, value) = (words[at.saturating_sub(1)], words[at + 1..].join(" "));
    let forms = ["# * 2", "# * 3", "2 * #", "#.saturating_mul("];
    let is_multiple = forms
        .iter()
        .any(|it| value.contains(&it.replace('#', name)));
    DELAY_NAMES.iter().any(|it| name.ends_with(it)) && (is_multiple || words[at] == "*=")
}

#[test]
fn retry_loops_share_one_backoff() {
    let mut found = Vec::new();
    for source in sources::rust() {
        if !source.path.contains("tests/") && source.text.split(';').any(grows_delay) {
            found.push(source.path);
        }
    }
    assert_none("use `caucus_sync::Backoff` for the delays in", &found);
}

#[test]
fn growing_delays_are_recognized() {
    assert!(grows_delay("self.pause =\n MAX.min(self.pause * 2)"));
    assert!(grows_delay("delay *= 2"));
    assert!(!grows_delay("limit = 2 * limit"));
    assert!(!grows_delay("let pause = backoff.next_delay()"));
}
