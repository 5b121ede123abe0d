//! The state that the router's handle keeps for the modules that extend it.

mod coalesce;
mod departures;
mod listings;
mod opened;
mod oracle;
mod pins;
mod serializable;

pub use coalesce::ReadCoalescer;
pub(crate) use departures::KnownDepartures;
pub use listings::{Listing, Page};
pub(crate) use listings::{ListingKey, PageResult, SharedListings};
pub(crate) use opened::{AttachRevisions, Opened};
pub(crate) use oracle::{OracleBatcher, OracleRevision, OracleWaiters};
pub use pins::HistoryPin;
pub(crate) use pins::{ANNOUNCE_INTERVAL, Announcement, ReaderPins};
pub(crate) use serializable::{BEHIND_MAX, RoundResult, SerializableReads};
