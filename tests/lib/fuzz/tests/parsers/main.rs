//! Fuzz tests of the public parsers, allocation bounds, and tests of the harness.
//! A private parser has its fuzz test in its own crate.

mod backups;
mod bolt;
mod harness;
mod jute;
mod placement;
mod ring;
mod storage;
