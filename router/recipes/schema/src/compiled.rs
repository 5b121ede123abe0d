//! Compiles a schema and validates values against it. This code blocks, and needs a large stack.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Instant;

use jsonschema::Validator;
use serde_json::Value;

use crate::job::{Admission, Document, Error, Job};
use crate::metered::{Budget, Exceeded, Metered, memory_bytes, timed};
use crate::patterns::{LengthLimits, Patterns};
use crate::structure::{self, DEPTH_MAX, Selection};
use crate::violation::{Violations, printable};
use crate::{ambiguity, linked, metaschema, portable, text};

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
    has_annex_b: bool,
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
        let compiled = budget.run(|| {
            let compiled = CompiledSchema::compile(job)?;
            let missing_level = match job.admission {
                Admission::Portable | Admission::StrictPatterns if compiled.has_annex_b => Some(13),
                Admission::Portable => (!portable::check(&job.schema)).then_some(12),
                Admission::Stored | Admission::New | Admission::StrictPatterns => None,
            };
            Ok::<_, String>((compiled, missing_level))
        });
        match compiled {
            Ok(Ok((compiled, None))) => Ok(compiled),
            Ok(Ok((_, Some(level)))) => Err(Error::NotPortable { path, level }),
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

    fn compile(job: &Job) -> Result<CompiledSchema, String> {
        let schema = parse_schema(job)?;
        let all = structure::check(&schema, Selection::Used)?;
        if job.admission != Admission::Stored {
            metaschema::check(&all)?;
        }
        let mut patterns = Patterns::check(&all)?;
        let names_bytes = patterns.list_names(|names| {
            let values = job.documents.iter().filter_map(|one| parse_value(one).ok());
            values.for_each(|(value, _)| add_names(&value, names));
        });
        let linked = linked::write(&all, &patterns)?;
        let (lengths, has_annex_b) = (patterns.lengths, patterns.has_annex_b);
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
            has_annex_b,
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
