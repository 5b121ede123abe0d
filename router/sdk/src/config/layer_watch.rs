//! Reads and watches the merged values of layers.

use std::collections::BTreeMap;
use std::sync::Arc;

use caucus_http_types::config::{ConfigChange, ConfigChanges, ConfigSnapshot, ConfigValue};
use hyper::Method;

use super::store::{prefix_url, refusal};
use super::{ConfigOrigin, ConfigState, StoredValue};
use crate::{ApiRequest, Endpoints, Error, ResumingStream, encoded};

/// The limits of a state, which are those of a node's merged read.
const VALUES_MAX: usize = 10_000;
const BYTES_MAX: usize = 16 << 20;

/// The layers of a view in one cluster.
#[derive(Debug, Clone)]
pub(super) struct LayerSource {
    pub(super) endpoints: Arc<Endpoints>,
    /// The prefixes, without their trailing slashes.
    pub(super) layers: Vec<String>,
}

impl LayerSource {
    fn merged_url(&self) -> String {
        let layers: Vec<String> = self.layers.iter().map(|layer| encoded(layer)).collect();
        format!("/v1/config?effective={}", layers.join(","))
    }

    /// Reads linearizably. `limit` sets the retry limit of a request.
    pub(super) async fn read(
        &self,
        limit: impl Fn(ApiRequest) -> ApiRequest,
    ) -> Result<ConfigState, Error> {
        let request = limit(ApiRequest::new(Method::GET, self.merged_url() + "&raw"));
        let merged = self.endpoints.send_for(&request).await?;
        ConfigState::decode(merged, ConfigOrigin::Linearizable)
    }

    /// Reads from the first endpoint that can serve the layers without a quorum.
    pub(super) async fn read_serializable(&self) -> Result<ConfigState, Error> {
        let url = self.merged_url() + "&raw&consistency=serializable";
        let request = ApiRequest::new(Method::GET, url).retry_rounds(1);
        let merged = self.endpoints.send_for(&request).await?;
        ConfigState::decode(merged, ConfigOrigin::Serializable)
    }
}

/// A stream of linearizable states. It never resumes, because a restored cluster can repeat a revision with other values.
#[derive(Debug)]
pub(super) struct LayerWatch {
    source: LayerSource,
    stream: ResumingStream,
    /// The connection of the last message, unless that message has completed a snapshot.
    snapshot_connection: Option<u64>,
    values: BTreeMap<String, Arc<StoredValue>>,
}

impl LayerWatch {
    pub(super) fn new(source: &LayerSource) -> Result<LayerWatch, Error> {
        let url = match &source.layers[..] {
            [prefix] => prefix_url(prefix)? + "?watch&raw",
            _ => source.merged_url() + "&watch&raw",
        };
        Ok(LayerWatch {
            stream: ResumingStream::new(source.endpoints.clone(), url, false),
            source: source.clone(),
            snapshot_connection: None,
            values: BTreeMap::new(),
        })
    }

    /// Returns the next state, and retries transient failures without a limit. After an error or a cancellation, the
    /// caller must replace the watch.
    pub(super) async fn next(&mut self) -> Result<ConfigState, Error> {
        loop {
            let (head, line) = self.stream.next_message().await?;
            let revision = match head.event.as_str() {
                "state" => self.add_page(self.source.endpoints.read(&line)?)?,
                "published" => Some(self.apply(self.source.endpoints.read(&line)?)?),
                _ => None,
            };
            self.check_size()?;
            if let Some(revision) = revision {
                return Ok(ConfigState {
                    values: self.values.clone(),
                    revision,
                    origin: ConfigOrigin::Linearizable,
                });
            }
        }
    }

    /// Returns the revision if the page completes its snapshot.
    fn add_page(&mut self, page: ConfigSnapshot) -> Result<Option<u64>, Error> {
        let connection = Some(self.stream.connections());
        if self.snapshot_connection != connection {
            self.values.clear();
        }
        self.snapshot_connection = connection.filter(|_| page.more);
        for entry in page.entries {
            self.insert(entry)?;
        }
        Ok(page.revision.filter(|_| !page.more))
    }

    fn apply(&mut self, publication: ConfigChanges) -> Result<u64, Error> {
        for change in publication.changes {
            let ConfigChange {
                name,
                path,
                value,
                value64,
                content_type,
                meta,
            } = change;
            let Some(content_type) = content_type else {
                let name = self.name_of(name, &path);
                self.values.remove(&name);
                continue;
            };
            self.insert(ConfigValue {
                name,
                path,
                value,
                value64,
                content_type,
                meta,
                revision: None,
            })?;
        }
        Ok(publication.revision)
    }

    fn insert(&mut self, mut entry: ConfigValue) -> Result<(), Error> {
        let name = self.name_of(entry.name.take(), &entry.path);
        let value = Arc::new(StoredValue::decode(entry)?);
        self.values.insert(name, value);
        Ok(())
    }

    /// The watch of a single prefix sends no names.
    fn name_of(&self, name: Option<String>, path: &str) -> String {
        let below = || path.get(self.source.layers[0].len() + 1..).unwrap_or(path);
        name.unwrap_or_else(|| below().to_owned())
    }

    fn check_size(&self) -> Result<(), Error> {
        let bytes: usize = self.values.values().map(|value| value.bytes.len()).sum();
        if self.values.len() <= VALUES_MAX && bytes <= BYTES_MAX {
            return Ok(());
        }
        let detail = format!("a view may have at most {VALUES_MAX} values and {BYTES_MAX} bytes");
        Err(refusal("unreadable", detail))
    }
}
