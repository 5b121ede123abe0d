//! etcd as a source, through its public gRPC API.
//!
//! ```text
//!  EtcdSource ── keys, leases, accounts, fence ─╮
//!  forwarded requests ──────────────────────────┴─▶ EtcdConnection ─▶ one endpoint at a time
//! ```

mod accounts;
mod blockers;
mod buffer;
mod changes;
mod connection;
mod converter;
mod download;
mod endpoint;
mod errors;
mod fence;
mod head;
mod leases;
mod messages;
mod own_watches;
mod pages;
mod proxy;
mod shared;
mod ttls;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::backup::ClusterMetadata;
use caucus_api::shard::Item;
use futures::TryStreamExt as _;
use futures::future::BoxFuture;

pub use self::connection::EtcdConnection;
pub use self::converter::AccountConverter;
pub use self::errors::is_fenced;
use crate::{
    ChangeBatch, Source, SourceError, SourceHead, SourceLease, SourceOptions, SourceResult,
    SourceStream, Ticket,
};

/// A followed etcd cluster.
pub struct EtcdSource {
    connection: EtcdConnection,
    heads: head::HeadReader,
    buffer: buffer::ChangeBuffer,
    leases: leases::LeaseReader,
    accounts: accounts::AccountReader,
}

impl EtcdSource {
    /// Validates the options. The first request connects. `scratch` is a directory for etcd's snapshots.
    pub fn new(options: &SourceOptions, scratch: PathBuf) -> Result<EtcdSource, SourceError> {
        Ok(EtcdSource {
            connection: EtcdConnection::new(options)?,
            heads: head::HeadReader::default(),
            buffer: buffer::ChangeBuffer::default(),
            leases: leases::LeaseReader::default(),
            accounts: accounts::AccountReader::new(scratch),
        })
    }
}

impl Source for EtcdSource {
    fn head(&self, follower: u64) -> SourceResult<'_, SourceHead> {
        Box::pin(self.heads.read(&self.connection, follower))
    }

    fn check_endpoints(&self) -> SourceResult<'_, ()> {
        Box::pin(proxy::reject(&self.connection))
    }

    fn read(&self, revision: u64, start: Bytes) -> SourceStream<Vec<Item>> {
        pages::read(self.connection.clone(), revision, start, false)
    }

    fn read_revisions(&self, revision: u64, start: Bytes) -> SourceStream<Vec<Item>> {
        pages::read(self.connection.clone(), revision, start, true)
    }

    fn changes(&self, after: u64) -> SourceStream<ChangeBatch> {
        let changed = self.leases.changed.clone();
        let record = move |batch: &ChangeBatch| changed.send_modify(|keys| keys.record(batch));
        let watch = changes::watch(self.connection.clone(), after).inspect_ok(record);
        self.buffer.read(after, Box::pin(watch))
    }

    fn prefetch(&self, revision: u64) -> Option<SourceStream<ChangeBatch>> {
        // A new copy may be of a restored etcd.
        self.buffer.clear();
        self.leases.changed.send_modify(|keys| keys.has_gap = true);
        // The replication starts one revision early.
        Some(self.changes(revision.saturating_sub(1).max(1)))
    }

    fn leases(&self) -> SourceResult<'_, Vec<SourceLease>> {
        Box::pin(self.leases.read(&self.connection))
    }

    fn accounts(&self) -> SourceResult<'_, Arc<ClusterMetadata>> {
        Box::pin(self.accounts.read(&self.connection))
    }

    fn omissions(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(self.accounts.omissions())
    }

    /// etcd cannot hold its history for a client.
    fn retain(&self, _: u64, _: Option<u64>) -> SourceResult<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn until_streaming(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.connection.watches().until_open())
    }

    fn blockers(&self, follower: u64, ignores_clients: bool) -> SourceResult<'_, Vec<String>> {
        Box::pin(blockers::find(&self.connection, follower, ignores_clients))
    }

    fn fence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, u64> {
        Box::pin(async move {
            let revision = fence::raise(&self.connection, ticket).await?;
            self.leases.forget_unproven(revision).await;
            Ok(revision)
        })
    }

    fn has_fence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, bool> {
        Box::pin(fence::is_raised(&self.connection, ticket))
    }

    fn unfence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, ()> {
        Box::pin(fence::lift(
            &self.connection,
            ticket.follower,
            ticket.attempt,
        ))
    }

    fn hand_over<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, ()> {
        Box::pin(fence::depose(&self.connection, ticket))
    }

    fn etcd(&self) -> Option<&EtcdConnection> {
        Some(&self.connection)
    }
}
