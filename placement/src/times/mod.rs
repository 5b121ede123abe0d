//! Revision times: the mapping between revisions and wall-clock seconds.
//!
//! ```text
//!   oracle ── each grant ──▶ recorder ── one log entry per second with grants ──▶ table (replicated)
//!                               ╰───────────────────▶ query ◀──────────────────────╯
//! ```
//!
//! A *mark* states that the revisions after the previous mark, up to its own, were granted within a span of seconds.
//! The span is one second, unless marks were merged or the clock went backwards. Times are informational: no decision
//! of the store depends on them. The recorder is in `time_recorder`.

mod query;
mod stored;
mod table;

pub(crate) use query::select;
pub(crate) use stored::{load, store};
pub(crate) use table::{TimeTable, merged};

#[cfg(test)]
mod tests;
