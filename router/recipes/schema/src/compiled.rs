//! Compiles a schema and validates values against it. This code blocks, and needs a large stack.

use std::fmt::Display;
use std::time::Instant;

use jsonschema::Validator;
use serde_json::Value;

use crate::job::Document;
use crate::metered::{Budget, Exceeded, Metered, memory_bytes};
use crate::patterns::{self, LengthLimits};
use crate::structure::{self, DEPTH_MAX};
use crate::violation::Violations;
use crate::{ambiguity, metaschema, text};

const SCHEMA_BYTES_MAX: usize = 128 << 10;
/// The memory for the errors of one value.
const ERRORS_BYTES_MAX: usize = 64 << 20;
/// The size of an error without its locations and operands.
const ERROR_BYTES: usize = 2 << 10;
/// The remedy for JSON that was sent as text.
const TYPE_HINT: &str = "for JSON, set the content type (`--content-type application/json`)";

/// A schema that is ready to validate values.
pub(crate) struct CompiledSchema {
    validator: Validator<Metered>,
    lengths: LengthLimits,
    /// The length of the longest location in the schema.
    pointer_bytes: usize,
    /// The size of the largest operand that the validator copies into an error.
    operand_bytes: usize,
    /// The type that the schema describes, if text does not match it.
    other_type: Option<&'static str>,
}

impl CompiledSchema {
    /// Compiles a schema, or returns the reason why it is invalid.
    pub(crate) fn new(json: &[u8], deadline: Instant) -> Result<CompiledSchema, String> {
        let schema = parse_schema(json)?;
        let all = structure::check(&schema)?;
        metaschema::check(&schema, &all, deadline)?;
        let lengths = patterns::check(&all, deadline)?;
        let validator = jsonschema::options_for::<Metered>()
            .offline()
            .with_pattern_options(patterns::options(patterns::COMPILED_BYTES_MAX))
            .should_validate_formats(true)
            // This format would parse a value as a pattern, without a size limit.
            .with_format("regex", |_: &str| true)
            .build(&schema)
            .map_err(|error| format!("`#{}`: {error}", error.instance_path()))?;
        let copied = ["not", "required", "dependentRequired", "dependencies"];
        let operands = all
            .iter()
            .flat_map(|one| copied.map(|keyword| &one.value[keyword]));
        Ok(CompiledSchema {
            validator,
            lengths,
            other_type: text::other_type(&all),
            pointer_bytes: all.iter().map(|one| one.pointer.len()).max().unwrap_or(0),
            operand_bytes: operands.map(memory_bytes).max().unwrap_or(0),
        })
    }

    /// Validates a value. If the value is invalid, `violations` is not empty afterwards.
    pub(crate) fn validate(
        &self,
        document: &Document,
        deadline: Instant,
        violations: &mut Violations,
    ) -> Result<(), Exceeded> {
        let path = &document.path;
        let (value, is_text) = match parse_value(document) {
            Ok(parsed) => parsed,
            Err((field, why)) => {
                violations.push(path, &field, "", &why);
                return Ok(());
            }
        };
        if let Some(other) = self.other_type.filter(|_| is_text) {
            let why = format!("the value is text, but the schema describes {other}; {TYPE_HINT}");
            violations.push(path, "", "type", &why);
            return Ok(());
        }
        let budget = Budget {
            deadline,
            lengths: self.lengths,
            memory_bytes: ERRORS_BYTES_MAX,
            error_bytes: ERROR_BYTES + self.operand_bytes + self.location_bytes(&value),
        };
        if budget.run(|| self.validator.is_valid(&value))? {
            return Ok(());
        }
        let errors = budget
            .run(|| Vec::from_iter(self.validator.iter_errors(&value)))
            .or_else(|_| budget.run(|| Vec::from_iter(self.validator.validate(&value).err())))
            .unwrap_or_default();
        violations.add_errors(path, &errors);
        if errors.is_empty() || violations.0.is_empty() {
            violations.push(
                path,
                "",
                "",
                "the value is invalid, and the search for the field exceeded a limit",
            );
        }
        if is_text
            && document
                .value
                .trim_ascii_start()
                .first()
                .is_some_and(|byte| b"{[".contains(byte))
        {
            violations.push(path, "", "", &format!("the value is text; {TYPE_HINT}"));
        }
        Ok(())
    }

    /// Returns the maximum size of an error's locations: the field, and the path through the schema that led to it.
    fn location_bytes(&self, value: &Value) -> usize {
        let below = match value {
            Value::Array(items) => items.iter().map(|item| self.location_bytes(item)).max(),
            Value::Object(members) => members
                .iter()
                .map(|(name, member)| name.len() + self.location_bytes(member))
                .max(),
            _ => None,
        };
        self.pointer_bytes * DEPTH_MAX + below.unwrap_or(0)
    }
}

fn parse_schema(json: &[u8]) -> Result<Value, String> {
    if json.len() > SCHEMA_BYTES_MAX {
        return Err(format!(
            "a schema may have at most {SCHEMA_BYTES_MAX} bytes"
        ));
    }
    let mut schema = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    match &mut schema {
        // A URI that equals a metaschema's could redirect local references to that document.
        Value::Object(root) => {
            root.retain(|name, value| !(matches!(name.as_str(), "$id" | "id") && value.is_string()))
        }
        Value::Bool(_) => {}
        _ => return Err("a schema must be a JSON object or a boolean".to_owned()),
    }
    Ok(schema)
}

/// Returns a value as JSON responses represent it, and whether it is text. An error has the field and the reason.
fn parse_value(document: &Document) -> Result<(Value, bool), (String, String)> {
    let essence = document.content_type.split(';').next().unwrap_or_default();
    let malformed = |error: &dyn Display| {
        (
            String::new(),
            format!("the value cannot be parsed: {error}"),
        )
    };
    match essence.trim().to_ascii_lowercase().as_str() {
        "application/json" | "application/vnd.caucus.integer" => {
            if let Some(field) =
                ambiguity::find(&document.value).map_err(|error| malformed(&error))?
            {
                return Err((field.pointer, field.why.to_owned()));
            }
            let value =
                serde_json::from_slice(&document.value).map_err(|error| malformed(&error))?;
            Ok((value, false))
        }
        "text/plain" => {
            let text = std::str::from_utf8(&document.value).map_err(|error| malformed(&error))?;
            Ok((text.into(), true))
        }
        other => Err((
            String::new(),
            format!(
                "a schema requires the content type `application/json` or `text/plain`, not `{other}`"
            ),
        )),
    }
}
