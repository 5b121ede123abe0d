//! Recognizes the schemas that nodes below format level 12 can compile.
//!
//! Such a node checks unused definitions too, follows only JSON Pointers to known keywords, has no interpreter and has
//! lower limits. Under any other schema, it would reject every publication.

use jsonschema::{Draft, uri};
use serde_json::Value;

use crate::keywords::REFERENCES;
use crate::metered::{memory_bytes, timed};
use crate::patterns::{self, Patterns};
use crate::structure::{self, Selection, Subschema};

const SCHEMA_BYTES_MAX: usize = 128 << 10;
const SUBSCHEMAS_MAX: usize = 4096;
/// The maximum memory of separate copies of all subschemas.
const COPIES_BYTES_MAX: usize = 64 << 20;

pub(crate) fn check(json: &[u8]) -> bool {
    let parsed = (json.len() <= SCHEMA_BYTES_MAX).then(|| serde_json::from_slice::<Value>(json));
    let Some(Ok(mut schema)) = parsed else {
        return false;
    };
    if let Value::Object(root) = &mut schema {
        root.retain(|name, value| !(matches!(name.as_str(), "$id" | "id") && value.is_string()));
    }
    let Ok(all) = structure::check(&schema, Selection::All) else {
        return false;
    };
    let children: usize = all.iter().map(|one| one.children.len()).sum();
    let copies = all.iter().map(|one| memory_bytes(timed(one.located.value)));
    // A target that is nobody's child lies below an unknown keyword.
    all.len() == children + 1
        && all.len() <= SUBSCHEMAS_MAX
        && copies.sum::<usize>() <= COPIES_BYTES_MAX
        && all
            .iter()
            .all(|one| has_old_keywords(one, all[0].located.draft))
        && Patterns::check(&all).is_ok_and(|patterns| patterns.are_portable())
        && (schema.is_boolean() || jsonschema::meta::is_valid(&schema))
        && patterns::validator_options().build(&schema).is_ok()
}

fn has_old_keywords(subschema: &Subschema<'_>, draft: Draft) -> bool {
    let value = subschema.located.value;
    let is_pointer = |reference: &str| {
        (reference == "#" || reference.starts_with("#/"))
            && (!reference.contains('%') || uri::from_str(reference).is_ok())
    };
    subschema.located.draft == draft
        && REFERENCES[1..]
            .iter()
            .all(|keyword| value.get(keyword).is_none())
        && value["$ref"].as_str().is_none_or(is_pointer)
        && value[draft.id_keyword()]
            .as_str()
            .is_none_or(|id| id.starts_with('#'))
}
