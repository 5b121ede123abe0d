//! Leases, which people may also use by themselves. Their rules are those of [`Router`](caucus_router::Router).

pub(super) mod http;
