//! Recoveries from handwritten logs.

mod directories;
mod disk;
mod moves;
mod overlay;
mod ranges;
mod replicas;
mod transactions;
