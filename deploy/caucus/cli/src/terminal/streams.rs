//! Detects the terminal and its capabilities, and prints single messages.

use std::io::{IsTerminal as _, stderr, stdin};

use caucus_process::stderr::{write_line, write_prompt};
use caucus_process::stdout::{is_active, is_set};
use console::Term;

use super::{Screen, Tone, escape_bytes};
use crate::fatal::Fatal;

/// The rows and columns of a terminal that does not report its size.
const DEFAULT_SIZE: (u16, u16) = (24, 80);

/// Whether standard error is formatted for a terminal.
pub(crate) fn stderr_is_active() -> bool {
    stderr().is_terminal() && !is_set("CAUCUS_PLAIN")
}

/// Whether the terminal understands escape sequences.
pub(crate) fn can_redraw() -> bool {
    std::env::var_os("TERM").is_some_and(|name| !name.is_empty() && name != "dumb")
}

pub(super) fn has_color() -> bool {
    can_redraw() && !is_set("NO_COLOR")
}

/// Returns the numbers of rows and columns.
pub(crate) fn size() -> (usize, usize) {
    let size = Term::stdout()
        .size_checked()
        .or_else(|| Term::stderr().size_checked());
    let (rows, columns) = size.unwrap_or(DEFAULT_SIZE);
    (rows.into(), columns.into())
}

/// Prints a sentence if standard output is a terminal.
pub(crate) fn say(sentence: &str) -> Result<(), Fatal> {
    let mut screen = Screen::new();
    if is_active() {
        screen.line(Tone::Normal, sentence);
    }
    screen.print()
}

/// Asks a question and returns the trimmed answer. Fails with `refusal` if standard input is not a terminal.
pub(crate) fn prompt(question: &str, refusal: &str) -> Result<String, Fatal> {
    if !stdin().is_terminal() {
        return Err(Fatal::setup(format!("nothing was changed: {refusal}")));
    }
    write_prompt(&format!("{question} "))?;
    let mut response = String::new();
    stdin().read_line(&mut response).map_err(Fatal::failed)?;
    Ok(response.trim().to_owned())
}

/// Prints a line to standard error. On a terminal, control characters are escaped and the severity is colored.
pub fn print_notice(message: &str) {
    if !stderr_is_active() {
        return write_line(message);
    }
    let message = escape_bytes(message.as_bytes());
    for (label, tone) in [("error:", Tone::Bad), ("warning:", Tone::Warning)] {
        if let Some(rest) = message.strip_prefix(label) {
            return write_line(&format!("{}{rest}", Screen::new().paint(tone, label)));
        }
    }
    write_line(&message);
}

/// Formats a line for standard error, which may quote keys, values or names.
#[macro_export]
macro_rules! notice {
    ($($argument:tt)+) => {
        $crate::terminal::print_notice(&format!($($argument)+))
    };
}
