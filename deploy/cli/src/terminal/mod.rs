//! Output for a terminal: tables, sentences, units, color and progress. The `views` module defines what each command shows.

mod escape;
mod format;
pub mod progress;
mod screen;
mod streams;
mod table;
pub(crate) mod units;

pub(crate) use escape::{escape_bytes, escape_line};
pub(crate) use format::{CellFormat, Column, items, lookup, parse, plain};
pub(crate) use screen::{Screen, Tone};
pub(crate) use streams::{can_redraw, say, size, stderr_is_active};
pub use streams::{is_active, print_notice};
