use std::collections::BTreeSet;

use serde_json::json;

use super::*;
use crate::media::NDJSON;

fn each(value: &Value, look: &mut impl FnMut(&Map<String, Value>)) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| each(value, look)),
        Value::Object(fields) => {
            look(fields);
            fields.values().for_each(|value| each(value, look));
        }
        _ => {}
    }
}

#[test]
fn all_references_resolve_and_all_schemas_are_used() {
    let document = describe();
    let schemas = document["components"]["schemas"].as_object();
    let schemas = schemas.expect("the document has schemas");
    let mut used = BTreeSet::new();
    each(&document, &mut |fields| {
        if let Some(Value::String(path)) = fields.get("$ref") {
            let name = path.strip_prefix("#/components/schemas/").expect(path);
            assert!(schemas.contains_key(name), "{name}");
            used.insert(name.to_owned());
        }
    });
    let unused = schemas.keys().filter(|name| !used.contains(*name));
    assert_eq!(unused.collect::<Vec<_>>(), Vec::<&String>::new());
}

#[test]
fn operations_are_unique_and_parameters_are_described() {
    let mut ids = BTreeSet::new();
    let mut paths = BTreeSet::new();
    let document = describe();
    for (_, operation) in operations() {
        assert!(
            ids.insert(operation.id),
            "duplicate operation id {}",
            operation.id
        );
        let place = (operation.method, operation.path);
        assert!(paths.insert(place), "duplicate operation {place:?}");
        let written = &document["paths"][operation.path][operation.method];
        for param in written["parameters"].as_array().expect("a list") {
            assert_ne!(param["description"], "", "{place:?}: {param}");
        }
        let responses = written["responses"].as_object().expect("an object");
        assert!(responses.keys().any(|status| status < &"300".to_owned()));
    }
}

/// A generator appends a number to the second of two schemas with the same name.
#[test]
fn schema_names_are_unique() {
    let document = describe();
    let schemas = document["components"]["schemas"].as_object();
    let names = schemas.expect("the document has schemas").keys();
    let renamed = names.filter(|name| name.ends_with('2'));
    assert_eq!(renamed.collect::<Vec<_>>(), Vec::<&String>::new());
}

/// openapi-typescript treats a field with a default as required, and openapi-python-client rejects a boolean schema.
#[test]
fn the_schema_of_each_field_is_an_object_without_a_default() {
    each(&describe(), &mut |schema| {
        let fields = schema.get("properties").and_then(Value::as_object);
        for (name, field) in fields.into_iter().flatten() {
            assert!(field.is_object(), "{name}");
            assert_eq!(field.get("default"), None, "{name}");
        }
    });
}

fn resolve<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    match schema["$ref"].as_str() {
        Some(path) => document.pointer(&path[1..]).expect(path),
        None => schema,
    }
}

/// A client that takes the first alternative whose required fields are present must find the right one.
#[test]
fn each_alternative_requires_a_field_that_the_later_ones_lack() {
    let document = describe();
    each(&document, &mut |union| {
        let listed = union.get("anyOf").or(union.get("oneOf"));
        let listed = listed.and_then(Value::as_array).into_iter().flatten();
        let resolved = listed.map(|alternative| resolve(&document, alternative));
        let objects = Vec::from_iter(resolved.filter(|it| it["properties"].is_object()));
        if union.contains_key("discriminator") {
            return;
        }
        for (at, earlier) in objects.iter().enumerate() {
            for later in &objects[at + 1..] {
                let required = earlier["required"].as_array().into_iter().flatten();
                let mut required = required.filter_map(Value::as_str);
                let differs = required.any(|name| later["properties"].get(name).is_none());
                assert!(differs, "{earlier} also matches {later}");
            }
        }
    });
}

#[test]
fn the_messages_of_each_stream_have_a_discriminator() {
    let document = describe();
    let mut found = 0;
    each(&document["paths"], &mut |content| {
        if !content.contains_key("text/event-stream") {
            return;
        }
        found += 1;
        let union = resolve(&document, &content[NDJSON]["schema"]["items"]);
        let mapping = union["discriminator"]["mapping"].as_object();
        let mapping = mapping.unwrap_or_else(|| panic!("no discriminator: {union}"));
        assert_eq!(Some(mapping.len()), union["oneOf"].as_array().map(Vec::len));
        assert!(mapping.contains_key("end"), "{union}");
        for (tag, path) in mapping {
            let message = json!({ "$ref": path });
            let message = resolve(&document, &message);
            assert_eq!(message["properties"]["event"]["const"], tag.as_str());
        }
    });
    assert!(found > 0);
}
