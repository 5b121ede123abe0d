//! Names the alternatives of unions, which client generators would otherwise number.

use serde_json::{Map, Value, json};

use super::schema::refer;

/// The field that identifies a message of a stream.
const TAG: &str = "event";
/// The tags and schemas of the messages that every tagged stream can contain.
const COMMON_MESSAGES: [(&str, &str); 2] = [("alive", "Alive"), ("end", "End")];

/// Moves each inline alternative of a named union into its own schema. A union of tagged messages also gets the common
/// messages and a discriminator.
pub(super) fn name_alternatives(schemas: &mut Map<String, Value>) {
    let mut added = Vec::new();
    for (union, schema) in schemas.iter_mut() {
        let keyword = match schema.get("oneOf") {
            Some(_) => "oneOf",
            None => "anyOf",
        };
        let Some(Value::Array(alternatives)) = schema.get_mut(keyword) else {
            continue;
        };
        let mut mapping = Map::new();
        for alternative in alternatives.iter_mut() {
            let tag = alternative["properties"][TAG]["const"].as_str();
            let Some(label) = tag.or_else(|| only_required_field(alternative)) else {
                continue;
            };
            let name = format!("{union}{}", pascal_case(label));
            let mut reference = refer(&name);
            mapping.extend(tag.map(|tag| (tag.to_owned(), reference["$ref"].clone())));
            std::mem::swap(alternative, &mut reference);
            added.push((name, reference));
        }
        if !mapping.is_empty() {
            for (tag, name) in COMMON_MESSAGES {
                mapping.insert(tag.to_owned(), refer(name)["$ref"].clone());
                alternatives.push(refer(name));
            }
            schema["discriminator"] = json!({ "propertyName": TAG, "mapping": mapping });
        }
    }
    for (name, schema) in added {
        let replaced = schemas.insert(name, schema);
        assert_eq!(replaced, None, "an alternative has the name of a type");
    }
}

fn only_required_field(schema: &Value) -> Option<&str> {
    match &schema["required"].as_array()?[..] {
        [field] => field.as_str(),
        _ => None,
    }
}

fn pascal_case(name: &str) -> String {
    let words = name.split('_').filter_map(|word| word.split_at_checked(1));
    words
        .map(|(first, rest)| first.to_uppercase() + rest)
        .collect()
}
