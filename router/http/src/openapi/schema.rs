//! Schemas of answers: those are written field by field, so no type has them.

use serde_json::{Map, Value, json};

use super::words;

/// Marks a schema that has a name of its own; the document has it once.
pub(super) const NAMED: &str = "x-named";

/// An object that is answered. Names stand in one string, with spaces between; one that ends in `?` may be missing.
#[derive(Clone, Default)]
pub(crate) struct Fields {
    properties: Map<String, Value>,
    required: Vec<Value>,
}

/// An object without fields yet.
pub(crate) fn fields() -> Fields {
    Fields::default()
}

impl Fields {
    /// Fields with a schema.
    pub(crate) fn has(mut self, names: &str, schema: impl Into<Value>) -> Fields {
        let schema: Value = schema.into();
        for name in names.split(' ') {
            let mut schema = schema.clone();
            if let Some(is_optional) = name.strip_suffix('?') {
                self.add(is_optional, &mut schema);
            } else {
                self.add(name, &mut schema);
                self.required.push(name.into());
            }
        }
        self
    }

    fn add(&mut self, name: &str, schema: &mut Value) {
        if let (Some(said), Some(schema)) = (words::field(name), schema.as_object_mut()) {
            schema.entry("description").or_insert_with(|| said.into());
        }
        self.properties.insert(name.to_owned(), schema.take());
    }

    pub(crate) fn texts(self, names: &str) -> Fields {
        self.has(names, text())
    }

    pub(crate) fn numbers(self, names: &str) -> Fields {
        self.has(names, number())
    }

    pub(crate) fn booleans(self, names: &str) -> Fields {
        self.has(names, json!({ "type": "boolean" }))
    }

    pub(crate) fn list(self, name: &str, of: impl Into<Value>) -> Fields {
        self.has(name, list(of))
    }

    /// A key, as text or in base64.
    pub(crate) fn key(self) -> Fields {
        self.texts("key? key64?")
    }

    /// A value with its media type.
    pub(crate) fn value(self) -> Fields {
        self.has("value?", json!({}))
            .texts("value64? content_type?")
    }

    /// The revisions of a record.
    pub(crate) fn revisions(self) -> Fields {
        self.numbers("revision create_revision version")
    }

    /// Under a name, by which others mean it too.
    pub(crate) fn named(self, name: &str) -> Value {
        let mut schema = Value::from(self);
        schema[NAMED] = name.into();
        schema
    }
}

impl From<Fields> for Value {
    fn from(fields: Fields) -> Value {
        json!({ "type": "object", "properties": fields.properties, "required": fields.required })
    }
}

pub(crate) fn text() -> Value {
    json!({ "type": "string" })
}

/// One of some words, separated by spaces.
pub(crate) fn word(words: &str) -> Value {
    let words: Vec<&str> = words.split(' ').collect();
    json!({ "type": "string", "enum": words })
}

/// From 0 on.
pub(crate) fn number() -> Value {
    json!({ "type": "integer", "format": "int64", "minimum": 0 })
}

pub(crate) fn integer() -> Value {
    json!({ "type": "integer", "format": "int64" })
}

pub(crate) fn decimal() -> Value {
    json!({ "type": "number", "format": "double" })
}

/// A number in a range.
pub(crate) fn range(range: std::ops::RangeInclusive<usize>) -> Value {
    json!({ "type": "integer", "format": "int64", "minimum": range.start(), "maximum": range.end() })
}

pub(crate) fn list(of: impl Into<Value>) -> Value {
    json!({ "type": "array", "items": of.into() })
}

pub(crate) fn either(schemas: impl IntoIterator<Item = Value>) -> Value {
    json!({ "anyOf": schemas.into_iter().collect::<Vec<_>>() })
}

/// What may be `null`.
pub(crate) fn or_null(schema: impl Into<Value>) -> Value {
    let mut schema = schema.into();
    match schema
        .get("type")
        .and_then(Value::as_str)
        .map(str::to_owned)
    {
        Some(plain) if schema.get(NAMED).is_none() => {
            schema["type"] = json!([plain, "null"]);
            schema
        }
        _ => either([schema, json!({ "type": "null" })]),
    }
}

/// One that is [`named`](Fields::named) elsewhere.
pub(crate) fn refer(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// A message of a stream.
pub(crate) fn message(event: &str, fields: Fields) -> Value {
    fields.has("event", json!({ "const": event })).into()
}
