//! Parses configuration files for the server and the command line. Parsing never changes the stored bytes.
//!
//! A file's content type can declare its charset. The functions block, and need no large stack.

mod env;
mod format;
mod json;
mod parse;
mod properties;
#[cfg(test)]
mod tests;
mod toml;
mod tree;
mod yaml;

pub use self::format::{Format, content_type_of_file};
pub(crate) use self::format::{JSON_FILE, essence};
pub use self::parse::{SyntaxError, check, check_until, pairs};
pub(crate) use self::parse::{decode, documents};
pub(crate) use self::tree::SourceValue;
