use std::collections::{BTreeMap, BTreeSet};

use super::*;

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
        assert!(!fields.contains_key(schema::NAMED), "{fields:?}");
    });
    let unused = schemas.keys().filter(|name| !used.contains(*name));
    assert_eq!(unused.collect::<Vec<_>>(), Vec::<&String>::new());
}

#[test]
fn operations_are_unique_and_parameters_are_described() {
    let mut ids = BTreeSet::new();
    let mut paths = BTreeSet::new();
    for ((_, tag, _), operation) in operations() {
        assert!(
            ids.insert(operation.id),
            "duplicate operation id {}",
            operation.id
        );
        let place = (operation.method, operation.path);
        assert!(paths.insert(place), "duplicate operation {place:?}");
        let mut generator = SchemaGenerator::default();
        let written = operation.write(tag, &mut generator);
        for param in written["parameters"].as_array().expect("a list") {
            assert_ne!(param["description"], "", "{place:?}: {param}");
        }
        let answers = written["responses"].as_object().expect("an object");
        assert!(answers.keys().any(|status| status < &"300".to_owned()));
    }
}

/// Two schemas with the same name would overwrite each other in the document.
#[test]
fn schema_names_are_unique() {
    let mut named: BTreeMap<String, Value> = BTreeMap::new();
    let mut generator = SchemaGenerator::default();
    for ((_, tag, _), operation) in operations() {
        each(&operation.write(tag, &mut generator), &mut |fields| {
            let Some(Value::String(name)) = fields.get(schema::NAMED) else {
                return;
            };
            let mut schema = fields.clone();
            schema.remove("description");
            let schema = Value::Object(schema);
            let before = named.insert(name.clone(), schema.clone());
            assert!(before.is_none_or(|before| before == schema), "{name}");
        });
    }
    let types = generator.definitions();
    let both = named.keys().filter(|name| types.contains_key(*name));
    assert_eq!(both.collect::<Vec<_>>(), Vec::<&String>::new());
    let renamed = types.keys().filter(|name| name.ends_with('2'));
    assert_eq!(renamed.collect::<Vec<_>>(), Vec::<&String>::new());
}
