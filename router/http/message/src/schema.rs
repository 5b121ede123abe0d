//! Builders for response schemas. Responses are written field by field, so there are no types to derive schemas from.

use serde_json::{Map, Value, json};

use super::descriptions;

/// Marks a named schema, which appears once in the document's components.
pub const NAMED: &str = "x-named";

/// The schema of a response object. Methods take field names separated by spaces; a `?` suffix marks an optional field.
#[derive(Clone, Default)]
pub struct ObjectSchema {
    properties: Map<String, Value>,
    required: Vec<Value>,
}

/// Starts an object schema without fields.
pub fn fields() -> ObjectSchema {
    ObjectSchema::default()
}

impl ObjectSchema {
    /// Adds fields with the given schema.
    pub fn has(mut self, names: &str, schema: impl Into<Value>) -> ObjectSchema {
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

    /// Adds string fields.
    pub fn texts(self, names: &str) -> ObjectSchema {
        self.has(names, text())
    }

    /// Adds non-negative integer fields.
    pub fn numbers(self, names: &str) -> ObjectSchema {
        self.has(names, number())
    }

    /// Adds boolean fields.
    pub fn booleans(self, names: &str) -> ObjectSchema {
        self.has(names, json!({ "type": "boolean" }))
    }

    /// Adds an array field.
    pub fn list(self, name: &str, of: impl Into<Value>) -> ObjectSchema {
        self.has(name, list(of))
    }

    /// Adds the fields of key names that can be hidden from the caller.
    pub fn key_names(self, names: &str) -> ObjectSchema {
        names.split(' ').fold(self, |fields, name| {
            let fields = fields.texts(&format!("{name}? {name}64?"));
            fields.booleans(&format!("{name}_hidden?"))
        })
    }

    /// Adds the fields of a key, as text or in base64.
    pub fn key(self) -> ObjectSchema {
        self.texts("key? key64?")
    }

    /// Adds the fields of a value and its media type.
    pub fn value(self) -> ObjectSchema {
        self.has("value?", json!({}))
            .texts("value64? content_type?")
    }

    /// Adds the revision and version fields of a record.
    pub fn revisions(self) -> ObjectSchema {
        self.numbers("revision create_revision version")
    }

    /// Names the schema so that other schemas can refer to it.
    pub fn named(self, name: &str) -> Value {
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

/// Returns the schema of a signed integer.
pub fn integer() -> Value {
    json!({ "type": "integer", "format": "int64" })
}

/// Returns the schema of a floating-point number.
pub fn decimal() -> Value {
    json!({ "type": "number", "format": "double" })
}

/// Returns the schema of an integer in a range.
pub fn range(range: std::ops::RangeInclusive<usize>) -> Value {
    json!({ "type": "integer", "format": "int64", "minimum": range.start(), "maximum": range.end() })
}

/// Returns the schema of an array.
pub fn list(of: impl Into<Value>) -> Value {
    json!({ "type": "array", "items": of.into() })
}

/// Returns the union of the schemas.
pub fn either(schemas: impl IntoIterator<Item = Value>) -> Value {
    json!({ "anyOf": schemas.into_iter().collect::<Vec<_>>() })
}

/// Makes a schema nullable.
pub fn or_null(schema: impl Into<Value>) -> Value {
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
pub fn refer(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// Returns the schema of a stream message.
pub fn message(event: &str, fields: ObjectSchema) -> Value {
    fields.has("event", json!({ "const": event })).into()
}
