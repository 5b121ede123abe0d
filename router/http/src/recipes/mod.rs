//! The routes of the recipes, `/v1/{recipe}/…`. The rules are in [`caucus_recipes`].

mod barriers {
    pub(super) mod http;
}
mod config {
    pub(super) mod http;
}
mod counters {
    pub(super) mod http;
}
mod elections {
    pub(super) mod http;
}
mod leases;
mod listing;
mod locks {
    pub(super) mod http;
}
mod members {
    pub(super) mod http;
}
mod services {
    pub(super) mod http;
}
mod topics {
    pub(super) mod http;
}
mod recipe;

pub(crate) use recipe::Recipe;
