//! Values in JSON bodies: `value` or `value64`, with a `content_type`.

use std::borrow::Cow;

use bytes::Bytes;
use caucus_http_types::Text;
use serde_json::value::RawValue;

use super::problem::{Code, Problem};
use super::{key, media};

/// Converts a string to `Bytes`. A borrowed string shares `body`, the buffer that it was parsed from.
pub(crate) fn bytes(text: Text<'_>, body: &Bytes) -> Bytes {
    match text.0 {
        Cow::Borrowed(text) => body.slice_ref(text.as_bytes()),
        Cow::Owned(text) => Bytes::from(text.into_bytes()),
    }
}

/// Returns the value in a body and its media type. A string is text unless its type is JSON. Any other value is JSON
/// and is kept verbatim.
pub(crate) fn of<'a>(
    (value, value64): (Option<&'a RawValue>, Option<Text<'a>>),
    content_type: Option<&'a str>,
    body: &Bytes,
) -> Result<(Bytes, &'a str), Problem> {
    // If `value64` is given, `null` means that `value` is omitted.
    let value = value.filter(|value| value64.is_none() || value.get() != "null");
    match (value, value64) {
        (Some(value), None) => json(value, content_type, body),
        (None, Some(encoded)) => {
            let content_type = content_type.unwrap_or(media::BYTES);
            let value = key::base64(encoded.0.as_bytes())?;
            Ok((media::checked(content_type, value)?, content_type))
        }
        (Some(_), Some(_)) | (None, None) => Err(Problem::new(
            Code::MalformedJson,
            "exactly one of `value` and `value64` is required",
        )),
    }
}

fn json<'a>(
    value: &'a RawValue,
    named: Option<&'a str>,
    body: &Bytes,
) -> Result<(Bytes, &'a str), Problem> {
    let raw = value.get();
    let stays_json = named.is_some_and(|named| media::kind(named) == media::MediaKind::Json);
    if !raw.starts_with('"') || stays_json {
        let content_type = named.unwrap_or(media::JSON);
        let bytes = body.slice_ref(raw.as_bytes());
        return Ok((
            media::checked_raw(content_type, bytes, value)?,
            content_type,
        ));
    }
    let text: Text<'_> = serde_json::from_str(raw).map_err(|error| {
        let why = media::check_readable(raw).err();
        let why = why.map_or_else(|| error.to_string(), str::to_owned);
        Problem::new(Code::MalformedJson, format!("`value`: {why}"))
    })?;
    let content_type = named.unwrap_or(media::TEXT);
    Ok((
        media::checked(content_type, bytes(text, body))?,
        content_type,
    ))
}

#[cfg(test)]
mod tests {
    use caucus_http_types::given;

    use super::*;

    #[derive(serde::Deserialize)]
    struct ValueBody<'a> {
        #[serde(borrow, default, deserialize_with = "given")]
        value: Option<&'a RawValue>,
        #[serde(borrow, default)]
        value64: Option<Text<'a>>,
        #[serde(borrow, default)]
        content_type: Option<&'a str>,
    }

    fn stored_form(body: &'static str) -> Result<(String, String), Code> {
        let requested: ValueBody<'_> = serde_json::from_str(body).expect(body);
        let given = (requested.value, requested.value64);
        let stored = of(
            given,
            requested.content_type,
            &Bytes::from_static(body.as_bytes()),
        );
        let stored = stored.map_err(|problem| problem.code)?;
        let text = String::from_utf8(stored.0.to_vec()).expect("text");
        Ok((text, stored.1.to_owned()))
    }

    #[test]
    fn values_are_stored_verbatim() {
        let json = |text: &str| Ok((text.to_owned(), media::JSON.to_owned()));
        let text = |text: &str| Ok((text.to_owned(), media::TEXT.to_owned()));
        for (body, expected) in [
            (r#"{"value": 1.10}"#, json("1.10")),
            (
                r#"{"value": {"b": 12e5, "a": 1} }"#,
                json(r#"{"b": 12e5, "a": 1}"#),
            ),
            (r#"{"value": null}"#, json("null")),
            (r#"{"value": "a\n"}"#, text("a\n")),
            (
                r#"{"value": "a\n", "content_type": "application/json"}"#,
                json(r#""a\n""#),
            ),
            (
                r#"{"value": null, "value64": "YQ==", "content_type": "text/plain"}"#,
                text("a"),
            ),
            (
                r#"{"value": 1, "value64": "YQ=="}"#,
                Err(Code::MalformedJson),
            ),
            ("{}", Err(Code::MalformedJson)),
            (r#"{"value": "\ud800"}"#, Err(Code::MalformedJson)),
            (r#"{"value": ["\ud800"]}"#, Err(Code::MalformedJson)),
        ] {
            assert_eq!(stored_form(body), expected, "{body}");
        }
    }
}
