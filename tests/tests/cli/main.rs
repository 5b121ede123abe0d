//! The `caucus` command, and the examples in the manual.

mod commands;
mod compatibility;
mod config_delivery;
mod config_push;
mod connections;
mod contexts;
mod dev;
mod doctor;
mod follow;
mod idempotency;
mod lost_responses;
mod manual;
mod output_errors;
mod reauthentication;
mod recipes;
mod scripted;
mod secret;
mod service_run;
mod terminal;
mod verbatim;
