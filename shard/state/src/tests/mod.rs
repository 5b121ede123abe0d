//! Tests the state machine against a simple model.
//!
//! `history` generates commands, both those that a leader would propose and some that none would. `model` specifies the
//! result of each. `harness` drives the state machine round by round like the Raft adapter, without a log.

mod cases;
mod check;
mod conversion;
mod copies;
mod counting;
mod counts;
mod event_order;
mod faults;
mod generators;
mod harness;
mod historical_reads;
mod history;
mod idempotency;
mod imported_znodes;
mod ingest;
mod journal;
mod malformed;
mod model;
mod move_overlaps;
mod moved_leases;
mod moves;
mod narrow_history;
mod pods;
mod prepared;
mod random;
mod random_moves;
mod results;
mod resumed_moves;
mod retained_history;
mod rules;
mod series;
mod splits;
mod views;
mod work;
mod work_coordination;
mod znode_updates;
mod znodes;
