//! The state machine against a plain model of it.
//!
//! `history` makes commands as a leader would, and some that none would; `model` says what each must
//! do; `harness` drives the state machine round by round, as the Raft adapter does, with no log.

mod cases;
mod check;
mod conversion;
mod counting;
mod faults;
mod generators;
mod harness;
mod history;
mod journal;
mod malformed;
mod model;
mod moves;
mod past;
mod pods;
mod prepared;
mod random;
mod rules;
mod work;
mod work_coordination;
mod znodes;
