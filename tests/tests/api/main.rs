//! The HTTP API and the coordination recipes, tested against real clusters.

mod activity;
mod auth;
mod bad_input;
mod compaction;
mod config;
mod console;
mod elections;
mod generations;
mod hints;
mod idempotency;
mod instructions;
mod leases;
mod locks;
mod malformed_records;
mod openapi;
mod packages;
mod positions;
mod recorded_responses;
mod recorded_retries;
mod refusals;
mod registry;
mod topics;
mod transactions;
mod undo;
mod verbatim;
mod watch;
