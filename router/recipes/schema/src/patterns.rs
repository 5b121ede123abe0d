//! Limits the cost of regular expressions.
//!
//! The engine does not backtrack, but a match cannot be interrupted, and its worst case is proportional to the compiled
//! size of the pattern times the length of the string. Schemas with large patterns therefore accept shorter strings.

use std::collections::HashMap;
use std::time::Instant;

use jsonschema::{PatternOptions, Regex};
use serde_json::{Map, json};

use crate::structure::Subschema;

const PATTERN_BYTES_MAX: usize = 1024;
/// The compiled size of the smallest class of patterns. Each further class is four times as large.
const COMPILED_BYTES_MIN: usize = 4 << 10;
pub(crate) const COMPILED_BYTES_MAX: usize = 4 << 20;
/// The maximum compiled size of all patterns of a schema.
const TOTAL_BYTES_MAX: usize = 16 << 20;
/// The size of a pattern's cache of DFA states.
const DFA_BYTES_MAX: usize = 64 << 10;
/// The maximum product of a compiled size and a string's length.
const MATCH_COST_MAX: usize = 1 << 32;

/// The longest strings that a schema's patterns may match.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LengthLimits {
    pub(crate) string_bytes: usize,
    /// The limit for a property name, which every pattern in `patternProperties` may match.
    pub(crate) name_bytes: usize,
}

pub(crate) fn options(size_limit: usize) -> PatternOptions<Regex> {
    PatternOptions::regex()
        .size_limit(size_limit)
        .dfa_size_limit(DFA_BYTES_MAX)
}

/// Checks all patterns of a schema.
pub(crate) fn check(all: &[Subschema<'_>], deadline: Instant) -> Result<LengthLimits, String> {
    let mut sizes: HashMap<&str, usize> = HashMap::new();
    let (mut largest, mut of_names, mut total) = (1, 1, 0);
    for Subschema { pointer, value, .. } in all {
        let names = value["patternProperties"]
            .as_object()
            .into_iter()
            .flat_map(Map::keys);
        let names = names.map(|pattern| ("patternProperties", pattern.as_str()));
        for (keyword, pattern) in names.chain(
            value["pattern"]
                .as_str()
                .map(|pattern| ("pattern", pattern)),
        ) {
            let size = match sizes.get(pattern) {
                Some(size) => *size,
                None => compiled_size(pattern, deadline)
                    .map_err(|why| format!("`{pointer}/{keyword}`: {why}"))?,
            };
            sizes.insert(pattern, size);
            match keyword {
                "pattern" => largest = largest.max(size),
                _ => of_names += size,
            }
            total += size;
            if total > TOTAL_BYTES_MAX {
                return Err(format!(
                    "the patterns compile to more than {TOTAL_BYTES_MAX} bytes in total"
                ));
            }
        }
    }
    Ok(LengthLimits {
        string_bytes: MATCH_COST_MAX / largest,
        name_bytes: MATCH_COST_MAX / of_names,
    })
}

/// Flags can enable case folding, which takes seconds for a few large character classes.
fn has_inline_flags(pattern: &str) -> bool {
    pattern.split("(?").skip(1).any(|group| {
        let rest = group.trim_start_matches(|flag| "imsxuUR-".contains(flag));
        rest.len() < group.len() && rest.starts_with([':', ')'])
    })
}

/// Returns the size class of a pattern. The engine reveals a size only by rejecting a lower limit.
fn compiled_size(pattern: &str, deadline: Instant) -> Result<usize, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!(
            "a pattern may have at most {PATTERN_BYTES_MAX} bytes"
        ));
    }
    if has_inline_flags(pattern) {
        return Err("inline flags, such as `(?i)`, are not supported".to_owned());
    }
    let schema = json!({ "pattern": pattern, "patternProperties": { pattern: false } });
    let mut size = COMPILED_BYTES_MIN;
    while size <= COMPILED_BYTES_MAX {
        if Instant::now() >= deadline {
            return Err("the patterns take too long to compile".to_owned());
        }
        let builder = jsonschema::options()
            .offline()
            .with_pattern_options(options(size));
        if builder.build(&schema).is_ok() {
            return Ok(size);
        }
        size *= 4;
    }
    Err("the pattern is malformed or too large, or uses lookaround or a backreference".to_owned())
}
