//! Validates configuration values against JSON Schemas.
//!
//! Schemas and values are untrusted, and the validator has no resource limits of its own:
//!
//! ```text
//!  structure  bounds the work and the stack depth between two accesses to the value
//!  patterns   bounds the size of regular expressions, and the length of the strings that they match
//!  metered    checks the deadline and the memory of errors at each access to the value
//! ```
//!
//! The validator is generic, so its code is compiled here. Only release artifacts optimize this crate.
#![allow(
    clippy::disallowed_methods,
    reason = "a validation blocks a thread of its own, and is limited in real time"
)]

mod ambiguity;
mod compiled;
mod job;
mod metaschema;
mod metered;
mod patterns;
mod structure;
#[cfg(test)]
mod tests;
mod text;
mod violation;

pub use ambiguity::ambiguity_of_schema;
pub use job::{Document, Error, Job, STACK_BYTES, TIME_LIMIT, run};
pub use violation::{FieldViolation, Violations};
