//! The request and response formats of the native API: parameters, headers, bodies, problems and their schemas.
//!
//! The server and the handlers are in `caucus-http` and `caucus-http-admin`.

pub mod body;
pub mod call;
pub mod condition;
pub mod contract;
mod conversions;
pub mod descriptions;
mod explain;
pub mod handler;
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
