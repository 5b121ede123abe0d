//! Builders for response schemas. Responses are written field by field, so there are no types to derive schemas from.

use serde_json::{Map, Value, json};

use super::descriptions;

/// Marks a named schema, which appears once in the document's components.
pub(super) const NAMED: &str = "x-named";

/// The schema of a response object. Methods take field names separated by spaces; a `?` suffix marks an optional field.
#[derive(Clone, Default)]
pub(crate) struct ObjectSchema {
    properties: Map<String, Value>,
    required: Vec<Value>,
}

/// Starts an object schema without fields.
pub(crate) fn fields() -> ObjectSchema {
    ObjectSchema::default()
}

impl ObjectSchema {
    /// Adds fields with the given schema.
    pub(crate) fn has(mut self, names: &str, schema: impl Into<Value>) -> ObjectSchema {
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
        if let (Some(description), Some(schema)) =
            (descriptions::field(name), schema.as_object_mut())
        {
            schema
                .entry("description")
                .or_insert_with(|| description.into());
        }
        self.properties.insert(name.to_owned(), schema.take());
    }

    pub(crate) fn texts(self, names: &str) -> ObjectSchema {
        self.has(names, text())
    }

    pub(crate) fn numbers(self, names: &str) -> ObjectSchema {
        self.has(names, number())
    }

    pub(crate) fn booleans(self, names: &str) -> ObjectSchema {
        self.has(names, json!({ "type": "boolean" }))
    }

    pub(crate) fn list(self, name: &str, of: impl Into<Value>) -> ObjectSchema {
        self.has(name, list(of))
    }

    /// Adds the fields of key names that can be hidden from the caller.
    pub(crate) fn key_names(self, names: &str) -> ObjectSchema {
        names.split(' ').fold(self, |fields, name| {
            let fields = fields.texts(&format!("{name}? {name}64?"));
            fields.booleans(&format!("{name}_hidden?"))
        })
    }

    /// Adds the fields of a key, as text or in base64.
    pub(crate) fn key(self) -> ObjectSchema {
        self.texts("key? key64?")
    }

    /// Adds the fields of a value and its media type.
    pub(crate) fn value(self) -> ObjectSchema {
        self.has("value?", json!({}))
            .texts("value64? content_type?")
    }

    /// Adds the revision and version fields of a record.
    pub(crate) fn revisions(self) -> ObjectSchema {
        self.numbers("revision create_revision version")
    }

    /// Names the schema so that other schemas can refer to it.
    pub(crate) fn named(self, name: &str) -> Value {
        let mut schema = Value::from(self);
        schema[NAMED] = name.into();
        schema
    }
}

impl From<ObjectSchema> for Value {
    fn from(fields: ObjectSchema) -> Value {
        json!({ "type": "object", "properties": fields.properties, "required": fields.required })
    }
}

pub(crate) fn text() -> Value {
    json!({ "type": "string" })
}

/// Returns a string enum of the space-separated words.
pub(crate) fn word(words: &str) -> Value {
    let words: Vec<&str> = words.split(' ').collect();
    json!({ "type": "string", "enum": words })
}

/// Returns the schema of a non-negative integer.
pub(crate) fn number() -> Value {
    json!({ "type": "integer", "format": "int64", "minimum": 0 })
}

pub(crate) fn integer() -> Value {
    json!({ "type": "integer", "format": "int64" })
}

pub(crate) fn decimal() -> Value {
    json!({ "type": "number", "format": "double" })
}

/// Returns the schema of an integer in a range.
pub(crate) fn range(range: std::ops::RangeInclusive<usize>) -> Value {
    json!({ "type": "integer", "format": "int64", "minimum": range.start(), "maximum": range.end() })
}

pub(crate) fn list(of: impl Into<Value>) -> Value {
    json!({ "type": "array", "items": of.into() })
}

pub(crate) fn either(schemas: impl IntoIterator<Item = Value>) -> Value {
    json!({ "anyOf": schemas.into_iter().collect::<Vec<_>>() })
}

/// Makes a schema nullable.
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

/// Returns a reference to a schema that is [`named`](ObjectSchema::named) elsewhere.
pub(crate) fn refer(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// Returns the schema of a stream message.
pub(crate) fn message(event: &str, fields: ObjectSchema) -> Value {
    fields.has("event", json!({ "const": event })).into()
}
