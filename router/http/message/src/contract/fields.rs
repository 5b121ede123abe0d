//! Finds the fields of a JSON body that its parser skips, in one pass that the body's schema guides.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::body;
use crate::problem::{Problem, invalid};
use caucus_http_types::{RESERVED_FIELD_FAULT, Text, is_reserved_field_error};

/// The limits of the names in one response header.
const NAMES_MAX: usize = 32;
pub(super) const NAME_CHARS_MAX: usize = 64;

/// The objects of a body, with the outermost one first. An array has the shape of its items.
pub struct BodyShapes(Vec<ObjectShape>);

#[derive(Default)]
struct ObjectShape {
    /// The index of each known field's shape.
    fields: BTreeMap<String, usize>,
    /// Whether the parser skips unknown fields.
    is_open: bool,
}

impl BodyShapes {
    /// Returns the shapes for an operation that reads no body.
    pub fn without_fields() -> BodyShapes {
        BodyShapes(vec![ObjectShape {
            fields: BTreeMap::new(),
            is_open: true,
        }])
    }

    /// Returns the shapes of a type, or `None` if it rejects all unknown fields.
    pub fn of<T: JsonSchema>() -> Option<BodyShapes> {
        let root = schemars::SchemaGenerator::default().into_root_schema_for::<T>();
        let root = root.as_value();
        // Each distinct schema gets one shape, which ends the recursion of nested transactions.
        let (mut schemas, mut shapes) = (vec![root], Vec::new());
        while let Some(&schema) = schemas.get(shapes.len()) {
            let mut shape = ObjectShape::default();
            shape.add(schema, root, &mut schemas);
            shapes.push(shape);
        }
        let is_open = shapes.iter().any(|shape| shape.is_open);
        is_open.then_some(BodyShapes(shapes))
    }

    /// Returns the names of the unknown fields. If the operation `writes`, fails for a field that would restrict the write.
    pub fn unknown_fields(&self, json: &[u8], writes: bool) -> Result<Vec<String>, Problem> {
        let mut found = UnknownFields::default();
        if !json.is_empty() {
            let scan = FieldScan {
                shapes: &self.0,
                at: 0,
                writes,
                found: &mut found,
            };
            let mut parser = serde_json::Deserializer::from_slice(body::strip_bom(json));
            // The handler or the contract reports malformed JSON. The handler would skip an unknown field that ends the scan,
            // and a later field may be a restriction.
            if let Err(error) = scan.deserialize(&mut parser)
                && is_reserved_field_error(&error)
            {
                return Err(invalid(RESERVED_FIELD_FAULT));
            }
        }
        match found.restriction {
            None => Ok(found.names),
            Some(name) => Err(invalid(format!(
                "this operation does not support `{name}`; nothing was changed"
            ))),
        }
    }
}

impl ObjectShape {
    fn add<'s>(&mut self, schema: &'s Value, root: &'s Value, schemas: &mut Vec<&'s Value>) {
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            self.is_open |= schema.get("additionalProperties").is_none();
            let known = schemas.iter().position(|known| *known == field);
            let at = known.unwrap_or(schemas.len());
            if known.is_none() {
                schemas.push(field);
            }
            self.fields.insert(name.clone(), at);
        }
        let target = schema["$ref"].as_str();
        let target = target.and_then(|path| root.pointer(path.strip_prefix('#')?));
        let lists = ["oneOf", "anyOf", "allOf"].map(|word| schema[word].as_array());
        let parts = lists.into_iter().flatten().flatten();
        for part in parts.chain(target).chain(schema.get("items")) {
            self.add(part, root, schemas);
        }
    }
}

/// Whether a field is a condition or a dry run.
pub(super) fn is_restriction(name: &str) -> bool {
    matches!(name, "if" | "dry_run") || name.starts_with("if_")
}

#[derive(Default)]
struct UnknownFields {
    names: Vec<String>,
    /// A condition or a dry run.
    restriction: Option<String>,
}

impl UnknownFields {
    fn add(&mut self, name: &str, value: &RawValue, writes: bool) {
        let restricts = is_restriction(name);
        let name = name.chars().take(NAME_CHARS_MAX);
        let name = name.map(|c| match c.is_ascii_graphic() && c != ',' {
            true => c,
            false => '?',
        });
        let name: String = name.collect();
        if writes && restricts && !matches!(value.get(), "null" | "false" | "[]") {
            self.restriction = Some(name);
        } else if self.names.len() < NAMES_MAX && !self.names.contains(&name) {
            self.names.push(name);
        }
    }
}

/// Scans one JSON value with the shape at index `at`.
struct FieldScan<'a> {
    shapes: &'a [ObjectShape],
    at: usize,
    writes: bool,
    found: &'a mut UnknownFields,
}

impl FieldScan<'_> {
    fn inner(&mut self, at: usize, writes: bool) -> FieldScan<'_> {
        FieldScan {
            shapes: self.shapes,
            at,
            writes: self.writes && writes,
            found: self.found,
        }
    }
}

impl<'de> DeserializeSeed<'de> for FieldScan<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        let shape = &self.shapes[self.at];
        match shape.fields.is_empty() && !shape.is_open {
            true => parser.deserialize_ignored_any(IgnoredAny).map(|_| ()),
            false => parser.deserialize_any(self),
        }
    }
}

macro_rules! skip_scalars {
    ($($visit:ident($($scalar:ty)?)),*) => {
        $(fn $visit<E: serde::de::Error>(self $(, _: $scalar)?) -> Result<(), E> { Ok(()) })*
    };
}

impl<'de> Visitor<'de> for FieldScan<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    skip_scalars! { visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str) }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        let at = self.at;
        while items.next_element_seed(self.inner(at, true))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<(), A::Error> {
        let shapes = self.shapes;
        let shape = &shapes[self.at];
        while let Some(Text(name)) = fields.next_key::<Text<'de>>()? {
            if let Some(&at) = shape.fields.get(&*name) {
                // The `get` of a transaction writes nothing.
                fields.next_value_seed(self.inner(at, name != "get"))?;
                continue;
            }
            let value: &RawValue = fields.next_value()?;
            if shape.is_open {
                self.found.add(&name, value, self.writes);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserved_field_hides_no_restriction() {
        let body = br#"{"a": {"$serde_json::private::RawValue": 1}, "dry_run": true}"#;
        let names = BodyShapes::without_fields().unknown_fields(body, true);
        assert_eq!(names, Err(invalid(RESERVED_FIELD_FAULT)));
    }

    #[test]
    fn the_names_are_bounded() {
        let fields = (0..100).map(|n| (format!("{n:x<100}"), Value::Null));
        let body = Value::Object(fields.collect()).to_string();
        let names = BodyShapes::without_fields().unknown_fields(body.as_bytes(), true);
        let names = names.expect("no field restricts the write");
        assert_eq!(names.concat().len(), NAMES_MAX * NAME_CHARS_MAX);
    }
}
