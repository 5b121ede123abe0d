//! JSON Schemas for configuration values.
//!
//! A publication commits only if the schemas that it was validated against are unchanged, and a schema commits only if
//! the values that it was validated against are unchanged. Of two concurrent requests, the later one therefore validates
//! again.
//!
//! Schemas and values are untrusted, and the validator has no resource limits of its own:
//!
//! ```text
//!  structure  bounds the work and the stack depth between two accesses to the value
//!  patterns   bounds the size of regular expressions, and the length of the strings that they match
//!  metered    checks the deadline and the memory of errors at each access to the value
//!  worker     runs one validation at a time, off the async runtime
//! ```

mod ambiguity;
mod compiled;
mod metaschema;
mod metered;
mod patterns;
mod store;
mod structure;
#[cfg(test)]
mod tests;
mod text;
mod violation;
mod worker;

pub(super) use self::store::Schemas;
pub use self::store::{delete, get, list, set, validate};
pub use self::violation::{FieldViolation, Violations};
