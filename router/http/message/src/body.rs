//! Parses JSON request bodies. Errors name the field and the expected type.

pub use caucus_http_types::or_default;
use serde::de::Deserialize;

use super::explain::explain;
use super::problem::{Code, Problem};

/// The UTF-8 byte order mark (BOM), which some editors write. It is not valid JSON.
const BOM: &[u8] = b"\xef\xbb\xbf";

/// Parses a body, borrowing strings and raw values from it.
pub fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    let text = text(body).map_err(|why| malformed(format!("the body is {why}")))?;
    serde_json::from_str(text).map_err(|error| malformed(explain::<T>(text, &error)))
}

/// Parses a body whose fields all have defaults. An empty body or `null` counts as `{}`.
pub fn parse_any<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    match body.trim_ascii() {
        b"" | b"null" => parse(b"{}"),
        _ => parse(body),
    }
}

/// Parses a body that may be omitted.
pub fn parse_optional<'a, T: Deserialize<'a> + Default>(body: &'a [u8]) -> Result<T, Problem> {
    match body.is_empty() {
        true => Ok(T::default()),
        false => parse(body),
    }
}

fn malformed(why: String) -> Problem {
    Problem::new(Code::MalformedJson, why)
}

/// Strips a leading BOM.
pub fn strip_bom(json: &[u8]) -> &[u8] {
    json.strip_prefix(BOM).unwrap_or(json)
}

/// Decodes JSON as UTF-8, as RFC 8259, section 8.1 requires. The error describes the invalid encoding.
pub fn text(json: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(strip_bom(json)).map_err(|error| {
        let hint = match json {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "; it starts with a UTF-16 byte order mark",
            _ => "",
        };
        format!("not UTF-8 from byte {} on{hint}", error.valid_up_to())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct TagsBody {
        #[serde(default, deserialize_with = "or_default")]
        tags: Vec<String>,
    }

    #[test]
    fn null_is_treated_as_omitted() {
        let none = TagsBody { tags: Vec::new() };
        for body in ["{}", r#"{"tags": null}"#, "\u{feff}{}", "", " null\r\n"] {
            assert_eq!(
                parse_any::<TagsBody>(body.as_bytes()).as_ref(),
                Ok(&none),
                "{body}"
            );
        }
        assert!(parse::<TagsBody>(b"").is_err());
    }

    #[test]
    fn a_non_utf8_body_is_rejected_with_the_cause() {
        for (body, cause) in [
            (
                &b"{\"tags\": [\"Z\xfcrich\"]}"[..],
                "not UTF-8 from byte 12 on",
            ),
            (b"\xff\xfe{\0}\0", "UTF-16"),
        ] {
            let problem = parse::<TagsBody>(body).expect_err("the body is not UTF-8");
            let mut shown = Vec::new();
            problem.write_json(&mut shown);
            let shown = String::from_utf8(shown).expect("JSON");
            assert!(shown.contains(cause), "{shown}");
        }
    }
}
