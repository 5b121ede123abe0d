//! The routes of the recipes, `/v1/{recipe}/…`. The rules are in [`caucus_recipes`].

mod barriers;
mod config;
mod counters;
mod elections;
mod leases;
mod listing;
mod locks;
mod members;
mod recipe;
mod services;
mod topics;

pub(crate) use recipe::Recipe;
