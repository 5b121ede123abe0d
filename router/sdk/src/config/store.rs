//! Single reads and publications.

use caucus_http_types::config::{
    ConfigHistory, ConfigPublished, ConfigValue, ConfigValues, ConfigVersion, PublicationResult,
};
use hyper::Method;
use serde::de::DeserializeOwned;

use super::state::is_embedded;
use super::{ConfigEdits, LayersRequest, RollbackOptions, StoredValue};
use crate::endpoints::none_if;
use crate::{ApiRequest, Client, Error, Problem, encoded};

/// The largest page that a node returns.
const PAGE_MAX: usize = 1000;
/// The number of times that a listing starts again because a compaction has passed its revision.
const RESTARTS_MAX: u32 = 3;

/// The consistency of the reads of a [`ConfigStore`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ConfigReadConsistency {
    /// A read reflects every completed publication, and requires a quorum.
    #[default]
    Linearizable,
    /// A read requires no quorum, and may be stale.
    Serializable,
}

/// The configuration store of a cluster. Paths have the form `namespace/segment/…`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ConfigStore {
    client: Client,
    consistency: ConfigReadConsistency,
}

impl Client {
    /// Returns the configuration store.
    pub fn config(&self) -> ConfigStore {
        ConfigStore {
            client: self.clone(),
            consistency: ConfigReadConsistency::default(),
        }
    }
}

impl ConfigStore {
    /// Sets the consistency of `get`, `get_version`, `list` and `history`.
    #[must_use]
    pub fn consistency(mut self, consistency: ConfigReadConsistency) -> ConfigStore {
        self.consistency = consistency;
        self
    }

    /// Returns the current value, or `None` if the path has none.
    pub async fn get(&self, path: &str) -> Result<Option<StoredValue>, Error> {
        self.value(path, None).await
    }

    /// Returns a retained version, or `None` if that version is a deletion.
    pub async fn get_version(
        &self,
        path: &str,
        version: u64,
    ) -> Result<Option<StoredValue>, Error> {
        self.value(path, Some(version)).await
    }

    async fn value(&self, path: &str, version: Option<u64>) -> Result<Option<StoredValue>, Error> {
        let url = value_url(path)?;
        let selection = |version: Option<u64>| version.map(|it| format!("version={it}"));
        let read = self.read::<ConfigValue>(&url, selection(version));
        let found = none_if("key_not_found", read.await)?;
        let Some(found) = found.filter(|found| found.meta.deleted != Some(true)) else {
            return Ok(None);
        };
        let mut value = StoredValue::decode(found)?;
        // The response has omitted the white space around embedded JSON.
        if is_embedded(&value.content_type) && value.meta.version.is_some() {
            let parameters = selection(value.meta.version).into_iter();
            let request = self.read_request(&url, parameters.chain(["raw".to_owned()]));
            match self.client.endpoints().send(&request).await {
                Ok(bytes) => value.bytes = bytes,
                // The version may have been removed meanwhile, or a serializable read may have reached a node that lacks it.
                Err(error) if !error.is_retryable() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Some(value))
    }

    /// Returns all values under a prefix, in path order and at one revision.
    pub async fn list(&self, prefix: &str) -> Result<Vec<StoredValue>, Error> {
        let url = prefix_url(prefix)?;
        for _ in 0..RESTARTS_MAX {
            if let Some(values) = none_if("compacted", self.list_once(&url).await)? {
                return Ok(values);
            }
        }
        self.list_once(&url).await
    }

    async fn list_once(&self, url: &str) -> Result<Vec<StoredValue>, Error> {
        let (mut values, mut revision) = (Vec::<StoredValue>::new(), 0);
        loop {
            let mut parameters = vec!["raw".to_owned(), format!("limit={PAGE_MAX}")];
            parameters.extend(
                values
                    .last()
                    .map(|it| format!("after={}", encoded(&it.path))),
            );
            parameters.extend((revision > 0).then(|| format!("revision={revision}")));
            let page: ConfigValues = self.read(url, parameters).await?;
            let has_more = page.more && !page.entries.is_empty();
            revision = page.revision;
            for entry in page.entries {
                values.push(StoredValue::decode(entry)?);
            }
            if !has_more {
                return Ok(values);
            }
        }
    }

    /// Returns the retained versions of a path, newest first.
    pub async fn history(&self, path: &str) -> Result<Vec<ConfigVersion>, Error> {
        let (url, mut versions) = (value_url(path)?, Vec::<ConfigVersion>::new());
        loop {
            let before = versions.last().and_then(|oldest| oldest.version);
            let mut parameters = vec!["history".to_owned(), format!("limit={PAGE_MAX}")];
            parameters.extend(before.map(|before| format!("before={before}")));
            let page = self.read::<ConfigHistory>(&url, parameters);
            let page = none_if("key_not_found", page.await)?.unwrap_or_default();
            let has_more = page.more && !page.versions.is_empty();
            versions.extend(page.versions);
            if !has_more {
                return Ok(versions);
            }
        }
    }

    /// Publishes changes atomically and once, even if the request is retried. If a path does not have its expected
    /// version, nothing changes, and the error has the code `other_version`.
    pub async fn publish(&self, edits: &ConfigEdits) -> Result<PublicationResult, Error> {
        let (body, limit) = (edits.body(), ConfigEdits::BODY_BYTES_MAX);
        if body.len() > limit {
            let detail = format!("a publication may have at most {limit} bytes in base64");
            return Err(refusal("body_too_large", detail));
        }
        let request = ApiRequest::new(Method::POST, "/v1/config".to_owned());
        self.write(request.body(body)).await
    }

    /// Publishes the value of an earlier version as a new version.
    pub async fn rollback(
        &self,
        path: &str,
        version: u64,
        options: &RollbackOptions,
    ) -> Result<ConfigPublished, Error> {
        let mut parameters = vec![format!("rollback={version}")];
        let texts = [("author", &options.author), ("comment", &options.comment)];
        let texts = texts.into_iter().filter(|(_, text)| !text.is_empty());
        parameters.extend(texts.map(|(name, text)| format!("{name}={}", encoded(text))));
        parameters.extend(options.if_version.map(|it| format!("if_version={it}")));
        let url = format!("{}?{}", value_url(path)?, parameters.join("&"));
        self.write(ApiRequest::new(Method::POST, url)).await
    }

    /// Starts a request for the merged values of prefixes, or *layers*. Later layers override earlier ones.
    pub fn layers(&self, layers: &[impl AsRef<str>]) -> LayersRequest {
        let layers = layers.iter().map(AsRef::as_ref);
        let layers = layers.map(|layer| layer.strip_suffix('/').unwrap_or(layer).to_owned());
        LayersRequest::new(self.client.endpoints().clone(), layers.collect())
    }

    /// Returns a read with the store's consistency.
    fn read_request(&self, url: &str, parameters: impl IntoIterator<Item = String>) -> ApiRequest {
        let mut parameters = Vec::from_iter(parameters);
        match self.consistency {
            ConfigReadConsistency::Linearizable => {}
            ConfigReadConsistency::Serializable => {
                parameters.push("consistency=serializable".to_owned());
            }
        }
        let separator = if parameters.is_empty() { "" } else { "?" };
        let url = format!("{url}{separator}{}", parameters.join("&"));
        ApiRequest::new(Method::GET, url)
    }

    async fn read<T: DeserializeOwned>(
        &self,
        url: &str,
        parameters: impl IntoIterator<Item = String>,
    ) -> Result<T, Error> {
        let request = self.read_request(url, parameters);
        self.client.endpoints().send_for(&request).await
    }

    async fn write<T: DeserializeOwned>(&self, request: ApiRequest) -> Result<T, Error> {
        let response = self.client.once_for_text(request).await?;
        self.client.endpoints().read(response.get().as_bytes())
    }
}

/// Returns a permanent error that the client has detected itself.
pub(super) fn refusal(code: &str, detail: String) -> Error {
    Error::Refused(Problem {
        code: code.to_owned(),
        detail,
        retryable: false,
    })
}

fn url_of(path: &str) -> Result<String, Error> {
    if path.split('/').any(str::is_empty) {
        let detail = format!("the path `{path}` is empty or has an empty segment");
        return Err(refusal("invalid_request", detail));
    }
    let segments: Vec<String> = path.split('/').map(encoded).collect();
    Ok(format!("/v1/config/{}", segments.join("/")))
}

/// A node would respond to a prefix with a listing.
fn value_url(path: &str) -> Result<String, Error> {
    if path.ends_with('/') || !path.contains('/') {
        let detail = format!("`{path}` is a prefix; a value's path has the form `namespace/name`");
        return Err(refusal("invalid_request", detail));
    }
    url_of(path)
}

pub(super) fn prefix_url(prefix: &str) -> Result<String, Error> {
    Ok(url_of(prefix.strip_suffix('/').unwrap_or(prefix))? + "/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_cannot_select_another_operation() {
        assert_eq!(value_url("a/b?raw").unwrap(), "/v1/config/a/b%3Fraw");
        assert_eq!(prefix_url("a/b/").unwrap(), "/v1/config/a/b/");
        for path in ["", "a", "a/", "/a", "a//b"] {
            assert!(value_url(path).is_err(), "{path}");
        }
        assert!(prefix_url("").is_err() && prefix_url("/").is_err());
    }
}
