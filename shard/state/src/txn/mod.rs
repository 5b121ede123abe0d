//! Transactions: a tree of compares that each select one of two lists of operations (a minitransaction: Aguilera et
//! al., Sinfonia, SOSP 2007).
//!
//! `tree` numbers the operations of a tree and finds the path through it. `compare` and `execute` run a group's share
//! on a [`View`]. `merge` combines the results of several groups into one response. `locks` determines which operations
//! must wait for a prepared transaction.
//!
//! ```text
//!  tree ─▶ compare in each group ─▶ Compared ┐
//!                                            ├─▶ path ─▶ execute in each group ─▶ answers ─▶ merge
//!  tree ─▶ compare in each group ─▶ Compared ┘
//! ```
//!
//! The same code runs single-group transactions, cross-group transactions, and the reconstruction of a response from
//! the history below the transaction's revision. A decided cross-group transaction can no longer be rejected, so each
//! group tries all paths before it votes yes; see `trial`.

mod compare;
mod deferred;
mod execute;
mod import_acls;
mod journal;
pub(crate) mod json_text;
mod lease_keys;
mod locks;
mod long_reads;
mod merge;
mod read_blockers;
mod results;
mod sequence;
mod series;
mod share;
mod tree;
mod trial;
mod view;
pub(super) mod znode;
mod znode_keys;

pub use compare::{fails, holds, survey};
pub use deferred::{align_reads, small_reads, take_readers};
pub(crate) use execute::respond_decided;
pub use execute::{first_problem, problems, respond, would_write};
pub(crate) use locks::Locks;
pub use locks::{Holder, ReadWriteSet};
pub(crate) use long_reads::apply_cost;
pub use merge::{known, merge_parts, merge_responses};
pub use read_blockers::{COPY_LOCK, LockMark, ReadBlocker, ReadBlockers};
pub(crate) use results::stored_results;
pub use results::{constant_responses, reads_aside, responses_from_votes};
pub use series::revision_count;
pub use share::{few_vnodes, for_participant, share, without_tree};
pub(crate) use tree::{attaching, attaching_keys, key_outside, read_write_set_with, touches};
pub use tree::{check, chosen, has_compares, path, read_write_set, vnodes};
pub(crate) use trial::try_all_paths;
pub use view::{ExecError, LocalStore, View};
pub use znode_keys::has_current_sessions;
