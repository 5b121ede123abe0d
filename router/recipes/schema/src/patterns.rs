//! Limits the cost of regular expressions.
//!
//! The validator's engine does not backtrack, but a match cannot be interrupted, and its worst case is proportional to the
//! compiled size of the pattern times the length of the string. Schemas with large patterns therefore accept shorter
//! strings. The interpreter takes the patterns that this engine rejects.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use jsonschema::{Keyword, PatternOptions, Regex, Retrieve, ValidationError, ValidationOptions};
use serde_json::{Map, Value, json};

use crate::annex_b;
use crate::interpreter::Interpreted;
use crate::metered::{Exceeded, Metered, timed};
use crate::structure::Subschema;

const PATTERN_BYTES_MAX: usize = 1024;
/// The compiled size of the smallest class of patterns. Each further class is four times as large.
const COMPILED_BYTES_MIN: usize = 4 << 10;
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// The maximum compiled size of all patterns of a schema.
const TOTAL_BYTES_MAX: usize = 16 << 20;
/// The size of a pattern's cache of DFA states.
const DFA_BYTES_MAX: usize = 64 << 10;
/// The maximum product of a compiled size and a string's length.
const MATCH_COST_MAX: usize = 1 << 32;
/// The maximum size of all lists of names. A further use of a list counts as one sixteenth.
const NAMES_BYTES_MAX: usize = 64 << 10;
/// The keyword that replaces `pattern` for the interpreter.
const INTERPRETED: &str = "x-pattern";

pub(crate) type ValidatorOptions = ValidationOptions<'static, Arc<dyn Retrieve>, Metered>;

/// The longest strings that a schema's patterns may match.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LengthLimits {
    pub(crate) string_bytes: usize,
    /// The limit for a property name, which every pattern in one `patternProperties` may match.
    pub(crate) name_bytes: usize,
}

impl LengthLimits {
    pub(crate) const NONE: LengthLimits = LengthLimits {
        string_bytes: MATCH_COST_MAX,
        name_bytes: MATCH_COST_MAX,
    };
}

/// The patterns of a schema.
pub(crate) struct Patterns<'a> {
    pub(crate) lengths: LengthLimits,
    /// The size class of each pattern; 0 if it is interpreted.
    sizes: HashMap<&'a str, usize>,
    /// The sum of the size classes.
    compiled_bytes: usize,
    interpreted: HashMap<String, Arc<Interpreted>>,
    /// The interpreted patterns in `patternProperties`, once for each use.
    of_names: Vec<&'a str>,
    /// The replacements of those patterns.
    name_lists: HashMap<&'a str, String>,
}

impl<'a> Patterns<'a> {
    /// Checks all patterns of a schema.
    pub(crate) fn check(all: &[Subschema<'a>]) -> Result<Patterns<'a>, String> {
        let mut patterns = Patterns {
            lengths: LengthLimits::NONE,
            sizes: HashMap::new(),
            compiled_bytes: 0,
            interpreted: HashMap::new(),
            of_names: Vec::new(),
            name_lists: HashMap::new(),
        };
        let (mut of_strings, mut of_names) = (1, 1);
        for subschema in all {
            let (value, pointer): (&'a Value, _) =
                (subschema.located.value, &subschema.located.pointer);
            if let Some(pattern) = value["pattern"].as_str() {
                let size = patterns.add(pattern);
                of_strings =
                    of_strings.max(size.map_err(|why| format!("`{pointer}/pattern`: {why}"))?);
            }
            let mut sum = 0;
            for (pattern, _) in value["patternProperties"].as_object().into_iter().flatten() {
                let size = patterns.add(pattern);
                let size = size.map_err(|why| format!("`{pointer}/patternProperties`: {why}"))?;
                patterns
                    .of_names
                    .extend((size == 0).then_some(pattern.as_str()));
                sum += size;
            }
            of_names = of_names.max(sum);
        }
        patterns.lengths = LengthLimits {
            string_bytes: MATCH_COST_MAX / of_strings,
            name_bytes: MATCH_COST_MAX / of_names,
        };
        Ok(patterns)
    }

    fn add(&mut self, pattern: &'a str) -> Result<usize, String> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(format!(
                "a pattern may have at most {PATTERN_BYTES_MAX} bytes"
            ));
        }
        if !self.sizes.contains_key(pattern) {
            let room = COMPILED_BYTES_MAX.min(TOTAL_BYTES_MAX - self.compiled_bytes);
            let size = compiled_size(pattern, room).unwrap_or(0);
            if size == 0 {
                let interpreted = Interpreted::new(timed(pattern))
                    .or_else(|_| Interpreted::new(&annex_b::to_strict(pattern)))?;
                self.interpreted
                    .insert(pattern.to_owned(), Arc::new(interpreted));
            }
            self.compiled_bytes += size;
            self.sizes.insert(pattern, size);
        }
        Ok(self.sizes[pattern])
    }

    /// The validator has no hook for `patternProperties`. An interpreted pattern there becomes a pattern that lists the
    /// matching names, out of those that `collect` finds in the values. Returns the length of the longest list.
    pub(crate) fn list_names(&mut self, collect: impl FnOnce(&mut BTreeSet<String>)) -> usize {
        let (mut names, mut bytes) = (BTreeSet::new(), 0);
        if !self.of_names.is_empty() {
            collect(&mut names);
        }
        for (at, pattern) in self.of_names.iter().copied().enumerate() {
            if let Some(list) = self.name_lists.get(pattern) {
                bytes += list.len() / 16;
            } else {
                let interpreted = &self.interpreted[pattern];
                // The first alternative matches nothing, and keeps the keys of equal lists distinct.
                let mut list = format!("^(?:$list{at}");
                for name in names.iter().filter(|name| interpreted.is_match(name)) {
                    list.push('|');
                    list.push_str(&escape(name));
                }
                list.push_str(")$");
                bytes += list.len();
                self.name_lists.insert(pattern, list);
            }
            if bytes > NAMES_BYTES_MAX {
                Exceeded::Names(NAMES_BYTES_MAX).raise();
            }
        }
        self.name_lists.values().map(String::len).max().unwrap_or(0)
    }

    /// Replaces the interpreted patterns in the keywords of a subschema.
    pub(crate) fn replace_interpreted(&self, keywords: &mut Map<String, Value>) {
        let pattern = keywords.get("pattern").and_then(Value::as_str);
        if pattern.is_some_and(|pattern| self.interpreted.contains_key(pattern))
            && let Some(pattern) = keywords.remove("pattern")
        {
            keywords.insert(INTERPRETED.to_owned(), pattern);
        }
        if let Some(Value::Object(members)) = keywords.get_mut("patternProperties") {
            for (pattern, schema) in std::mem::take(members) {
                let list = self.name_lists.get(pattern.as_str()).cloned();
                members.insert(list.unwrap_or(pattern), schema);
            }
        }
    }

    /// Returns the options of a validator that can match these patterns.
    pub(crate) fn into_options(self) -> ValidatorOptions {
        let interpreted = self.interpreted;
        validator_options().with_keyword(INTERPRETED, move |_, operand, _| {
            let pattern = operand.as_str().unwrap_or_default();
            let found = interpreted.get(pattern).cloned();
            Ok(Box::new(InterpretedKeyword {
                interpreted: found
                    .ok_or_else(|| ValidationError::custom("the pattern is unknown"))?,
                message: format!("the value does not match \"{pattern}\""),
            }))
        })
    }
}

fn validator_options() -> ValidatorOptions {
    jsonschema::options_for::<Metered>()
        .offline()
        .with_pattern_options(engine_options(TOTAL_BYTES_MAX))
        .should_validate_formats(true)
        // This format would parse a value as a pattern, without a size limit.
        .with_format("regex", |_: &str| true)
}

struct InterpretedKeyword {
    interpreted: Arc<Interpreted>,
    message: String,
}

impl<'i> Keyword<'i, Metered> for InterpretedKeyword {
    fn validate(&self, value: &'i Value) -> Result<(), ValidationError<'i>> {
        match self.is_valid(value) {
            true => Ok(()),
            false => Err(ValidationError::custom(self.message.as_str())),
        }
    }

    fn is_valid(&self, value: &'i Value) -> bool {
        let text = timed(Value::as_str(value));
        text.is_none_or(|text| self.interpreted.is_match(text))
    }
}

fn escape(name: &str) -> String {
    let escaped = name.chars().map(|one| match one {
        '\\' | '^' | '$' | '.' | '|' | '?' | '*' | '+' | '(' | ')' | '[' | ']' | '{' | '}' => {
            format!("\\{one}")
        }
        _ => one.to_string(),
    });
    escaped.collect()
}

fn engine_options(size_limit: usize) -> PatternOptions<Regex> {
    PatternOptions::regex()
        .size_limit(size_limit)
        .dfa_size_limit(DFA_BYTES_MAX)
}

/// Flags can enable case folding, which takes the validator's engine seconds for a few large character classes.
fn has_inline_flags(pattern: &str) -> bool {
    pattern.split("(?").skip(1).any(|group| {
        let rest = group.trim_start_matches(|flag| "imsxuUR-".contains(flag));
        rest.len() < group.len() && rest.starts_with([':', ')'])
    })
}

/// Returns the size class of a pattern that the validator's engine accepts. The engine reveals a size only by rejecting a
/// lower limit.
fn compiled_size(pattern: &str, size_max: usize) -> Option<usize> {
    if has_inline_flags(pattern) {
        return None;
    }
    let schema = json!({ "pattern": pattern, "patternProperties": { pattern: false } });
    let sizes = std::iter::successors(Some(COMPILED_BYTES_MIN), |size| Some(size * 4));
    sizes.take_while(|size| *size <= size_max).find(|size| {
        let options = jsonschema::options().offline();
        let options = options.with_pattern_options(engine_options(*size));
        options.build(timed(&schema)).is_ok()
    })
}
