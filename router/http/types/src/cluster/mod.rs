//! The cluster, its nodes and its groups: `/v1/cluster`, `/v1/nodes`, `/v1/groups` and `/readyz`.

mod changes;
mod groups;
mod health;
mod nodes;
mod recovery;

pub use self::changes::*;
pub use self::groups::*;
pub use self::health::*;
pub use self::nodes::*;
pub use self::recovery::*;
