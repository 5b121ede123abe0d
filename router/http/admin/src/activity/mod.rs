//! The recent activity of the whole cluster. The responses name the nodes whose data is missing.

mod events;
mod hot_keys;
mod names;
mod query;
mod slow_requests;
mod traffic;
mod usage;

pub(crate) use self::query::ActivityQuery;
use crate::openapi::Operation;

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    vec![
        traffic::operation(),
        usage::operation(),
        hot_keys::operation(),
        slow_requests::operation(),
        events::operation(),
        names::operation(),
    ]
}
