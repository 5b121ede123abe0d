//! The request and response formats of the native API: parameters, headers, bodies, problems and their schemas.
//!
//! The routes, their handlers and the server are in `caucus-http`.

pub mod body;
pub mod condition;
mod conversions;
pub mod descriptions;
mod explain;
pub mod idempotency;
pub mod json;
pub mod key;
pub mod lease;
pub mod media;
pub mod params;
pub mod payload;
pub mod problem;
pub mod query;
pub mod reply;
pub mod schema;
pub mod static_file;
