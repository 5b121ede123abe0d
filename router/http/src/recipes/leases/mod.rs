//! The public API of leases. The logic is in [`Router`](caucus_router::Router).

pub(super) mod http;
