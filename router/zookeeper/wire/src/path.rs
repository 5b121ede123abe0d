//! Validation of znode paths.

/// Whether a path is valid for a znode. With `is_sequential`, a number is appended, so the last name may be empty,
/// `.` or `..`.
pub fn is_valid(path: &str, is_sequential: bool) -> bool {
    let Some(rest) = path.strip_prefix('/') else {
        return false;
    };
    if rest.is_empty() {
        return true;
    }
    let mut names = rest.rsplit('/').skip(usize::from(is_sequential));
    rest.chars().all(is_allowed) && names.all(|name| !matches!(name, "" | "." | ".."))
}

/// Whether ZooKeeper allows a character. It checks UTF-16 code units, so characters that need a surrogate pair are
/// rejected too.
fn is_allowed(letter: char) -> bool {
    !matches!(letter, '\0'..='\x1f' | '\x7f'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_paths_are_rejected() {
        for path in ["/", "/a", "/a/b.c/..d", "/ä/語", "/a b"] {
            assert!(is_valid(path, false), "{path}");
        }
        let bad = [
            "",
            "a",
            "a/b",
            "/a/",
            "//",
            "/a//b",
            "/.",
            "/a/../b",
            "/a\0",
            "/a\u{1}",
            "/\u{e000}",
            "/\u{1f600}",
        ];
        for path in bad {
            assert!(!is_valid(path, false), "{path:?}");
        }
    }

    #[test]
    fn a_sequence_number_completes_the_last_name() {
        for path in ["/", "/a/", "/.", "/a/.."] {
            assert!(is_valid(path, true), "{path}");
        }
        for path in ["//", "/a//", "/./", "/../a", "/a\u{1}"] {
            assert!(!is_valid(path, true), "{path:?}");
        }
    }
}
