//! Deletes containers whose last child was deleted, and expired TTL znodes. Every node runs this sweep, and a znode
//! that another node has already deleted is skipped.

use bytes::Bytes;
use caucus_api::range::prefix_end;
use caucus_api::shard::{ReadMode, ZnodeStep};
use caucus_api::{ZnodeStepKind, znode};
use caucus_ring::Revision;
use caucus_router::Listing;
use futures::future::BoxFuture;
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use tokio::time::{Instant, sleep};

use super::failure::ZkFailure;
use super::tree::{ZnodeTree, write};

/// The maximum number of znodes checked per page.
const TOGETHER_MAX: usize = 500;

/// The maximum number of concurrent znode reads.
const LOOKS_MAX: usize = 32;

/// Sweeps periodically, until the future is dropped.
pub(super) async fn remove_all(tree: &ZnodeTree) {
    loop {
        sleep(tree.options.expiry_interval).await;
        if let Err(failure) = look(tree).await {
            tracing::debug!(
                %failure,
                "failed to delete expired znodes; retrying at the next sweep"
            );
        }
    }
}

async fn look(tree: &ZnodeTree) -> Result<(), ZkFailure> {
    let prefix = znode::all_due(&tree.root);
    let mut listing = Listing {
        end: prefix_end(&prefix).unwrap_or_default(),
        start: prefix.clone(),
        limit: TOGETHER_MAX,
        keys_only: true,
        ..Listing::default()
    };
    let frontend = tree.frontend.as_system();
    loop {
        let deadline = Instant::now() + frontend.options().timeout;
        let page = frontend.list(&listing, Revision(0), deadline).await?;
        let paths = page.items.iter();
        let paths = paths.map(|item| item.key.slice(prefix.len()..));
        let looked: Vec<_> = paths.map(|path| if_due(tree, path, deadline)).collect();
        let found: Vec<Option<Bytes>> = iter(looked).buffered(LOOKS_MAX).try_collect().await?;
        let units = found.into_iter().flatten().map(|path| {
            tree.as_superuser(vec![ZnodeStep {
                kind: ZnodeStepKind::Expire as i32,
                path,
                ..ZnodeStep::default()
            }])
        });
        write(&frontend, units.collect(), deadline).await?;
        match page.next {
            Some(next) => listing.start = next,
            None => return Ok(()),
        }
    }
}

/// Returns the path if the znode is currently eligible for deletion. The state machine checks again when it applies the
/// deletion.
fn if_due(
    tree: &ZnodeTree,
    path: Bytes,
    deadline: Instant,
) -> BoxFuture<'_, Result<Option<Bytes>, ZkFailure>> {
    Box::pin(async move {
        let (key, below) = (
            znode::key(&tree.root, &path),
            znode::directory(&tree.root, &path),
        );
        let frontend = tree.frontend.as_system();
        let read = frontend.get_with_sibling((key, below), ReadMode::Leader, Revision(0), deadline);
        let (read, beside) = read.await?;
        let Some(znode) = read.record.and_then(|record| record.znode) else {
            return Ok(None);
        };
        let directory = beside.and_then(|record| record.directory);
        let has_children = directory.as_ref().is_some_and(|known| known.children > 0);
        let is_over = znode::is_over(&znode, directory.as_deref(), tree.now_ms());
        Ok((!has_children && is_over).then_some(path))
    })
}
