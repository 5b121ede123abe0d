//! Compiles a schema and validates values against it. This code blocks, and needs a large stack.

use std::collections::BTreeSet;
use std::time::Instant;

use jsonschema::Validator;
use serde_json::Value;

use crate::document::{self, ParseFailure, ParsedDocument};
use crate::formats::Format;
use crate::job::{Admission, Document, Error, Job};
use crate::metered::{Budget, Exceeded, Metered, memory_bytes, timed};
use crate::patterns::{LengthLimits, Patterns};
use crate::structure::{self, DEPTH_MAX};
use crate::violation::{Violations, printable};
use crate::{ambiguity, linked, metaschema, text};

const SCHEMA_BYTES_MAX: usize = 1 << 20;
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
    /// The formats of the files that the schema covers.
    formats: Vec<Format>,
}

impl CompiledSchema {
    /// Compiles the schema of a job. The result is valid only for that job's values.
    pub(crate) fn new(job: &Job, deadline: Instant) -> Result<CompiledSchema, Error> {
        let budget = Budget {
            deadline,
            lengths: LengthLimits::NONE,
            memory_bytes: ERRORS_BYTES_MAX,
            error_bytes: ERROR_BYTES,
        };
        let path = job.path.clone();
        match budget.run(|| CompiledSchema::compile(job, deadline)) {
            Ok(Ok(compiled)) => Ok(compiled),
            Ok(Err(why)) => {
                let why = printable(&why);
                Err(Error::InvalidSchema { path, why })
            }
            Err(exceeded) => {
                let why = exceeded.to_string();
                Err(Error::ValidationLimit { path, why })
            }
        }
    }

    fn compile(job: &Job, deadline: Instant) -> Result<CompiledSchema, String> {
        let schema = parse_schema(job)?;
        let all = structure::check(&schema)?;
        if job.admission != Admission::Stored {
            metaschema::check(&all)?;
        }
        let formats = match (document::declared_formats(&schema), job.admission) {
            // An earlier release has stored the keyword unchecked.
            (Err(_), Admission::Stored) => Vec::new(),
            (declared, _) => declared?,
        };
        let mut patterns = Patterns::check(&all)?;
        let names_bytes = patterns.list_names(|names| {
            for one in &job.documents {
                // `validate` reports the values that cannot be parsed.
                match timed(document::parse(one, &formats, deadline)) {
                    Ok(ParsedDocument::Json(value)) => add_names(&value, names),
                    Ok(ParsedDocument::File(parts)) => {
                        for part in parts {
                            add_names(&part.to_json(), names);
                        }
                    }
                    Ok(ParsedDocument::Text(_)) | Err(_) => {}
                }
            }
        });
        let linked = linked::write(&all, &patterns)?;
        let lengths = patterns.lengths;
        let validator = patterns
            .into_options()
            .build(timed(&linked))
            .map_err(|error| error.to_string())?;
        let copied = ["not", "required", "dependentRequired", "dependencies"];
        let operands = all
            .iter()
            .flat_map(|one| copied.map(|keyword| &one.located.value[keyword]));
        let pointers = all.iter().map(|one| one.located.pointer.len());
        Ok(CompiledSchema {
            validator,
            lengths,
            formats,
            other_type: text::other_type(&all),
            pointer_bytes: pointers.max().unwrap_or(0) + linked::PREFIX_BYTES + names_bytes,
            operand_bytes: operands
                .map(|one| memory_bytes(timed(one)))
                .max()
                .unwrap_or(0),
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
        match document::parse(document, &self.formats, deadline) {
            Ok(ParsedDocument::Json(value)) => {
                violations.append(self.violations_of(path, &value, deadline)?, |_| None);
            }
            Ok(ParsedDocument::Text(text)) => {
                violations.append(self.violations_of_text(document, &text, deadline)?, |_| {
                    None
                });
            }
            Ok(ParsedDocument::File(parts)) => {
                for part in parts {
                    let found = self.violations_of(path, &part.to_json(), deadline)?;
                    violations.append(found, |field| Some(part.line_of(field)));
                    if violations.is_full() {
                        break;
                    }
                }
            }
            Err(ParseFailure::Field(field, why)) => violations.push(path, &field, "", &why),
            Err(ParseFailure::Syntax(error)) if error.timed_out => return Err(Exceeded::Time),
            Err(ParseFailure::Syntax(error)) => {
                let why = format!("invalid {}: {}", error.format, error.message);
                let mut found = Violations::default();
                found.push(path, "", "", &why);
                violations.append(found, |_| Some(error.line));
            }
        }
        Ok(())
    }

    /// Validates text as a string, and names the remedy if the text seems to be a document.
    fn violations_of_text(
        &self,
        document: &Document,
        text: &Value,
        deadline: Instant,
    ) -> Result<Violations, Exceeded> {
        let path = &document.path;
        let format = Format::of_name(path).filter(|format| *format != Format::Json);
        let hint = format.map_or_else(|| TYPE_HINT.to_owned(), document::declaration_hint);
        if let Some(other) = self.other_type {
            let why = format!("the value is text, but the schema describes {other}; {hint}");
            let mut found = Violations::default();
            found.push(path, "", "type", &why);
            return Ok(found);
        }
        let mut found = self.violations_of(path, text, deadline)?;
        let first = document.value.trim_ascii_start().first();
        let is_document = format.is_some() || first.is_some_and(|byte| b"{[".contains(byte));
        if is_document && !found.0.is_empty() {
            found.push(path, "", "", &format!("the value is text; {hint}"));
        }
        Ok(found)
    }

    fn violations_of(
        &self,
        path: &str,
        value: &Value,
        deadline: Instant,
    ) -> Result<Violations, Exceeded> {
        let mut found = Violations::default();
        let budget = Budget {
            deadline,
            lengths: self.lengths,
            memory_bytes: ERRORS_BYTES_MAX,
            error_bytes: ERROR_BYTES + self.operand_bytes + self.location_bytes(value),
        };
        if budget.run(|| self.validator.is_valid(value))? {
            return Ok(found);
        }
        let errors = budget
            .run(|| Vec::from_iter(self.validator.iter_errors(value)))
            .or_else(|_| budget.run(|| Vec::from_iter(self.validator.validate(value).err())))
            .unwrap_or_default();
        found.add_errors(path, &errors);
        if found.0.is_empty() {
            let why = "the value is invalid, and the search for the field exceeded a limit";
            found.push(path, "", "", why);
        }
        Ok(found)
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

fn parse_schema(job: &Job) -> Result<Value, String> {
    let length = job.schema.len();
    if length > SCHEMA_BYTES_MAX {
        return Err(format!(
            "the schema has {length} bytes, and the limit is {SCHEMA_BYTES_MAX} bytes"
        ));
    }
    if job.admission != Admission::Stored
        && let Some(why) = ambiguity::ambiguity_of_schema(&job.schema)
    {
        return Err(why);
    }
    match serde_json::from_slice(&job.schema).map_err(|error| error.to_string())? {
        schema @ (Value::Object(_) | Value::Bool(_)) => Ok(schema),
        _ => Err("a schema must be a JSON object or a boolean".to_owned()),
    }
}

/// Collects the field names at all levels of a value.
fn add_names(value: &Value, names: &mut BTreeSet<String>) {
    for item in timed(value).as_array().into_iter().flatten() {
        add_names(item, names);
    }
    for (name, member) in value.as_object().into_iter().flatten() {
        names.insert(name.clone());
        add_names(member, names);
    }
}
