//! Selects the fields of a response and formats their values.

use caucus_http_types::Json;
use indicatif::HumanCount;
use serde::Serialize;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{Tone, units};
use crate::json::one_line;

/// A title, the function that selects the value of a row, and the value's format.
pub(crate) type Column<T> = (&'static str, fn(&T) -> Value, CellFormat);

/// Returns a field as the value of a cell. `None` gives an empty cell.
pub(crate) fn cell(field: impl Serialize) -> Value {
    serde_json::to_value(field).unwrap_or_default()
}

/// Returns a user's value for [`CellFormat::Data`], as JSON text, which preserves its digits and field order.
pub(crate) fn data_cell(value: &Json, base64: &Option<String>) -> Value {
    let binary = || Some(format!("base64:{}", base64.as_ref()?));
    value.get().map(str::to_owned).or_else(binary).into()
}

/// The presentation of a value.
#[derive(Clone, Copy)]
pub(crate) enum CellFormat {
    /// A name, a key or an ID, which is never shortened.
    Name,
    /// Free text, which a table shortens to fit.
    Note,
    /// A user's JSON value, which a table shortens to fit.
    Data,
    /// A state, colored by its severity.
    Status,
    Count,
    Bytes,
    /// A fraction, as a percentage.
    Share,
    /// A number per second.
    Rate,
    /// A rate that is highlighted unless it is zero.
    ErrorRate,
    /// A latency in milliseconds.
    Latency,
    /// A duration in seconds.
    Seconds,
    /// The age of a time that is given in Unix milliseconds or in RFC 3339.
    Age,
}

impl CellFormat {
    pub(super) fn is_quantity(self) -> bool {
        use CellFormat::{Age, Bytes, Count, ErrorRate, Latency, Rate, Seconds, Share};
        matches!(
            self,
            Count | Bytes | Share | Rate | ErrorRate | Latency | Seconds | Age
        )
    }

    /// Formats a value, without escaping. Null gives an empty text.
    pub(crate) fn format(self, value: &Value, now_ms: u64) -> String {
        let number = value.as_f64();
        let text = match self {
            Self::Name | Self::Note | Self::Status => None,
            Self::Data => value.as_str().map(data),
            Self::Count => value.as_u64().map(|count| HumanCount(count).to_string()),
            Self::Bytes => number.map(units::bytes),
            Self::Share if number.is_some_and(|share| share > 0.0 && share < 0.00005) => {
                Some("<0.01%".to_owned())
            }
            Self::Share => number.map(|share| format!("{:.2}%", share * 100.0)),
            Self::Rate | Self::ErrorRate => number.map(units::rate),
            Self::Latency => number.map(units::latency),
            Self::Seconds => number.map(|seconds| units::duration(seconds.ceil() as u64)),
            Self::Age => unix_ms(value).map(|ms| units::duration(now_ms.saturating_sub(ms) / 1000)),
        };
        text.unwrap_or_else(|| plain(value))
    }

    pub(super) fn tone(self, text: &str) -> Tone {
        match self {
            Self::Status => Tone::of_status(text),
            Self::ErrorRate if text != "0" => Tone::Bad,
            _ => Tone::Normal,
        }
    }
}

fn data(json: &str) -> String {
    let text = serde_json::from_str::<String>(json)
        .ok()
        .filter(|text| !text.is_empty());
    text.unwrap_or_else(|| one_line(json).into_owned())
}

fn unix_ms(time: &Value) -> Option<u64> {
    time.as_u64().or_else(|| {
        let time = OffsetDateTime::parse(time.as_str()?, &Rfc3339).ok()?;
        u64::try_from(time.unix_timestamp() * 1000).ok()
    })
}

/// Formats a value without quotes or units.
pub(crate) fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(", "),
        Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_verbatim() {
        for (row, shown) in [
            (
                r#"{"value":{"b":1.10,"a":1e999}}"#,
                r#"{"b":1.10,"a":1e999}"#,
            ),
            (r#"{"value":null}"#, "null"),
            (r#"{"value":""}"#, r#""""#),
            (r#"{"value":"text"}"#, "text"),
            (r#"{"value64":"/w=="}"#, "base64:/w=="),
            ("{}", ""),
        ] {
            let row: caucus_http_types::topics::MessageInfo = serde_json::from_str(row).unwrap();
            let value = data_cell(&row.value, &row.value64);
            assert_eq!(CellFormat::Data.format(&value, 0), shown);
        }
    }

    #[test]
    fn ages_accept_both_time_formats_and_clock_skew() {
        let age = |time: Value| CellFormat::Age.format(&time, 90_000);
        assert_eq!(age("1970-01-01T00:01:00Z".into()), "30s");
        assert_eq!(age(0.into()), "1m30s");
        assert_eq!(age(99_000.into()), "0s");
    }
}
