//! Fatal errors: a one-line message and an exit code.

use crate::secrets::redact;

/// An error that terminates a command.
#[derive(Debug)]
pub struct Fatal {
    /// The exit code: 2 if the operator must fix something first, otherwise 1.
    pub code: u8,
    /// A one-line message; empty if the error has already been reported.
    pub message: String,
}

impl Fatal {
    /// Returns an error for a command line, configuration or machine that must be fixed first.
    pub fn setup(message: impl ToString) -> Fatal {
        Fatal {
            code: 2,
            message: redact(&message.to_string()),
        }
    }

    /// Returns an error that only sets the exit code.
    pub fn silent(code: u8) -> Fatal {
        let message = String::new();
        Fatal { code, message }
    }

    /// Returns an error for an operation that was attempted and failed.
    pub fn failed(message: impl ToString) -> Fatal {
        Fatal {
            code: 1,
            message: redact(&message.to_string()),
        }
    }
}

impl From<caucus_sdk::Error> for Fatal {
    fn from(error: caucus_sdk::Error) -> Self {
        Fatal::failed(error)
    }
}

impl From<caucus_sdk::BadHeader> for Fatal {
    fn from(bad: caucus_sdk::BadHeader) -> Self {
        Fatal::setup(bad.to_string())
    }
}

impl From<caucus_backup::Error> for Fatal {
    fn from(error: caucus_backup::Error) -> Fatal {
        use caucus_backup::Error;
        let cause = match &error {
            Error::NewestUnreadable { cause, .. } => &**cause,
            error => error,
        };
        match cause {
            Error::InvalidDestination { .. }
            | Error::Open { .. }
            | Error::NoBackup(_)
            | Error::SeveralClusters(_)
            | Error::AmbiguousTime(_)
            | Error::PartOfTree(_)
            | Error::NeedsKey(_)
            | Error::PlaintextRefused(_)
            | Error::WrongKey(_)
            | Error::Unencrypted(_)
            | Error::WeakKey
            | Error::Newer { .. } => Fatal::setup(error),
            _ => Fatal::failed(error),
        }
    }
}
