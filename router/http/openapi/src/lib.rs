//! Declares the operations of the native API, and derives the OpenAPI document from them.
//!
//! The operations are also the server's list of paths and methods. Each operation names its handler, with the handler's
//! body types, parameter list and error codes. The routing table is built from the operations.

mod document;
mod operation;
mod responses;
mod streams;
mod unions;

pub use caucus_http_message::contract::{IdempotencyUse, PreconditionUse};
pub use caucus_http_message::schema::{number, range, text, word};
use caucus_http_message::{contract, descriptions, handler, media, problem, schema};

pub use self::document::describe;
pub use self::operation::{HandlerSpec, Operation, delete, get, is_name, post, put};
