//! The schemas of parameters and headers. The schemas of bodies derive from their types.

use serde_json::{Value, json};

/// Returns the schema of a string.
pub fn text() -> Value {
    json!({ "type": "string" })
}

/// Returns a string enum of the space-separated words.
pub fn word(words: &str) -> Value {
    let words: Vec<&str> = words.split(' ').collect();
    json!({ "type": "string", "enum": words })
}

/// Returns the schema of a non-negative integer.
pub fn number() -> Value {
    json!({ "type": "integer", "format": "int64", "minimum": 0 })
}

/// Returns the schema of an integer in a range.
pub fn range(range: std::ops::RangeInclusive<usize>) -> Value {
    json!({ "type": "integer", "format": "int64", "minimum": range.start(), "maximum": range.end() })
}

/// Returns a reference to a named schema.
pub fn refer(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}
