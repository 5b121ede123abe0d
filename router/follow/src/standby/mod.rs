//! A Caucus cluster as a source: the client of the routes under `/v1/standby/`.

mod connection;
mod decode;
mod streams;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use caucus_api::backup::ClusterMetadata;
use caucus_api::shard::{Item, MovedLease, RequestCursor, RequestPage};
use caucus_api::standby::{
    PrimaryAccounts, PrimaryDemoted, PrimaryHead, PrimaryLeases, PrimaryRequests,
};
use caucus_ring::FormatLevel;
use caucus_ring::wire::RuleEntry;
use caucus_sdk::encoded;
use prost::Message;
use tokio::sync::Mutex;

use self::connection::{PrimaryConnection, UPGRADE_REMEDY};
use crate::{
    ChangeBatch, Source, SourceError, SourceHead, SourceKind, SourceLease, SourceOptions,
    SourceResult, SourceStanding, SourceStream, Ticket,
};

/// The body of a request that demotes, reinstates or replaces a primary.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PromotionStep {
    /// The standby's attempt.
    #[prost(message, required, tag = "1")]
    pub ticket: Ticket,
    /// For a demotion or a hand-over: the options with which the former primary reaches the new one.
    #[prost(message, optional, tag = "2")]
    pub successor: Option<SourceOptions>,
}

/// The client of a standby's primary.
pub struct PrimarySource {
    connection: Arc<PrimaryConnection>,
    options: SourceOptions,
    /// The ID of the last history whose cluster had a supported format level. A level never decreases.
    supported_history: Mutex<String>,
    /// The last accounts, with their tag.
    accounts: Mutex<(String, Arc<ClusterMetadata>)>,
}

impl PrimarySource {
    /// Validates the options. The first request connects.
    pub fn new(options: &SourceOptions) -> Result<Self, SourceError> {
        Ok(PrimarySource {
            connection: Arc::new(PrimaryConnection::new(options)?),
            options: options.clone(),
            supported_history: Mutex::default(),
            accounts: Mutex::default(),
        })
    }

    /// Returns the primary's routing rules to the cluster `follower`.
    pub async fn routing_rules(&self, follower: u64) -> Result<Vec<RuleEntry>, SourceError> {
        self.head(follower).await?;
        Ok(self.accounts().await?.rules.clone())
    }

    async fn primary_head(&self, follower: u64) -> Result<PrimaryHead, SourceError> {
        let route = format!("head?standby={follower:016x}");
        let head: PrimaryHead = self.connection.get(&route).await?;
        if head.id.is_empty() {
            return Err(connection::malformed("it has no cluster ID"));
        }
        self.check_level(&head.id).await?;
        self.connection.expect_history(head.id.clone());
        Ok(head)
    }

    /// Refuses a primary below [`FormatLevel::FLOOR`]. The driver reads a head before it copies or deletes anything, and
    /// retries after a refusal, so a standby keeps its data and resumes after the primary's upgrade.
    ///
    /// The steps that lift a fence or depose a primary read no head, because they must also reach an outdated one.
    async fn check_level(&self, history: &str) -> Result<(), SourceError> {
        if *self.supported_history.lock().await == history {
            return Ok(());
        }
        let level = self.connection.format_level().await?;
        let floor = FormatLevel::FLOOR.number();
        if level < floor {
            return Err(SourceError::Refused(format!(
                "the source is at format level {level}, and a standby requires level {floor}: {UPGRADE_REMEDY}"
            )));
        }
        history.clone_into(&mut *self.supported_history.lock().await);
        Ok(())
    }

    async fn step<R: Message + Default>(
        &self,
        route: &str,
        ticket: &Ticket,
        successor: Option<SourceOptions>,
    ) -> Result<R, SourceError> {
        let ticket = ticket.clone();
        let body = PromotionStep { ticket, successor }.encode_to_vec();
        self.connection.post(route, body).await
    }

    /// Returns the options with which the primary follows this cluster. The accounts are the same on both sides, and the
    /// certificates are assumed to be valid on both.
    fn reversed_options(&self, ticket: &Ticket) -> SourceOptions {
        let scheme = self.connection.scheme();
        let url = |address: &String| format!("{scheme}://{address}");
        SourceOptions {
            kind: SourceKind::Caucus.into(),
            endpoints: ticket.addresses.iter().map(url).collect(),
            ..self.options.clone()
        }
    }
}

impl Source for PrimarySource {
    fn head(&self, follower: u64) -> SourceResult<'_, SourceHead> {
        Box::pin(async move {
            let head = self.primary_head(follower).await?;
            let invalid = || connection::malformed("its lineage is invalid");
            Ok(SourceHead {
                standing: SourceStanding::of(&head).ok_or_else(invalid)?,
                id: head.id,
                revision: head.revision,
                floor: head.floor,
                promotions: head.promotions,
                fences: head.fences,
            })
        })
    }

    fn read(&self, revision: u64, start: Bytes) -> SourceStream<Vec<Item>> {
        // A primary without any write is at revision 0, which the routes do not accept.
        if revision == 0 {
            return Box::pin(futures::stream::empty());
        }
        streams::keys(self.connection.clone(), revision, start)
    }

    fn changes(&self, after: u64) -> SourceStream<ChangeBatch> {
        streams::changes(self.connection.clone(), after)
    }

    fn leases(&self) -> SourceResult<'_, Vec<SourceLease>> {
        let copied = |listed: MovedLease| {
            let lease = listed.lease.unwrap_or_default();
            SourceLease {
                id: listed.id,
                grant: lease.grant,
                ttl_s: lease.ttl_s,
                owner: lease.owner,
            }
        };
        Box::pin(async move {
            let route = format!("leases?{}", self.connection.history_param());
            let all: PrimaryLeases = self.connection.get(&route).await?;
            Ok(all.leases.into_iter().map(copied).collect())
        })
    }

    fn accounts(&self) -> SourceResult<'_, Arc<ClusterMetadata>> {
        Box::pin(async move {
            let (tag, known) = self.accounts.lock().await.clone();
            let history = self.connection.history_param();
            let route = format!("accounts?known={}&{history}", encoded(&tag));
            let response: PrimaryAccounts = self.connection.get(&route).await?;
            let metadata = match response.metadata {
                Some(metadata) => Arc::new(metadata),
                None if tag.is_empty() || response.tag.is_empty() => {
                    return Err(connection::malformed("it has no accounts"));
                }
                None => known,
            };
            *self.accounts.lock().await = (response.tag, metadata.clone());
            Ok(metadata)
        })
    }

    fn requests(&self) -> SourceResult<'_, PrimaryRequests> {
        Box::pin(async move {
            let route = format!("retries?{}", self.connection.history_param());
            self.connection.get(&route).await
        })
    }

    fn request_page(&self, cursor: RequestCursor) -> SourceResult<'_, RequestPage> {
        let from = encoded(&BASE64_STANDARD.encode(cursor.encode_to_vec()));
        let route = format!("retries?from64={from}&{}", self.connection.history_param());
        Box::pin(async move { self.connection.get(&route).await })
    }

    fn retain(&self, follower: u64, revision: Option<u64>) -> SourceResult<'_, ()> {
        // A primary without any write has no history to hold.
        if revision == Some(0) {
            return Box::pin(async { Ok(()) });
        }
        let revision = revision.map(|it| format!("&revision={it}"));
        let revision = revision.unwrap_or_default();
        let route = format!("retain?standby={follower:016x}{revision}");
        Box::pin(async move { self.connection.post(&route, Vec::new()).await })
    }

    /// Clients of the primary are no blocker: after the promotion, their errors name the new primary.
    fn blockers(&self, follower: u64, _ignores_clients: bool) -> SourceResult<'_, Vec<String>> {
        Box::pin(async move { Ok(self.primary_head(follower).await?.blockers) })
    }

    fn fence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, u64> {
        Box::pin(async move {
            let successor = Some(self.reversed_options(ticket));
            let demoted: PrimaryDemoted = self.step("demote", ticket, successor).await?;
            Ok(demoted.revision)
        })
    }

    fn unfence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, ()> {
        Box::pin(self.step::<()>("reinstate", ticket, None))
    }

    fn hand_over<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, ()> {
        // A deposed primary needs the credentials too, for its own forced promotion.
        let successor = Some(self.reversed_options(ticket));
        Box::pin(self.step::<()>("hand-over", ticket, successor))
    }
}
