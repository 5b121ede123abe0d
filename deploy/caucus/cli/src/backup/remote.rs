//! Backup and restore through a cluster's HTTP API.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use caucus_api::backup::{
    self, Entry, FORMAT, FORMAT_HEADER, GENERATION_HEADER, GUARD_HEADER, Kind, Lease, MEDIA_TYPE,
};
use caucus_api::placement::TimeMark;
use caucus_backup::{BackupSource, Contents, RestoreTarget, SourceError, SourceRequest};
use caucus_http_types::backup::RestoredEntries;
use caucus_http_types::kv::{self, TimeMarks};
use caucus_http_types::leases::{LeaseGrant, LeaseGranted, LeaseKeepalive, LeasesAlive};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use http_body_util::BodyDataStream;
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderName};
use indicatif::ProgressBar;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::written::WrittenKeys;
use crate::endpoints::{ApiRequest, Endpoints, Error};
use crate::kv::encoded;
use crate::request::{body, get, post};

/// The idle timeout of a backup stream, after which the node counts as failed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of leases in one keepalive request.
const LEASES: usize = 10_000;
/// The number of times that a request may try each endpoint. The pauses between them add up to about 15 s.
const ROUNDS: u32 = 14;

/// A remote cluster that acts as the source of a backup or the target of a restore.
pub struct Remote {
    endpoints: Endpoints,
    /// The writes so far, if they must not replace those of other clients.
    pub(super) written: Option<WrittenKeys>,
    /// Whether the writes are a full restore, which preserves create revisions and lease owners.
    pub(super) is_full: bool,
    /// The highest zxid that imported znodes keep; `None` gives them new zxids, except in a full restore.
    zxids_up_to: Option<u64>,
    /// Counts the bytes that a backup reads.
    pub(super) bar: ProgressBar,
}

impl Remote {
    /// Wraps the endpoints of a cluster.
    pub fn new(endpoints: Endpoints) -> Remote {
        Remote {
            endpoints,
            written: None,
            is_full: false,
            zxids_up_to: None,
            bar: ProgressBar::hidden(),
        }
    }

    /// Makes all further writes fail instead of replacing a key that they have not written.
    pub fn guard_writes(&mut self) {
        self.written = Some(WrittenKeys::default());
    }

    /// Returns the endpoints of the cluster.
    pub fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// Advances the cluster's revision to at least `up_to`, so that later writes keep the zxids of znodes.
    pub async fn keep_zxids(&mut self, up_to: u64) -> Result<(), Error> {
        self.zxids_up_to = Some(up_to);
        self.restore(Bytes::new()).await.map(drop)
    }

    async fn open(&self, wanted: SourceRequest) -> Result<Contents, Error> {
        let mut path = "/v1/backup?".to_owned();
        for (name, revision) in [("revision", wanted.revision), ("after", wanted.after)] {
            if let Some(revision) = revision {
                path += &format!("{name}={revision}&");
            }
        }
        if !wanted.from.is_empty() {
            path += &format!("from64={}", encoded(&BASE64_STANDARD.encode(&wanted.from)));
        }
        let mut request = get(path);
        let generation = wanted.generation.map(|number| (GENERATION_HEADER, number));
        for (name, number) in generation
            .into_iter()
            .chain([(FORMAT_HEADER, u64::from(FORMAT))])
        {
            let added = request.header(HeaderName::from_static(name), &number.to_string());
            request = added.expect("a number is a valid header value");
        }
        let response = self.endpoints.download(&request).await?;
        let (head, body) = response.into_parts();
        let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        let text = |name: &str| header(name).unwrap_or_default();
        let revision = text("caucus-revision").parse().ok();
        let revision =
            revision.ok_or_else(|| self.malformed("is not a backup: it has no revision"))?;
        let entries = futures::stream::unfold(BodyDataStream::new(body), |mut body| async {
            let chunk = match timeout(IDLE_TIMEOUT, body.next()).await {
                Ok(chunk) => chunk?.map_err(|error| error.to_string()),
                Err(_) => Err("timed out waiting for data from the node".to_owned()),
            };
            Some((chunk, body))
        });
        let bar = self.bar.clone();
        let entries =
            entries.inspect(move |chunk| bar.inc(chunk.as_ref().map_or(0, Bytes::len) as u64));
        Ok(Contents {
            cluster: text("caucus-cluster").to_owned(),
            generation: text(GENERATION_HEADER).parse().ok(),
            revision,
            entries: Box::pin(entries),
        })
    }

    /// Writes puts and deletes. A node may apply only a part of a guarded request.
    async fn write_entries(&self, body: Bytes) -> Result<(), String> {
        let Some(written) = &self.written else {
            return self
                .restore(body)
                .await
                .map(drop)
                .map_err(|error| error.to_string());
        };
        let (mut body, mut entries) = (BytesMut::from(body), Vec::new());
        while let Some(entry) = backup::take(&mut body).map_err(|error| error.to_string())? {
            entries.push(entry);
        }
        while let count @ 1.. = entries.len() {
            match self.restore(written.request(&mut entries)).await {
                Ok(response) => written.record(&mut entries, &response),
                Err(error) => {
                    if error.code() == Some("exists") {
                        written.reject(&mut entries, &error.to_string());
                    }
                    return Err(error.to_string());
                }
            }
            if entries.len() == count {
                return Err(self.malformed("lists no applied entry").to_string());
            }
        }
        Ok(())
    }

    /// Sends backup entries to the cluster.
    async fn restore(&self, entries: Bytes) -> Result<RestoredEntries, Error> {
        let query = match (self.is_full, self.zxids_up_to) {
            (true, _) => "?full=true".to_owned(),
            (false, Some(up_to)) => format!("?zxids_up_to={up_to}"),
            (false, None) => String::new(),
        };
        let request = ApiRequest::new(Method::POST, format!("/v1/restore{query}"));
        let request = request.header(CONTENT_TYPE, MEDIA_TYPE);
        let mut request = request.expect("the media type is a valid header value");
        if self.written.is_some() {
            let guarded = request.header(HeaderName::from_static(GUARD_HEADER), "true");
            request = guarded.expect("the word is a valid header value");
        }
        let request = request.body(entries).repeatable();
        send_with_retry(&self.endpoints, &request).await
    }

    async fn lease(&self, lease: Lease) -> Result<u64, Error> {
        let (id, ttl_s) = (lease.id, lease.ttl_s);
        if self.is_full {
            let mut entry = BytesMut::new();
            Entry::from(Kind::Lease(lease)).append(&mut entry);
            match self.restore(entry.freeze()).await {
                Err(error) if error.code() == Some("lease_exists") => {}
                granted => return granted.map(|_| id),
            }
        }
        // Each grant has its own idempotency key, because an expired lease is granted again.
        let name = format!("restore-{:x}-{id:x}", fastrand::u64(..));
        let grant = |lease| {
            post(
                "/v1/leases",
                body(&LeaseGrant {
                    ttl: ttl_s as i64,
                    lease,
                }),
            )
        };
        let own = grant(Some(format!("{id:x}")));
        let own = own.header(HeaderName::from_static("idempotency-key"), &name);
        let own = own.expect("the name is a valid header value");
        let granted: LeaseGranted = match send_with_retry(&self.endpoints, &own.repeatable()).await
        {
            // The lease's client is still alive and uses it for other keys.
            Err(error) if error.code() == Some("lease_exists") => {
                self.endpoints.send_for(&grant(None)).await?
            }
            granted => granted?,
        };
        let id = u64::from_str_radix(&granted.lease, 16);
        id.map_err(|error| self.malformed(&format!("has no valid lease ID: {error}")))
    }

    fn malformed(&self, defect: &str) -> Error {
        Error::NoAnswer {
            endpoint: self.endpoints.base(self.endpoints.in_use()).to_owned(),
            reason: format!("the response {defect}"),
            unsent: false,
        }
    }
}

/// Sends a request of a backup or a restore, which must outlast a longer outage than other commands.
pub(super) async fn send_with_retry<T: DeserializeOwned>(
    endpoints: &Endpoints,
    request: &ApiRequest,
) -> Result<T, Error> {
    let request = request.clone().retry_rounds(ROUNDS);
    endpoints.send_for(&request).await
}

impl BackupSource for Remote {
    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
        let refused = |error: Error| match error.code() {
            Some("compacted") => SourceError::Compacted,
            Some("in_progress") => SourceError::RestoreUnfinished(error.to_string()),
            _ => SourceError::Other(error.to_string()),
        };
        self.open(request).map_err(refused).boxed()
    }

    fn time_marks(&self, after: u64) -> BoxFuture<'_, Result<Vec<TimeMark>, String>> {
        let request = get(format!("/v1/times?after={after}"));
        let mark = |mark: kv::TimeMark| TimeMark {
            revision: mark.revision,
            since_s: mark.since_s,
            until_s: mark.until_s,
        };
        async move {
            match send_with_retry(&self.endpoints, &request).await {
                Ok(TimeMarks { marks }) => Ok(marks.into_iter().map(mark).collect()),
                Err(error) => Err(error.to_string()),
            }
        }
        .boxed()
    }
}

impl RestoreTarget for Remote {
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>> {
        self.write_entries(entries).boxed()
    }

    fn grant(&self, lease: Lease) -> BoxFuture<'_, Result<u64, String>> {
        self.lease(lease).map_err(|error| error.to_string()).boxed()
    }

    fn keep_alive(&self, leases: Vec<u64>) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        async move {
            let mut expired = Vec::new();
            for some in leases.chunks(LEASES) {
                let leases = some.iter().map(|lease| format!("{lease:x}")).collect();
                let request = post("/v1/leases/keepalive", body(&LeaseKeepalive { leases }));
                let done = send_with_retry(&self.endpoints, &request.repeatable()).await;
                let done: LeasesAlive = done.map_err(|error| error.to_string())?;
                let ended = done.leases.iter().filter(|it| it.ttl == 0);
                expired.extend(ended.filter_map(|it| u64::from_str_radix(&it.lease, 16).ok()));
            }
            Ok(expired)
        }
        .boxed()
    }
}
