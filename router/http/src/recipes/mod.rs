//! The routes of the recipes, `/v1/{recipe}/…`. The rules are in [`caucus_recipes`].

pub(crate) mod barriers;
pub(crate) mod config;
pub(crate) mod counters;
pub(crate) mod elections;
pub(crate) mod leases;
mod listing;
pub(crate) mod locks;
pub(crate) mod members;
pub(crate) mod services;
pub(crate) mod topics;
