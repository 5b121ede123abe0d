//! The listings of the names of one kind of recipe object.

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// One page of names.
pub trait NameListing: Serialize + DeserializeOwned + JsonSchema + 'static {
    /// The field that holds the names.
    const FIELD: &'static str;

    fn new(names: Vec<String>, more: bool) -> Self;

    fn names(&self) -> &[String];

    fn has_more(&self) -> bool;
}

macro_rules! name_listings {
    ($(pub struct $name:ident { $field:ident })+) => {$(
        #[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
        pub struct $name {
            pub $field: Vec<String>,
            #[serde(default)]
            pub more: bool,
        }

        impl NameListing for $name {
            const FIELD: &'static str = stringify!($field);

            fn new($field: Vec<String>, more: bool) -> Self {
                Self { $field, more }
            }

            fn names(&self) -> &[String] {
                &self.$field
            }

            fn has_more(&self) -> bool {
                self.more
            }
        }
    )+};
}

name_listings! {
    pub struct ConfigNamespaces { namespaces }
    pub struct ElectionNames { elections }
    pub struct LockNames { locks }
    pub struct MemberGroupNames { groups }
    pub struct ServiceNames { services }
    pub struct TopicNames { topics }
}
