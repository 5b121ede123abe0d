//! Output for a terminal: tables, sentences, units, color and progress. The `views` module defines what each command shows.

mod format;
pub mod progress;
mod screen;
mod streams;
mod table;
pub(crate) mod units;

pub(crate) use caucus_process::escape::{escape_bytes, escape_line};
pub use caucus_process::stdout::is_active;
pub(crate) use format::{CellFormat, Column, cell, data_cell, plain};
pub(crate) use screen::{Screen, Tone};
pub use streams::print_notice;
pub(crate) use streams::{can_redraw, prompt, say, size, stderr_is_active};
