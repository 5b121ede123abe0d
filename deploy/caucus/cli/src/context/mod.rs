//! Named contexts: the saved endpoints, certificates and credentials of clusters.

mod command;
mod edit;
mod file;
mod selection;

pub(crate) use command::ListedContext;
pub use command::{Command, add_and_select, run, valid_name};
pub use selection::ContextSelection;
