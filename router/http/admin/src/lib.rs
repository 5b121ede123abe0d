//! The administrative routes of the native API. Each module declares its operations, which `caucus-http` serves.
//!
//! No frequent request runs through this crate, so the development build does not optimize it.

pub mod accounts;
pub mod activity;
pub mod backup;
pub mod compact;
pub mod follow;
pub mod holds;
pub mod operator;
pub mod quotas;
pub mod standby;
pub mod times;
pub mod undo;

use caucus_http_message::{
    body, call, condition, contract, json, key, lease, params, payload, problem, reply,
};
use caucus_http_openapi as openapi;
