//! Checks the references and the size of a schema before it is compiled.

use std::collections::HashMap;

use jsonschema::Draft;
use serde_json::Value;

use crate::metered::memory_bytes;
use crate::violation::child_pointer;

const SUBSCHEMAS_MAX: usize = 4096;
/// The maximum memory of separate copies of all subschemas. The validator copies some, such as the operand of `not`.
const COPIES_BYTES_MAX: usize = 64 << 20;
/// The maximum length of the JSON Pointer of a subschema.
const POINTER_BYTES_MAX: usize = 1024;
/// The maximum number of subschemas that apply to one field after references are expanded.
const EXPANSION_MAX: usize = 10_000;
/// The maximum nesting of those subschemas.
pub(crate) const DEPTH_MAX: usize = 32;
/// The validator evaluates the subschemas next to an `unevaluated…` keyword up to this many times.
const UNEVALUATED_FACTOR: usize = 3;

/// A schema, or a part of it that is itself a schema.
pub(crate) struct Subschema<'a> {
    /// The location in the document, such as `#/properties/size`.
    pub(crate) pointer: String,
    pub(crate) value: &'a Value,
    /// The indexes of the subschemas that apply to the same field as this one.
    pub(crate) in_place: Vec<usize>,
}

/// Returns all subschemas, or the reason why the schema is not supported.
pub(crate) fn check(schema: &Value) -> Result<Vec<Subschema<'_>>, String> {
    let mut all = Vec::new();
    collect(schema, "#".to_owned(), &mut all)?;
    let draft = Draft::default().detect(schema);
    let mut copies_bytes = 0;
    for subschema in &all {
        copies_bytes += memory_bytes(subschema.value);
        if copies_bytes > COPIES_BYTES_MAX {
            return Err("large subschemas are nested too deeply; move them to `$defs`".to_owned());
        }
        check_keywords(subschema, draft)?;
    }
    link_references(&mut all)?;
    let mut expansions = vec![Expansion::Unvisited; all.len()];
    for at in 0..all.len() {
        expand(&all, at, 0, &mut expansions)?;
    }
    Ok(all)
}

fn collect<'a>(
    value: &'a Value,
    pointer: String,
    all: &mut Vec<Subschema<'a>>,
) -> Result<(), String> {
    if all.len() == SUBSCHEMAS_MAX {
        return Err(format!(
            "a schema may have at most {SUBSCHEMAS_MAX} subschemas"
        ));
    }
    if pointer.len() > POINTER_BYTES_MAX {
        return Err(format!(
            "the location of a subschema may have at most {POINTER_BYTES_MAX} bytes"
        ));
    }
    let at = all.len();
    all.push(Subschema {
        pointer,
        value,
        in_place: Vec::new(),
    });
    for (keyword, operand) in value.as_object().into_iter().flatten() {
        let (is_map, in_place) = match keyword.as_str() {
            "allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" => (false, true),
            "dependencies" | "dependentSchemas" => (true, true),
            "properties" | "patternProperties" | "$defs" | "definitions" => (true, false),
            "additionalProperties" | "unevaluatedProperties" | "propertyNames" => (false, false),
            "items" | "prefixItems" | "additionalItems" | "unevaluatedItems" => (false, false),
            "contains" | "contentSchema" => (false, false),
            _ => continue,
        };
        for (suffix, child) in children(operand, is_map) {
            let index = all.len();
            all[at].in_place.extend(in_place.then_some(index));
            collect(child, format!("{}/{keyword}{suffix}", all[at].pointer), all)?;
        }
    }
    Ok(())
}

/// Returns the subschemas in a keyword's operand, with their relative pointers.
fn children(operand: &Value, is_map: bool) -> Vec<(String, &Value)> {
    match operand {
        Value::Object(members) if is_map => members
            .iter()
            .map(|(name, child)| (child_pointer("", name), child))
            .collect(),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .map(|(at, child)| (format!("/{at}"), child))
            .collect(),
        _ => vec![(String::new(), operand)],
    }
}

/// Rejects the keywords with which the validator would resolve a reference differently from [`link_references`].
fn check_keywords(subschema: &Subschema<'_>, draft: Draft) -> Result<(), String> {
    let Subschema { pointer, value, .. } = subschema;
    if draft == Draft::Unknown || draft.detect(value) != draft {
        return Err(format!(
            "`{pointer}/$schema`: the whole schema must use one of the drafts 4, 6, 7, 2019-09 and 2020-12"
        ));
    }
    for keyword in ["$dynamicRef", "$recursiveRef"] {
        if value.get(keyword).is_some() {
            return Err(format!(
                "`{pointer}/{keyword}`: the keyword is not supported; use `$ref`"
            ));
        }
    }
    let id = if draft == Draft::Draft4 { "id" } else { "$id" };
    match value[id].as_str() {
        Some(uri) if !uri.starts_with('#') => Err(format!(
            "`{pointer}/{id}`: only the root of a schema may have a URI"
        )),
        _ => Ok(()),
    }
}

fn link_references(all: &mut [Subschema<'_>]) -> Result<(), String> {
    let pointers = all.iter().map(|one| one.pointer.clone().into_bytes());
    let indexes: HashMap<Vec<u8>, usize> = pointers.zip(0..).collect();
    for subschema in all {
        let Some(reference) = subschema.value["$ref"].as_str() else {
            continue;
        };
        let pointer = percent_decode(reference).filter(|_| reference.starts_with('#'));
        let Some(target) = pointer.and_then(|pointer| indexes.get(&pointer)) else {
            return Err(format!(
                "`{}/$ref`: a reference must point to a subschema of the same document, as in `#/$defs/NAME`",
                subschema.pointer
            ));
        };
        subschema.in_place.push(*target);
    }
    Ok(())
}

fn percent_decode(text: &str) -> Option<Vec<u8>> {
    let mut parts = text.split('%');
    let mut decoded = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        decoded.push(u8::from_str_radix(digits, 16).ok().filter(|_| is_hex)?);
        decoded.extend_from_slice(rest.as_bytes());
    }
    Some(decoded)
}

#[derive(Clone, Copy)]
enum Expansion {
    Unvisited,
    InProgress,
    Done { count: usize, depth: usize },
}

/// Returns the number and the depth of the subschemas that a subschema applies to one field.
fn expand(
    all: &[Subschema<'_>],
    at: usize,
    level: usize,
    expansions: &mut [Expansion],
) -> Result<(usize, usize), String> {
    let Subschema {
        pointer,
        value,
        in_place,
    } = &all[at];
    let too_deep = || {
        format!("`{pointer}`: references and combinators may be nested at most {DEPTH_MAX} deep")
    };
    match expansions[at] {
        Expansion::Done { count, depth } => return Ok((count, depth)),
        Expansion::InProgress => {
            return Err(format!(
                "`{pointer}` refers to itself without descending into a property or an item"
            ));
        }
        Expansion::Unvisited if level > DEPTH_MAX => return Err(too_deep()),
        Expansion::Unvisited => expansions[at] = Expansion::InProgress,
    }
    let (mut count, mut depth) = (1, 0);
    for child in in_place {
        let (child_count, child_depth) = expand(all, *child, level + 1, expansions)?;
        count += child_count;
        depth = depth.max(child_depth + 1);
    }
    if !value["unevaluatedProperties"].is_null() || !value["unevaluatedItems"].is_null() {
        count *= UNEVALUATED_FACTOR;
    }
    if depth > DEPTH_MAX {
        return Err(too_deep());
    }
    if count > EXPANSION_MAX {
        return Err(format!(
            "`{pointer}` expands to more than {EXPANSION_MAX} subschemas for one field"
        ));
    }
    expansions[at] = Expansion::Done { count, depth };
    Ok((count, depth))
}
