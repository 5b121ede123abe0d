//! The recipes that are served as `/v1/{recipe}/…`.

use http::Response;

use super::{barriers, config, counters, elections, leases, locks, members, services, topics};
use crate::call::Call;
use crate::openapi::Operation;
use crate::problem::Problem;
use crate::reply::Body;

macro_rules! recipes {
    ($($recipe:ident $folder:ident,)*) => {
        /// Something that people coordinate with.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Recipe {
            $($recipe,)*
        }

        impl Recipe {
            pub(crate) const ALL: &[Recipe] = &[$(Recipe::$recipe,)*];

            /// As its path and its folder are called.
            pub(crate) const fn name(self) -> &'static str {
                match self { $(Recipe::$recipe => stringify!($folder),)* }
            }

            /// Its path, and the label of its metrics.
            pub(crate) const fn path(self) -> &'static str {
                match self { $(Recipe::$recipe => concat!("/v1/", stringify!($folder)),)* }
            }

            /// What is served there.
            pub(crate) fn operations(self) -> Vec<Operation> {
                match self { $(Recipe::$recipe => $folder::http::operations(),)* }
            }

            /// Answers a call.
            pub(crate) async fn handle(self, call: Call<'_>) -> Result<Response<Body>, Problem> {
                match self { $(Recipe::$recipe => $folder::http::handle(call).await,)* }
            }
        }
    };
}

recipes! {
    Barriers barriers,
    Config config,
    Counters counters,
    Elections elections,
    Leases leases,
    Locks locks,
    Members members,
    Services services,
    Topics topics,
}

impl Recipe {
    pub(crate) const COUNT: usize = Recipe::ALL.len();

    /// The recipe that is served at a path.
    pub(crate) fn of(path: &str) -> Option<Recipe> {
        let is_at = |recipe: &&Recipe| {
            let rest = path.strip_prefix(recipe.path());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        Recipe::ALL.iter().find(is_at).copied()
    }

    /// The rest of a path after the recipe.
    pub(crate) fn rest(self, path: &str) -> &str {
        let rest = path.strip_prefix(self.path()).unwrap_or_default();
        rest.strip_prefix('/').unwrap_or(rest)
    }
}
