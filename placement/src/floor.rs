//! The gate in front of a catalog below [`FormatLevel::FLOOR`].
//!
//! Every log starts below the floor, and the log of an earlier release may end there. The leader then only lets nodes
//! register and report, until the controller has raised the level. The request handlers, the oracle and the controller all
//! consult [`check`], so the code behind them never sees an earlier level.

use caucus_api::PlacementRequestBody as RequestBody;
use caucus_ring::FormatLevel;

use crate::catalog::Catalog;
use crate::view::CatalogView;

/// The reason why the leader does not serve yet. A retry succeeds after the raise.
#[derive(Debug, thiserror::Error)]
#[error("the cluster is starting, and has not reached format level {} yet", FormatLevel::FLOOR.number())]
pub(crate) struct BelowFloor;

/// Checks that the leader may serve this catalog.
pub(crate) fn check(catalog: &Catalog) -> Result<(), BelowFloor> {
    if catalog.level() < FormatLevel::FLOOR.number() {
        return Err(BelowFloor);
    }
    Ok(())
}

/// Whether a request is served at any level. Nodes need these requests to start, and have no map until the raise.
pub(crate) fn is_exempt(request: &RequestBody) -> bool {
    matches!(
        request,
        RequestBody::Register(_)
            | RequestBody::Report(_)
            | RequestBody::FollowMap(_)
            | RequestBody::FindMember(_)
    )
}

/// Completes once this replica has applied a level that passes [`check`].
pub(crate) async fn reached(view: &CatalogView) {
    let mut maps = view.watch_map();
    // The view owns the sender, so the channel stays open.
    while check(&view.catalog()).is_err() && maps.changed().await.is_ok() {}
}
