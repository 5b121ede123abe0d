//! Named contexts: the saved endpoints, certificates and credentials of clusters.

mod command;
mod edit;
mod file;
mod selection;

pub(crate) use command::ListedContext;
pub use command::{Command, run};
pub use selection::ContextSelection;
