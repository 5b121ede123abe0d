//! References, sizes and stored schemas.

use std::time::Instant;

use serde_json::{Map, Value, json};

use super::{AMPLE, check, fields};
use crate::{Admission, Error, Job};

const DRAFT4: &str = "http://json-schema.org/draft-04/schema#";
const DRAFT7: &str = "http://json-schema.org/draft-07/schema#";

fn admit(schema: &str, admission: Admission) -> Result<(), Error> {
    let job = Job {
        path: "app/a".to_owned(),
        schema: schema.to_owned().into(),
        admission,
        documents: Vec::new(),
    };
    crate::run(&[job], Instant::now() + AMPLE)
}

/// Each schema requires an integer.
fn integer_schemas() -> Vec<Value> {
    let integer = json!({"type": "integer"});
    vec![
        json!({"$ref": "#/components/schemas/N", "components": {"schemas": {"N": integer}}}),
        json!({"$ref": "#/const/0", "$schema": DRAFT7, "const": [integer]}),
        json!({"$ref": "#/$defs/Map<a, é>~1100%", "$defs": {"Map<a, é>/100%": integer}}),
        json!({"$ref": "#n", "$defs": {"a": {"$anchor": "n", "type": "integer"}}}),
        json!({"$ref": "#n", "$schema": DRAFT4, "definitions": {"a": {"id": "#n", "type": "integer"}}}),
        json!({"$id": "https://example.com/a.json", "$ref": "a.json#/$defs/n", "$defs": {"n": integer}}),
        json!({"$id": "urn:a", "$ref": "urn:a#/$defs/n", "$defs": {"n": integer}}),
        // A pointer starts at the innermost resource.
        json!({"$ref": "b/c.json", "$defs": {"n": false, "c": {"$id": "b/c.json", "$ref": "#/$defs/n", "$defs": {"n": integer}}}}),
        json!({"$ref": "#/$defs/c/then", "$defs": {"n": false, "c": {"$id": "c", "then": {"$ref": "#/$defs/n"}, "$defs": {"n": integer}}}}),
        // Only draft 4 allows this `exclusiveMinimum`.
        json!({"allOf": [{"$schema": DRAFT4, "type": "integer", "minimum": 0, "exclusiveMinimum": true}]}),
        json!({"$schema": DRAFT4, "allOf": [{"$schema": DRAFT7, "const": 1}]}),
        json!({"$ref": "http://json-schema.org/draft-07/schema#/definitions/nonNegativeInteger"}),
        json!({"$dynamicRef": "#n", "$ref": "#/$defs/b", "$defs": {"a": {"$dynamicAnchor": "n", "type": "integer"}, "b": true}}),
        json!({"type": "integer", "$defs": {"unused": {"$ref": "other.json"}}}),
        json!({"type": "integer", "$defs": {"unused": {"type": "text"}}}),
        json!({"type": "integer", "pattern": "^(?!a)"}),
        json!({"type": "integer", "title": "x".repeat(128 << 10)}),
        json!({"type": "integer", "properties": Map::from_iter((0..4096).map(|n| (n.to_string(), json!(true))))}),
    ]
}

#[test]
fn references_within_the_document_are_resolved() {
    for schema in integer_schemas() {
        assert!(fields(&schema, &json!(1)).is_empty(), "{schema}");
        assert_eq!(fields(&schema, &json!("1")), [""], "{schema}");
    }
}

#[test]
fn unusual_schemas_are_admitted() {
    for schema in [
        json!(true),
        json!({"$id": "urn:a", "items": {"$ref": "#/$defs/a%20b"}, "$defs": {"a b": {"pattern": "^\\d+$"}}}),
        json!({"$schema": DRAFT4, "id": "not a URI", "additionalProperties": {"$ref": "#", "id": "#a"}}),
        json!({"pattern": r"^[\w-.]+$"}),
    ] {
        for admission in [Admission::New, Admission::Stored] {
            let result = admit(&schema.to_string(), admission);
            assert!(result.is_ok(), "{schema}: {result:?}");
        }
    }
}

#[test]
fn a_stored_schema_is_exempt_from_later_checks() {
    let repeated = r#"{"required": ["a"], "required": []}"#;
    assert!(admit(repeated, Admission::New).is_err());
    assert!(admit(repeated, Admission::Stored).is_ok());
}

#[test]
fn a_dynamic_reference_depends_on_the_path_to_it() {
    let list_of = |kind: &str| json!({"$id": kind, "$ref": "list", "$defs": {"item": {"$dynamicAnchor": "item", "type": kind}}});
    let lists = json!({
        "properties": {"a": list_of("integer"), "b": list_of("string"), "c": {"$ref": "list"}},
        "$defs": {"list": {"$id": "list", "items": {"$dynamicRef": "#item"}, "$defs": {"item": {"$dynamicAnchor": "item"}}}},
    });
    let value = json!({"a": [1, "x"], "b": [1, "x"], "c": [1, "x"]});
    assert_eq!(fields(&lists, &value), ["/a/1", "/b/0"]);
    let tree = json!({
        "$schema": "https://json-schema.org/draft/2019-09/schema", "$recursiveAnchor": true, "$ref": "tree", "maxItems": 1,
        "$defs": {"tree": {"$id": "tree", "$recursiveAnchor": true, "items": {"$recursiveRef": "#"}}},
    });
    assert_eq!(fields(&tree, &json!([[1, 2]])), ["/0"]);
}

#[test]
fn a_refusal_names_the_reference_and_its_cause() {
    let twice = json!({"a": {"$anchor": "n"}, "b": {"$anchor": "n", "type": "null"}});
    for (schema, cause) in [
        (
            json!({"$ref": "#/$defs/a"}),
            "`#/$ref`: the target of `#/$defs/a` does not exist",
        ),
        (
            json!({"items": {"$ref": "#a"}}),
            "`#/items/$ref`: the anchor `a` does not exist",
        ),
        (json!({"$ref": "b.json#/a"}), "`b.json` is another document"),
        (json!({"$ref": "#/title", "title": "a"}), "is not a schema"),
        (json!({"$ref": 1}), "must be a string"),
        (
            json!({"$ref": "#n", "$defs": twice}),
            "declare the identifier `n`",
        ),
        (
            json!({"$ref": "#/const", "const": {"$ref": "#"}}),
            "refers to itself",
        ),
        (
            json!({"$ref": "#/x/a", "x": {"a": {"minimum": "1"}}}),
            "`#/x/a/minimum`",
        ),
    ] {
        let error = check(&schema, &Value::Null)
            .expect_err("a refusal")
            .to_string();
        assert!(error.contains(cause), "{schema}: {error}");
    }
}
