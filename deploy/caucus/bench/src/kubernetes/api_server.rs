//! An API server's reads: consistent lists from its watch cache, and the lists that fill the cache at its start.

use std::sync::Arc;
use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::RangeRequest;
use futures::future::try_join_all;
use tokio::task::{LocalSet, spawn_blocking};
use tokio::time::Instant;

use super::client::{Client, SETUP_TIMEOUT, revision_of, within};
use super::model::{BUSY_KINDS, KINDS, ObjectKind};
use super::run::KubernetesRun;
use super::watches::KindWatch;
use crate::args::Args;
use crate::error::RequestFailure;
use crate::etcd_grpc::{Incoming, prefix_range};

/// Consistent lists per second and API server.
pub(super) const CONSISTENT_LISTS_PER_S: f64 = 5.0;
/// Kubernetes fails a consistent list after this time.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(3);
/// Twice the objective for listing all pods, so that a near miss is still measured.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// A running API server.
pub(super) struct ApiServer {
    pub(super) client: Client,
    /// One watch per kind, on a second connection.
    pub(super) watches: Vec<KindWatch>,
}

impl ApiServer {
    /// Opens the server's watches, and returns their response streams in the order of the kinds.
    pub(super) async fn watch_all(
        &mut self,
        args: &Args,
        endpoint: &str,
        revision: i64,
    ) -> Result<Vec<Incoming>, RequestFailure> {
        let client = &Client::connect(args, endpoint).await?;
        let watches = (0..KINDS).map(|kind| async move {
            let directory = ObjectKind(kind).directory(&args.key_prefix);
            KindWatch::open(client, &directory, revision).await
        });
        let opened = within(Instant::now(), SETUP_TIMEOUT, try_join_all(watches)).await?;
        let (watches, responses) = opened.into_iter().unzip();
        self.watches = watches;
        Ok(responses)
    }
}

/// Reads the current revision and waits until a watch has reached it. Lists alternate between busy and quiet kinds.
pub(super) async fn consistent_list(run: &KubernetesRun, number: usize, due: Instant) {
    let server = &run.servers[number % run.servers.len()];
    let turn = number / run.servers.len();
    let kind = match turn % 2 {
        0 => turn / 2 % BUSY_KINDS,
        _ => BUSY_KINDS + turn / 2 % (KINDS - BUSY_KINDS),
    };
    let list = async {
        let key = ObjectKind(kind).directory(run.prefix());
        let revision = server.client.revision(key.into()).await?;
        server.watches[kind].reach(revision).await
    };
    let result = within(due, PROGRESS_TIMEOUT, list).await;
    run.schedule.progress.record(due, result);
}

/// Starts one more API server, which lists all kinds concurrently and watches each from the revision of its list.
///
/// The start is complete when all watches have caught up. The API server then stops.
pub(super) async fn start(run: &KubernetesRun, due: Instant) -> Result<(), RequestFailure> {
    let endpoints = &run.args.endpoints;
    let endpoint = &endpoints[run.servers.len() % endpoints.len()];
    let client = &Client::connect(&run.args, endpoint).await?;
    let kinds = (0..KINDS).map(ObjectKind).map(|kind| async move {
        let directory = kind.directory(run.prefix());
        let page_size = run.args.kubernetes.page_size;
        let listed = match kind {
            ObjectKind::PODS => list_on_own_thread(&run.args, endpoint, &directory, due).await,
            _ => {
                within(
                    due,
                    LIST_TIMEOUT,
                    list(|| client, &directory, page_size, drop),
                )
                .await
            }
        };
        if kind == ObjectKind::PODS {
            match &listed {
                Ok((_, count)) => {
                    run.pods_listed.set(Some(*count));
                    run.schedule.pod_list.record(due, Ok(()));
                }
                Err(failure) => run.schedule.pod_list.fail(failure.message()),
            }
        }
        let caught_up = catch_up(run, client, &directory, listed?.0);
        within(Instant::now(), SETUP_TIMEOUT, caught_up).await
    });
    // The failure of one kind must not cancel the list of pods.
    futures::future::join_all(kinds).await.into_iter().collect()
}

/// Lists on a separate thread and connection. A page of pods is 100 MB, and receiving it on the load thread would add
/// to the latency of every other request.
async fn list_on_own_thread(
    args: &Arc<Args>,
    endpoint: &str,
    directory: &str,
    due: Instant,
) -> Result<(i64, i64), RequestFailure> {
    let (args, endpoint, directory) = (Arc::clone(args), endpoint.to_owned(), directory.to_owned());
    let listed = spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listed = within(due, LIST_TIMEOUT, async {
            let client = Client::connect(&args, &endpoint).await?;
            list(|| &client, &directory, args.kubernetes.page_size, drop).await
        });
        LocalSet::new().block_on(&runtime, listed)
    });
    listed.await.expect("a list does not panic")
}

/// Reads a directory in pages at one revision, and returns that revision and the number of keys.
///
/// `client` chooses the connection for each page, and `on_page` receives its number of keys.
pub(super) async fn list<'a>(
    mut client: impl FnMut() -> &'a Client,
    directory: &str,
    page_size: u32,
    on_page: impl Fn(usize),
) -> Result<(i64, i64), RequestFailure> {
    let mut request = RangeRequest {
        limit: page_size.into(),
        ..prefix_range(directory)
    };
    let (mut expected, mut received) = (None, 0);
    loop {
        let page = client().range(&request).await?;
        if request.revision == 0 {
            request.revision = revision_of(page.header.as_ref())?;
        }
        let count = *expected.get_or_insert(page.count);
        on_page(page.kvs.len());
        received += page.kvs.len() as i64;
        match page.kvs.last() {
            Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
            _ if received == count => return Ok((request.revision, count)),
            _ => {
                let message = format!("the list of {directory} has {received} of {count} keys");
                return Err(RequestFailure::Refused(message));
            }
        }
    }
}

/// Watches a directory from the revision of its list until the watch has reached the current revision.
async fn catch_up(
    run: &KubernetesRun,
    client: &Client,
    directory: &str,
    listed: i64,
) -> Result<(), RequestFailure> {
    let (watch, responses) = KindWatch::open(client, directory, listed).await?;
    let current = client.revision(run.compaction_key()).await?;
    if current == listed {
        return Ok(());
    }
    tokio::select! {
        failure = watch.follow(responses, |_| ()) => Err(failure),
        reached = watch.reach(current) => reached,
    }
}
