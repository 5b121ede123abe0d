//! Selects the first state of layers: a linearizable read, or else a serializable read or the local copy.

use std::path::PathBuf;
use std::sync::Arc;

use hyper::Method;
use tokio::time::timeout;

use super::layer_watch::{LayerSource, LayerWatch};
use super::local_copy::LocalCopy;
use super::store::{prefix_url, refusal};
use super::{ConfigOrigin, ConfigState, LiveConfig};
use crate::{ApiRequest, Endpoints, Error};

/// The codes with which a node or a proxy denies access.
const DENIALS: [&str; 4] = [
    "not_signed_in",
    "permission_denied",
    "401 Unauthorized",
    "403 Forbidden",
];

/// Whether a node or a proxy has rejected the credentials, or has denied the permission.
pub fn is_denial(error: &Error) -> bool {
    error.code().is_some_and(|code| DENIALS.contains(&code))
}

/// A request for the merged values of layers.
///
/// During an outage, the result is the newer of a serializable read and the [local copy](Self::local_copy), and comes with a
/// [warning](Self::on_warning). Only a [retryable](Error::is_retryable) error is an outage, so a denied permission is none.
#[derive(Debug, Clone)]
#[must_use]
pub struct LayersRequest {
    source: LayerSource,
    copy_path: Option<PathBuf>,
    requires_current: bool,
    warn: fn(&str),
}

impl LayersRequest {
    pub(super) fn new(endpoints: Arc<Endpoints>, layers: Vec<String>) -> LayersRequest {
        LayersRequest {
            source: LayerSource { endpoints, layers },
            copy_path: None,
            requires_current: false,
            warn: |warning| tracing::warn!("{warning}"),
        }
    }

    /// Keeps the latest values in a file with mode 0600, from which a program can start while no node responds. The files
    /// `PATH.lock` and `PATH.tmp` belong to the copy.
    pub fn local_copy(mut self, path: impl Into<PathBuf>) -> LayersRequest {
        self.copy_path = Some(path.into());
        self
    }

    /// Makes the request fail during an outage, instead of returning values that may be stale.
    pub fn require_current(mut self) -> LayersRequest {
        self.requires_current = true;
        self
    }

    /// Sets the function that receives the warnings about stale values and the local copy, which otherwise are `tracing`
    /// events.
    pub fn on_warning(mut self, warn: fn(&str)) -> LayersRequest {
        self.warn = warn;
        self
    }

    /// Returns the values once.
    pub async fn load(self) -> Result<Arc<ConfigState>, Error> {
        let (copy, copied) = self.prepare().await?;
        let limit = self.retry_limit(copied.is_some());
        let read = self.source.read(limit).await;
        self.select(read, copy.as_ref(), copied).await
    }

    /// Returns a view that follows publications. After a start during an outage, the view catches up by itself.
    pub async fn watch(self) -> Result<LiveConfig, Error> {
        let (copy, copied) = self.prepare().await?;
        let (read, watch) = match self.open_watch(copied.is_some()).await {
            Ok((state, watch)) => (Ok(state), watch),
            Err(error) => (Err(error), None),
        };
        let state = self.select(read, copy.as_ref(), copied).await?;
        Ok(LiveConfig::start(state, self.source, watch, copy))
    }

    /// Validates the request, and returns the local copy with its state.
    async fn prepare(&self) -> Result<(Option<LocalCopy>, Option<ConfigState>), Error> {
        let layers = &self.source.layers;
        if layers.is_empty() {
            let detail = "at least one layer is required".to_owned();
            return Err(refusal("invalid_request", detail));
        }
        for layer in layers {
            prefix_url(&format!("{layer}/"))?;
        }
        let Some(path) = &self.copy_path else {
            return Ok((None, None));
        };
        let copy = LocalCopy::new(path, layers, self.warn)?;
        let copied = copy.load().await.filter(|_| !self.requires_current);
        Ok((Some(copy), copied))
    }

    /// A client that has a copy does not wait for its cluster beyond the timeout.
    fn retry_limit(&self, has_copy: bool) -> impl Fn(ApiRequest) -> ApiRequest + Copy + use<> {
        let limit = self.source.endpoints.timeout();
        move |request: ApiRequest| match has_copy {
            true => request.retry_for(limit),
            false => request,
        }
    }

    /// Takes the first state from the watch, because a node reads one snapshot for all watches that start together.
    async fn open_watch(&self, has_copy: bool) -> Result<(ConfigState, Option<LayerWatch>), Error> {
        let (endpoints, limit) = (&self.source.endpoints, self.retry_limit(has_copy));
        // A watch retries without a limit, so a small read detects an outage.
        let url = prefix_url(&self.source.layers[0])? + "?limit=1";
        endpoints
            .send(&limit(ApiRequest::new(Method::GET, url)))
            .await?;
        let mut watch = LayerWatch::new(&self.source)?;
        match timeout(endpoints.timeout(), watch.next()).await {
            Ok(state) => Ok((state?, Some(watch))),
            Err(_) => Ok((self.source.read(limit).await?, None)),
        }
    }

    /// Returns the first state, after it has become the local copy.
    async fn select(
        &self,
        read: Result<ConfigState, Error>,
        copy: Option<&LocalCopy>,
        copied: Option<ConfigState>,
    ) -> Result<Arc<ConfigState>, Error> {
        let state = Arc::new(match read {
            Err(outage) if outage.is_retryable() && !self.requires_current => {
                self.stale_state(outage, copied).await?
            }
            read => read?,
        });
        if let Some(copy) = copy.filter(|_| state.origin != ConfigOrigin::LocalCopy) {
            copy.save(state.clone()).await;
        }
        Ok(state)
    }

    async fn stale_state(
        &self,
        outage: Error,
        copied: Option<ConfigState>,
    ) -> Result<ConfigState, Error> {
        let read = match self.source.read_serializable().await {
            Err(error) if is_denial(&error) => return Err(error),
            // Any other failure is a part of the outage, which the warning or the error names.
            read => read.ok(),
        };
        // The last of equal states is the maximum.
        let Some(state) = copied.into_iter().chain(read).max_by_key(|it| it.revision) else {
            return Err(outage);
        };
        let source = match state.origin == ConfigOrigin::LocalCopy {
            true => "the local copy",
            false => "a serializable read",
        };
        (self.warn)(&format!(
            "the cluster is unavailable ({outage}); using {source} of revision {}, which may be stale",
            state.revision
        ));
        Ok(state)
    }
}
