//! Validates configuration values against JSON Schemas, and parses configuration files ([`formats`]).
//!
//! Schemas and values are untrusted, and the validator has no resource limits of its own:
//!
//! ```text
//!  resources    resolves references within the document
//!  structure    finds the subschemas in use, and bounds the work and the stack depth between two accesses to the value
//!  patterns     bounds the size of regular expressions, and the length of the strings that they match
//!  interpreter  matches the patterns that the validator's engine rejects, such as those with lookaround
//!  annex_b      rewrites JavaScript's lenient pattern syntax for the interpreter
//!  linked       writes the schema that the validator compiles, which has only resolved references
//!  metered      checks the deadline and the memory of errors at each access to the value
//! ```
#![allow(
    clippy::disallowed_methods,
    reason = "a validation blocks a thread of its own, and is limited in real time"
)]

mod ambiguity;
mod annex_b;
mod compiled;
mod document;
pub mod formats;
mod interpreter;
mod job;
mod keywords;
mod linked;
mod metaschema;
mod metered;
mod patterns;
mod resources;
mod structure;
#[cfg(test)]
mod tests;
mod text;
mod violation;

pub use ambiguity::ambiguity_of_schema;
pub use document::FORMATS_KEYWORD;
pub use job::{Admission, Document, Error, Job, STACK_BYTES, TIME_LIMIT, run};
pub use violation::{FieldViolation, Violations};
