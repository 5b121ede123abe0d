//! Runs the validations of one request.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::compiled::CompiledSchema;
use crate::violation::Violations;

/// The time limit of one validation, for all of its schemas and values.
pub const TIME_LIMIT: Duration = Duration::from_secs(2);
/// The stack suffices for a value at the parser's depth limit with the deepest allowed references at each level. Only
/// the used pages take memory.
pub const STACK_BYTES: usize = 64 << 20;

/// A schema with the values that must match it.
#[derive(Debug)]
pub struct Job {
    /// The path of the schema.
    pub path: String,
    /// The schema as JSON.
    pub schema: Bytes,
    /// The checks that the schema must pass.
    pub admission: Admission,
    /// The values.
    pub documents: Vec<Document>,
}

/// The checks of a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// The schema is stored already. It only has to compile, so that later checks do not break it.
    Stored,
    /// The schema is new.
    New,
}

/// A configuration value.
#[derive(Debug)]
pub struct Document {
    /// The path of the value.
    pub path: String,
    /// The media type of the value.
    pub content_type: String,
    /// The bytes of the value.
    pub value: Bytes,
}

/// The reason why a validation has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A schema is malformed or unsupported.
    #[error("the schema of `{path}` is invalid: {why}")]
    InvalidSchema {
        /// The path of the schema.
        path: String,
        /// The location and the cause.
        why: String,
    },
    /// Values violate their schemas.
    #[error("{0}")]
    SchemaViolation(Violations),
    /// The validation of a value exceeded a resource limit.
    #[error("cannot validate `{path}`: {why}; simplify the schema or reduce the value")]
    ValidationLimit {
        /// The path of the value.
        path: String,
        /// The limit.
        why: String,
    },
}

/// Checks that each schema is valid, and that its values match it. The function blocks, and needs a stack of
/// [`STACK_BYTES`].
pub fn run(jobs: &[Job], deadline: Instant) -> Result<(), Error> {
    let mut violations = Violations::default();
    'jobs: for job in jobs {
        let schema = CompiledSchema::new(job, deadline)?;
        for document in &job.documents {
            let validated = schema.validate(document, deadline, &mut violations);
            validated.map_err(|exceeded| Error::ValidationLimit {
                path: document.path.clone(),
                why: exceeded.to_string(),
            })?;
            if violations.is_full() {
                break 'jobs;
            }
        }
    }
    match violations.0.is_empty() {
        true => Ok(()),
        false => Err(Error::SchemaViolation(violations)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Job {
        pub(crate) fn of_one_value(schema: Vec<u8>, (content_type, value): (&str, Vec<u8>)) -> Job {
            let document = Document {
                path: "app/a".to_owned(),
                content_type: content_type.to_owned(),
                value: value.into(),
            };
            Job {
                path: document.path.clone(),
                schema: schema.into(),
                admission: Admission::New,
                documents: vec![document],
            }
        }
    }

    /// An input is a schema, and on the next line a value.
    #[test]
    fn fuzz_config_schemas() {
        let corpus = [
            "{\"properties\": {\"a\": {\"$ref\": \"#/$defs/b%20c\"}}, \"$defs\": {\"b c\": {\"minimum\": 1}}}\n{\"a\": 2}",
            "{\"$id\": \"a/b\", \"items\": {\"$id\": \"c\", \"$dynamicAnchor\": \"d\"}, \"$dynamicRef\": \"c#d\"}\n[1]",
            "{\"patternProperties\": {\"^(?!x-)\": {\"pattern\": \"(?<=a)(?i:[^b]){2,}\\\\b\"}}}\n{\"a\": \"acd\"}",
            "{\"items\": {\"anyOf\": [{\"pattern\": \"^[a-z]{1,9}\\\\d+$\"}, {\"enum\": [1, null]}]}}\n[\"a1\", 1]",
        ];
        let is_valid = |text: &str| {
            let (schema, value) = text.split_once('\n').unwrap_or((text, "1"));
            let job = Job::of_one_value(schema.into(), ("application/json", value.into()));
            run(&[job], Instant::now() + Duration::from_secs(3600)).is_ok()
        };
        let fuzzer = caucus_fuzz::Fuzzer::new(corpus)
            .cases(300)
            .cpu_max(TIME_LIMIT);
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let fuzzing = thread.spawn(move || fuzzer.run_text(is_valid));
        fuzzing.expect("a thread").join().expect("no case fails");
    }
}
