//! Derives the schemas of requests and responses from their types.

use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, ReplaceBoolSchemas};
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value};

use crate::descriptions;
use crate::handler::SchemaFn;

/// The generators of a document. A field with a default is optional in a request, but always present in a response.
pub(super) struct Generators {
    pub(super) requests: SchemaGenerator,
    pub(super) responses: SchemaGenerator,
}

impl Generators {
    pub(super) fn new() -> Generators {
        let settings = SchemaSettings::draft2020_12().with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.meta_schema = None;
        });
        // openapi-python-client rejects a document in which `true` is the schema of a field.
        let mut objects_only = ReplaceBoolSchemas::default();
        objects_only.skip_additional_properties = true;
        let settings = settings.with_transform(objects_only);
        let responses = settings.clone().for_serialize();
        Generators {
            requests: settings
                .with_transform(RecursiveTransform(describe_default))
                .into_generator(),
            responses: responses
                .with_transform(RecursiveTransform(adjust_fields))
                .into_generator(),
        }
    }

    /// Returns the schema of a response.
    pub(super) fn response(&mut self, schema: SchemaFn) -> Value {
        let mut schema = schema(&mut self.responses);
        for transform in self.responses.transforms_mut() {
            transform.transform(&mut schema);
        }
        schema.into()
    }

    /// Returns the named schemas of the requests and of the responses.
    pub(super) fn into_definitions(mut self) -> [Map<String, Value>; 2] {
        [&mut self.requests, &mut self.responses].map(|it| it.take_definitions(true))
    }
}

/// Moves the default of a request's field into its description, because openapi-typescript treats a field with `default` as
/// required. An empty or zero default needs no mention.
fn describe_default(schema: &mut Schema) {
    let Some(default) = schema.as_object_mut().and_then(|it| it.remove("default")) else {
        return;
    };
    let default = default.to_string();
    if !["null", "false", "0", "0.0", "\"\"", "[]", "{}"].contains(&&default[..]) {
        let default = default.trim_matches('"');
        let description = schema.get("description").and_then(Value::as_str);
        let description = format!("{} Defaults to `{default}`.", description.unwrap_or(""));
        schema.insert("description".to_owned(), description.trim_start().into());
    }
}

/// Removes what is true only for a client's parser: the default of a field, and `null` for a field that the server omits
/// instead. Also adds the shared descriptions.
fn adjust_fields(schema: &mut Schema) {
    let required = schema.get("required").and_then(Value::as_array).cloned();
    let Some(Value::Object(fields)) = schema.get_mut("properties") else {
        return;
    };
    for (name, field) in fields {
        let Value::Object(field) = field else {
            continue;
        };
        field.remove("default");
        if !required.iter().flatten().any(|it| it == name) {
            remove_null(field);
        }
        if let Some(shared) = descriptions::field(name) {
            field.entry("description").or_insert_with(|| shared.into());
        }
    }
}

fn remove_null(field: &mut Map<String, Value>) {
    if let Some(Value::Array(words)) = field.get_mut("enum") {
        words.retain(|word| !word.is_null());
    }
    if let Some(types) = field.get_mut("type").filter(|types| types[1] == "null") {
        *types = types[0].take();
    }
    let is_nullable = |it: &Value| it[1]["type"] == "null" && it.get(2).is_none();
    if field.get("anyOf").is_some_and(is_nullable)
        && let Some(Value::Object(first)) = field.remove("anyOf").map(|mut it| it[0].take())
    {
        field.extend(first);
    }
}
