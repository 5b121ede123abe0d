//! The end of the process: one line and an exit code.

use crate::secrets::redact;

/// A reason to end a command.
#[derive(Debug)]
pub struct Fatal {
    /// 2 if the operator has to change something first, else 1.
    pub code: u8,
    /// One line, or nothing if all has been said.
    pub message: String,
}

impl Fatal {
    /// The command, the configuration or the machine has to change first.
    pub fn setup(message: impl ToString) -> Fatal {
        Fatal {
            code: 2,
            message: redact(&message.to_string()),
        }
    }

    /// It was tried, and failed.
    pub fn failed(message: impl ToString) -> Fatal {
        Fatal {
            code: 1,
            message: redact(&message.to_string()),
        }
    }
}
