//! Answers on standard output: as a table for eyes, as JSON or YAML for programs. Values are shown as they were
//! written.

mod table;
mod yaml;

use std::io::{self, Write as _};

use serde::Serialize;
use serde_json::value::RawValue;

use crate::fatal::Fatal;
use crate::json;
pub(crate) use table::cell;

/// Form of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Form {
    /// Columns.
    Table,
    /// As the API gave it.
    Json,
    /// The same, in YAML.
    Yaml,
}

impl Form {
    /// Prints the answer; nothing if it is null.
    pub fn print(self, answer: &(impl Serialize + ?Sized)) -> Result<(), Fatal> {
        let answer = serde_json::value::to_raw_value(answer).map_err(Fatal::failed)?;
        match answer.get() {
            "null" => Ok(()),
            _ => print_bytes(self.text(&answer).as_bytes()),
        }
    }

    /// The answer as it is printed.
    pub fn text(self, answer: &RawValue) -> String {
        match self {
            Form::Table => table::text(answer),
            Form::Json => json::laid_out(answer) + "\n",
            Form::Yaml => yaml::text(answer),
        }
    }

    /// One answer of many, with what keeps it apart from the next: a line of JSON, a document of YAML, a table with an
    /// empty line behind it.
    pub(crate) fn message(self, answer: &RawValue) -> String {
        match self {
            Form::Table => table::text(answer) + "\n",
            Form::Json => json::one_line(answer.get()).into_owned() + "\n",
            Form::Yaml => format!("---\n{}", yaml::text(answer)),
        }
    }
}

/// Writes to standard output; a reader that has gone away (`| head`) ends the process quietly.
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
