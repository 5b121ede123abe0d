//! The `caucus` command, and the examples in the manual.

mod commands;
mod compatibility;
mod doctor;
mod manual;
mod recipes;
mod verbatim;
