//! `caucus follow detach`.

use super::promote::{PromotionWait, confirm, follower_status, take_over};
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::notice;
use crate::request::post;
use crate::terminal::progress;

const PLAN: &str = "This cluster becomes an independent primary. It keeps its keys, discards their history and the source's \
     credentials, and cannot resume following. The source is not fenced: both stores will accept writes and grant the \
     same locks, so first point the source's clients back at it.";

pub(super) async fn run(is_confirmed: bool, target: &ClientArgs) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    let before = follower_status(&endpoints, !is_confirmed).await?;
    notice!("{}", PLAN);
    if !is_confirmed {
        confirm(&endpoints, &before, "confirm the change with --yes").await?;
    }
    let wait = PromotionWait::new(&target.cluster, &before);
    let detaching = take_over(&endpoints, post("/v1/follow/detach", ""), wait);
    let (_, json) = progress::during("detaching", detaching).await?;
    target.output.print(&json)
}
