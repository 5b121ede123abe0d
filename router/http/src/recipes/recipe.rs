//! The table of recipes, which are served at `/v1/{recipe}/…`.

use http::Response;

use super::{barriers, config, counters, elections, leases, locks, members, services, topics};
use crate::call::RecipeCall;
use crate::openapi::Operation;
use crate::problem::Problem;
use crate::reply::Body;

macro_rules! recipes {
    ($($recipe:ident $folder:ident,)*) => {
        /// A coordination primitive.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Recipe {
            $($recipe,)*
        }

        impl Recipe {
            pub(crate) const ALL: &[Recipe] = &[$(Recipe::$recipe,)*];

            /// Returns the name of the recipe's route and module.
            pub(crate) const fn name(self) -> &'static str {
                match self { $(Recipe::$recipe => stringify!($folder),)* }
            }

            /// Returns the recipe's path, which is also its metric label.
            pub(crate) const fn path(self) -> &'static str {
                match self { $(Recipe::$recipe => concat!("/v1/", stringify!($folder)),)* }
            }

            /// Returns the recipe's OpenAPI operations.
            pub(crate) fn operations(self) -> Vec<Operation> {
                match self { $(Recipe::$recipe => $folder::operations(),)* }
            }

            /// Handles a request.
            pub(crate) async fn handle(self, call: RecipeCall<'_>) -> Result<Response<Body>, Problem> {
                match self { $(Recipe::$recipe => $folder::handle(call).await,)* }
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

    /// Returns the recipe that is served at a path.
    pub(crate) fn of(path: &str) -> Option<Recipe> {
        let is_at = |recipe: &&Recipe| {
            let rest = path.strip_prefix(recipe.path());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        Recipe::ALL.iter().find(is_at).copied()
    }

    /// Returns the rest of a path after the recipe's name.
    pub(crate) fn rest(self, path: &str) -> &str {
        let rest = path.strip_prefix(self.path()).unwrap_or_default();
        rest.strip_prefix('/').unwrap_or(rest)
    }
}
