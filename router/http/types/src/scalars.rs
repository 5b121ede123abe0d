//! Field types with their own encoding, and functions for serde's attributes.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

/// The reason why `serde_json` rejects well-formed JSON as a [`RawValue`].
pub const RESERVED_FIELD_FAULT: &str = "an object starts with the reserved field `$serde_json::private::RawValue`; rename the field, or store the value under another content type";

/// Whether [`RESERVED_FIELD_FAULT`] describes the error. The library identifies that error only by its message.
pub fn is_reserved_field_error(error: &serde_json::Error) -> bool {
    error.is_data()
        && error
            .to_string()
            .starts_with("unsupported nesting of RawValue")
}

/// Whether the text is well-formed JSON with an object that starts with the reserved field.
pub fn has_reserved_field(json: &str) -> bool {
    // Most texts need no parsing, because they contain neither the name nor an escape that could spell it.
    (json.contains("$serde_json") || json.contains("\\u00"))
        && serde_json::from_str::<&RawValue>(json)
            .is_err_and(|error| is_reserved_field_error(&error))
}

/// A user's JSON value, which keeps its digits and the order of its fields. The default is an absent field, which differs from
/// `null`; declare it with `#[serde(skip_serializing_if = "Json::is_absent")]`.
#[derive(Debug, Clone, Default)]
pub struct Json(pub Option<Box<RawValue>>);

impl Json {
    /// Returns an absent value if `json` is malformed.
    pub fn parse(json: &[u8]) -> Json {
        Json(serde_json::from_slice(json).ok())
    }

    /// Returns a JSON string.
    pub fn string(text: &str) -> Json {
        Json(serde_json::value::to_raw_value(text).ok())
    }

    pub fn is_absent(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the JSON text.
    pub fn get(&self) -> Option<&str> {
        self.0.as_deref().map(RawValue::get)
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Json, D::Error> {
        Deserialize::deserialize(deserializer).map(|json| Json(Some(json)))
    }
}

impl JsonSchema for Json {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Json".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        Schema::default()
    }
}

// A string that borrows from the request buffer unless it contains escapes. (`Option<Cow<str>>` always copies.) A doc
// comment would become the description of every such field in the OpenAPI document.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Text<'a>(#[serde(borrow)] pub Cow<'a, str>);

impl<'a, T: Into<Cow<'a, str>>> From<T> for Text<'a> {
    fn from(text: T) -> Text<'a> {
        Text(text.into())
    }
}

// A number that is written with three decimal places.
#[derive(Debug, Clone, Copy, Default, PartialEq, PartialOrd, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Thousandths(pub f64);

impl Serialize for Thousandths {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let number = RawValue::from_string(format!("{:.3}", self.0));
        number.map_err(S::Error::custom)?.serialize(serializer)
    }
}

/// Treats `null` like an omitted field; use it as `deserialize_with` together with `default`. Go encodes an empty list
/// as `null`.
pub fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Deserializes `null` as a value rather than as `None`; use it as `deserialize_with` together with `default`.
pub fn given<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// The condition for `skip_serializing_if` that omits zero, `false` and an empty string or list.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Body {
        #[serde(flatten)]
        key: crate::Key,
        #[serde(skip_serializing_if = "Json::is_absent")]
        value: Json,
        rest: Thousandths,
    }

    #[test]
    fn only_an_object_that_starts_with_the_reserved_field_has_it() {
        for (json, expected) in [
            (r#"{"$serde_json::private::RawValue": "1"}"#, true),
            (
                r#"[0, {"a": { "$serde_json::private::RawValue": 1}}]"#,
                true,
            ),
            (r#"{"\u0024serde_json::private::RawValue": 1}"#, true),
            (r#"{"a": 1, "$serde_json::private::RawValue": 1}"#, false),
            (r#"{"$serde_json::private::RawValues": 1}"#, false),
            (r#"["$serde_json::private::RawValue"]"#, false),
            (r#"{"$serde_json::private::RawValue": "#, false),
        ] {
            assert_eq!(has_reserved_field(json), expected, "{json}");
        }
    }

    #[test]
    fn a_value_beside_a_flattened_key_stays_verbatim() {
        for json in [
            r#"{"key":"a","value":{"b":1.10,"a":1e999},"rest":1.500}"#,
            r#"{"key":"a","value":null,"rest":0.000}"#,
            r#"{"key":"a","rest":0.000}"#,
        ] {
            let body: Body = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&body).unwrap(), json);
        }
    }
}
