//! `caucus kv`: keys and values from the command line.
//!
//! | file | contents |
//! |---|---|
//! | `verbs` | put, get, del, list |
//! | `history` | the changes of a key, with their times |
//! | `undo` | returns a prefix to an earlier state |
//! | `lines` | the NDJSON that import reads and export writes (pure) |
//! | `import` | writes lines in batches, with retries |
//! | `export` | prints a paginated listing as lines |

mod export;
mod history;
mod import;
mod lines;
mod undo;
mod verbs;

pub(crate) use self::import::ImportCounts;
pub(crate) use self::undo::{KeyChange, UndoSummary};
use crate::fatal::Fatal;
pub(crate) use caucus_sdk::encoded;

/// Read and write keys.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Set a key.
    Put(verbs::PutArgs),
    /// Print a value.
    Get(verbs::GetArgs),
    /// Delete a key, or all keys with a prefix.
    #[command(aliases = ["delete", "rm"])]
    Del(verbs::DelArgs),
    /// Print the retained history of a key, newest first.
    History(history::HistoryArgs),
    /// Return the keys of a prefix to their state at an earlier revision or time.
    Undo(undo::UndoArgs),
    /// Increment an integer value.
    Increment(verbs::IncrementArgs),
    /// Append to a value.
    Append(verbs::AppendArgs),
    /// List keys and values.
    #[command(alias = "ls")]
    List(verbs::ListArgs),
    /// Set a key for each line of a file.
    Import(import::Args),
    /// Print keys and values as lines that `import` reads.
    Export(export::Args),
}

pub(crate) async fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Put(args) => verbs::put(args).await,
        Command::Get(args) => verbs::get(args).await,
        Command::Del(args) => verbs::del(args).await,
        Command::History(args) => history::run(args).await,
        Command::Undo(args) => undo::run(args).await,
        Command::Increment(args) => verbs::increment(args).await,
        Command::Append(args) => verbs::append_to(args).await,
        Command::List(args) => verbs::list(args).await,
        Command::Import(args) => import::run(args).await,
        Command::Export(args) => export::run(args).await,
    }
}

/// Rejects an empty prefix, which is usually an unset shell variable.
fn non_empty_prefix(prefix: &str) -> Result<String, &'static str> {
    match prefix {
        "" => Err("an empty prefix would select all keys"),
        prefix => Ok(prefix.to_owned()),
    }
}
