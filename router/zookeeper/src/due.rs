//! Deletes containers whose last child was deleted, and expired TTL znodes. Every node runs this sweep, and a znode
//! that another node has already deleted is skipped.

use bytes::Bytes;
use caucus_api::range::prefix_end;
use caucus_api::shard::{ReadMode, ZnodeStep};
use caucus_api::{ZnodeStepKind, znode};
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::Listing;
use futures::future::BoxFuture;
use futures::stream::{StreamExt as _, iter};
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
        // A follower copies the deletions of its source. A restore may not have written the children of a znode yet.
        if tree.accessor.check_primary().is_ok()
            && !tree.accessor.is_restoring(&tree.root)
            && let Err(failure) = look(tree).await
        {
            BackgroundTask::ZnodeExpiry.retries(failure);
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
    let accessor = tree.accessor.as_system();
    loop {
        let deadline = Instant::now() + accessor.options().timeout;
        let page = accessor.list(&listing, Revision(0), deadline).await?;
        let paths = page.items.iter();
        let paths = paths.map(|item| item.key.slice(prefix.len()..));
        let looked: Vec<_> = paths.map(|path| if_due(tree, path)).collect();
        let found: Vec<_> = iter(looked).buffered(LOOKS_MAX).collect().await;
        let mut due = Vec::new();
        for result in found {
            match result {
                Ok(path) => due.extend(path),
                Err(failure) => BackgroundTask::ZnodeExpiry.retries(failure),
            }
        }
        remove_in_batches(due, |paths| remove(tree, paths)).await;
        match page.next {
            Some(next) => listing.start = next,
            None => return Ok(()),
        }
    }
}

/// Halves each batch that fails, so that neither the size of a batch nor one znode keeps the others.
async fn remove_in_batches<F>(paths: Vec<Bytes>, mut remove: impl FnMut(Vec<Bytes>) -> F)
where
    F: Future<Output = Result<(), ZkFailure>>,
{
    let mut batches = vec![paths];
    while let Some(mut batch) = batches.pop() {
        let Err(failure) = remove(batch.clone()).await else {
            continue;
        };
        if batch.len() > 1 {
            let second = batch.split_off(batch.len() / 2);
            batches.extend([second, batch]);
        } else {
            BackgroundTask::ZnodeExpiry.failed(failure);
        }
    }
}

async fn remove(tree: &ZnodeTree, paths: Vec<Bytes>) -> Result<(), ZkFailure> {
    let units = Vec::from_iter(paths.into_iter().map(|path| {
        tree.as_superuser(vec![ZnodeStep {
            kind: ZnodeStepKind::Expire as i32,
            path,
            ..ZnodeStep::default()
        }])
    }));
    let accessor = tree.accessor.as_system();
    let deadline = Instant::now() + accessor.options().timeout;
    // The group refuses a single step if its znode has changed, or is already deleted.
    write(&accessor, units, deadline).await.map(drop)
}

/// Returns the path if the znode is currently eligible for deletion. The state machine checks again when it applies the
/// deletion.
fn if_due(tree: &ZnodeTree, path: Bytes) -> BoxFuture<'_, Result<Option<Bytes>, ZkFailure>> {
    Box::pin(async move {
        let (key, below) = (
            znode::key(&tree.root, &path),
            znode::directory(&tree.root, &path),
        );
        let accessor = tree.accessor.as_system();
        let deadline = Instant::now() + accessor.options().timeout;
        let read = accessor.get_with_sibling((key, below), ReadMode::Leader, Revision(0), deadline);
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

#[cfg(test)]
mod tests {
    use caucus_zookeeper_wire::Code;

    use super::*;

    #[tokio::test]
    async fn a_refused_batch_is_split_and_a_refused_znode_is_skipped() {
        let mut paths: Vec<Bytes> = (0..20_u8).map(|name| vec![name].into()).collect();
        let mut removed = Vec::new();
        let remove = |batch: Vec<Bytes>| {
            let is_refused = batch.len() > 4 || batch.contains(&paths[3]);
            if is_refused {
                return std::future::ready(Err(ZkFailure::Code(Code::SystemError)));
            }
            removed.extend(batch);
            std::future::ready(Ok(()))
        };
        remove_in_batches(paths.clone(), remove).await;
        paths.remove(3);
        assert_eq!(removed, paths);
    }
}
