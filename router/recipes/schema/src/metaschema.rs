//! Checks a schema against the metaschema of its draft.
//!
//! The validator's own error copies the schema at each level above the mistake, which can take gigabytes. This check
//! builds an error only for the innermost invalid subschema.

use std::time::Instant;

use jsonschema::error::ValidationErrorKind;
use jsonschema::{Draft, ValidationError, draft4, draft6, draft7, draft201909, draft202012};
use serde_json::Value;

use crate::structure::Subschema;

type IsValid = fn(&Value) -> bool;
type Validate = fn(&Value) -> Result<(), ValidationError<'_>>;

/// Returns the location and the cause of a mistake. `all` lists each subschema before its children.
pub(crate) fn check(
    schema: &Value,
    all: &[Subschema<'_>],
    deadline: Instant,
) -> Result<(), String> {
    let (is_valid, validate): (IsValid, Validate) = match Draft::default().detect(schema) {
        Draft::Draft4 => (draft4::meta::is_valid, draft4::meta::validate),
        Draft::Draft6 => (draft6::meta::is_valid, draft6::meta::validate),
        Draft::Draft7 => (draft7::meta::is_valid, draft7::meta::validate),
        Draft::Draft201909 => (draft201909::meta::is_valid, draft201909::meta::validate),
        _ => (draft202012::meta::is_valid, draft202012::meta::validate),
    };
    if is_valid(schema) {
        return Ok(());
    }
    let objects = all.iter().rev().filter(|one| one.value.is_object());
    for subschema in objects.take_while(|_| Instant::now() < deadline) {
        validate(subschema.value).map_err(|error| describe(&subschema.pointer, &error))?;
    }
    Err("the schema does not match the metaschema of its draft".to_owned())
}

fn describe(pointer: &str, error: &ValidationError<'_>) -> String {
    // The deepest error of the alternatives is the most specific one.
    if let ValidationErrorKind::AnyOf { context } = error.kind()
        && let Some(inner) = context
            .iter()
            .flatten()
            .rev()
            .max_by_key(|inner| inner.instance_path().as_str().len())
    {
        return describe(pointer, inner);
    }
    format!("`{pointer}{}`: {error}", error.instance_path())
}
