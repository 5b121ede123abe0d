//! The usage of each user, derived from periodic samples of a node's counters (`README.md`).

mod load;
mod sampler;
#[cfg(test)]
mod tests;

pub use self::load::UserLoad;
pub(crate) use self::load::{UserSelection, busiest};
pub use self::sampler::UserCounters;
pub(crate) use self::sampler::UserSampler;

/// The maximum number of users in a report, and of named users in the metrics.
pub const REPORTED_USERS_MAX: usize = 1000;

/// The counters of users, with their names.
pub type NamedCounters = Vec<(std::sync::Arc<str>, UserCounters)>;
