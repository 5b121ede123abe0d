//! Request bodies that are JSON: what is wrong with one is told with the name of the field and what it takes.

use serde::de::{Deserialize, Deserializer};

use super::explain::explain;
use super::problem::{Code, Problem};

/// A mark that some editors begin a file with. It says nothing, and isn't JSON.
const MARK: &[u8] = b"\xef\xbb\xbf";

/// Reads a body; strings and raw values stay in it.
pub(crate) fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    let text = text(body).map_err(|why| malformed(format!("the body is {why}")))?;
    serde_json::from_str(text).map_err(|error| malformed(explain(text, &error)))
}

/// The same where every field has a default: nothing, or `null`, is the empty object.
pub(crate) fn parse_any<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    match body.trim_ascii() {
        b"" | b"null" => parse(b"{}"),
        _ => parse(body),
    }
}

fn malformed(why: String) -> Problem {
    Problem::new(Code::MalformedJson, why)
}

/// JSON without the mark that some editors begin it with.
pub(crate) fn unmarked(json: &[u8]) -> &[u8] {
    json.strip_prefix(MARK).unwrap_or(json)
}

/// JSON as text, which it is by RFC 8259, 8.1; or why it is none.
pub(crate) fn text(json: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(unmarked(json)).map_err(|error| {
        let hint = match json {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => ": it begins as UTF-16 does",
            _ => "",
        };
        format!("not UTF-8 from byte {} on{hint}", error.valid_up_to())
    })
}

/// For `deserialize_with` beside `default`: `null` is as good as no word. Go writes an empty list so.
pub(crate) fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Asked {
        #[serde(default, deserialize_with = "or_default")]
        tags: Vec<String>,
    }

    #[test]
    fn null_is_no_word() {
        let none = Asked { tags: Vec::new() };
        for body in ["{}", r#"{"tags": null}"#, "\u{feff}{}", "", " null\r\n"] {
            assert_eq!(
                parse_any::<Asked>(body.as_bytes()).as_ref(),
                Ok(&none),
                "{body}"
            );
        }
        assert!(parse::<Asked>(b"").is_err());
    }

    #[test]
    fn a_body_that_is_no_text_is_refused_with_the_cause() {
        for (body, cause) in [
            (
                &b"{\"tags\": [\"Z\xfcrich\"]}"[..],
                "not UTF-8 from byte 12 on",
            ),
            (b"\xff\xfe{\0}\0", "UTF-16"),
        ] {
            let problem = parse::<Asked>(body).expect_err("it is no text");
            let mut shown = Vec::new();
            problem.write_json(&mut shown);
            let shown = String::from_utf8(shown).expect("JSON");
            assert!(shown.contains(cause), "{shown}");
        }
    }
}
