//! Parses JSON. The parser reports the lines of errors, but not those of values.

use super::tree::{SourceNode, SourceValue, too_deep};
use super::{Format, SyntaxError};

pub(super) fn parse(text: &str) -> Result<SourceValue, SyntaxError> {
    let value = serde_json::from_str(text).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        let source = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
        let rest = source.get(column.saturating_sub(1)..).unwrap_or_default();
        let described = error.to_string();
        let why = match described.split(" at line ").next().unwrap_or_default() {
            "recursion limit exceeded" => too_deep(),
            _ if rest.starts_with("//") || rest.starts_with("/*") => {
                "JSON does not allow comments".to_owned()
            }
            _ if rest.starts_with("NaN") || rest.starts_with("Infinity") => {
                "JSON does not allow NaN or infinities".to_owned()
            }
            why => why.to_owned(),
        };
        SyntaxError::new(Format::Json, line, &why)
    })?;
    Ok(SourceValue::new(1, SourceNode::Scalar(value)))
}
