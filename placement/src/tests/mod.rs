//! Tests of the code that drives the pure modules: the oracle's state, the controller's decisions, and whole placement
//! groups over loopback.

mod bytes;
mod cluster;
mod compute;
mod controller;
mod floor;
mod grants;
mod groups;
mod oracle;
mod times;
