//! The state that the router's handle keeps for the modules that extend it.

mod departures;
mod near;
mod opened;
mod oracle;

pub(crate) use departures::KnownDepartures;
pub(crate) use near::{BEHIND_MAX, Near, RoundResult};
pub(crate) use opened::{AttachRevisions, Opened};
pub(crate) use oracle::{OracleBatcher, OracleRevision, OracleWaiters};
