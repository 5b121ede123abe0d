//! Integration tests of routers over in-memory groups. They form one binary, because each additional one would link the
//! whole router again.

mod admission;
mod assembly;
mod barrier_memory;
mod batches;
mod browsers;
mod cancellations;
mod compactions;
mod consumer_turns;
mod crowds;
mod deletion_fairness;
mod deletions;
mod described;
mod disconnects;
mod failures;
mod guards;
mod keys;
mod latches;
mod lease_listings;
mod listings;
mod locks;
mod malformed;
mod names;
mod operators;
mod optional_keys;
mod overlaps;
mod ownership;
mod recipe_tasks;
mod recovery_steps;
mod redirects;
mod schemas;
mod serializable;
mod shared_watches;
mod support;
mod topics;
mod user_limits;
