//! Prints responses to standard output, as a human-readable table or as JSON or YAML. Values are printed verbatim.

mod table;
mod yaml;

use std::io::{self, Write as _};

use serde::Serialize;
use serde_json::value::RawValue;

use crate::fatal::Fatal;
use crate::json;
pub(crate) use table::cell;

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    /// A human-readable table.
    Table,
    /// JSON, as the API returns it.
    Json,
    /// The same data as YAML.
    Yaml,
}

impl OutputFormat {
    /// Prints a response, or nothing if it is null.
    pub fn print(self, response: &(impl Serialize + ?Sized)) -> Result<(), Fatal> {
        let response = serde_json::value::to_raw_value(response).map_err(Fatal::failed)?;
        match response.get() {
            "null" => Ok(()),
            _ => print_bytes(self.text(&response).as_bytes()),
        }
    }

    /// Formats a response.
    pub fn text(self, response: &RawValue) -> String {
        match self {
            OutputFormat::Table => table::text(response),
            OutputFormat::Json => json::pretty(response) + "\n",
            OutputFormat::Yaml => yaml::text(response),
        }
    }

    /// Formats one message of a stream with its separator: a line of JSON, a YAML document, or a table followed by an
    /// empty line.
    pub(crate) fn message(self, response: &RawValue) -> String {
        match self {
            OutputFormat::Table => table::text(response) + "\n",
            OutputFormat::Json => json::one_line(response.get()).into_owned() + "\n",
            OutputFormat::Yaml => format!("---\n{}", yaml::text(response)),
        }
    }
}

/// Writes to standard output. A closed pipe (`| head`) ends the process without a message.
pub fn print_bytes(bytes: &[u8]) -> Result<(), Fatal> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(Fatal {
            code: 1,
            message: String::new(),
        }),
        Err(error) => Err(Fatal::failed(format!("standard output: {error}"))),
    }
}
