//! Transactions: compares, then one of two lists of operations (a minitransaction: Aguilera et al.,
//! Sinfonia, SOSP 2007), as a tree.
//!
//! `tree` numbers what is in a tree and finds the way through it; `compare` and `execute` do a group's
//! part of it on a [`View`]; `merge` makes one answer of the parts of several groups; `locks` says which
//! operations have to wait for a prepared transaction.
//!
//! ```text
//!  tree ─▶ compare in each group ─▶ Compared ┐
//!                                            ├─▶ path ─▶ execute in each group ─▶ answers ─▶ merge
//!  tree ─▶ compare in each group ─▶ Compared ┘
//! ```
//!
//! The same code runs in one group (all parts are its own), over groups, and when an answer is wanted
//! again: then on the history below the transaction's revision. What is decided over groups can't be refused any
//! more, so each group tries all ways before it says yes: `trial`.

mod compare;
mod execute;
mod locks;
mod merge;
mod sequence;
mod share;
mod tree;
mod trial;
mod view;
pub(super) mod znode;

pub(crate) use compare::{fails, holds, survey};
pub(crate) use execute::{answer, answer_decided, first_problem, problems, would_write};
pub use locks::Holder;
pub(crate) use locks::{Locks, ReadWriteSet};
pub(crate) use merge::{known, merge_answers, merge_parts};
pub(crate) use share::{for_owner, share, without_tree};
pub(crate) use tree::{attaching, check, chosen, has_compares, path, read_write_set, vnodes};
pub(crate) use trial::troubles;
pub(crate) use view::{LocalStore, Trouble, View};
