//! The cluster metadata of a full restore or an import: routing rules, directory splits, quotas, roles, users and the
//! authentication setting. It is written before any key, so an interrupted restore never leaves keys without their access
//! control.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{ClusterMetadata, MEDIA_TYPE};
use caucus_http_types::backup::MetadataRestored;
use hyper::Method;
use hyper::header::CONTENT_TYPE;

use super::RestoreSummary;
use super::remote::send_with_retry;
use crate::endpoints::{ApiRequest, Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;

/// The maximum number of names in a warning.
const NAMES_MAX: usize = 20;
/// The advice for a retry after authentication may have been enabled.
pub(super) const RETRY_AS_ROOT: &str =
    "if the cluster now requires authentication, retry with --user root and the source's password";

/// Metadata that has been checked against the target.
pub struct MetadataRestore {
    /// The part of the source's metadata that will be written.
    metadata: ClusterMetadata,
    auth_enabled: bool,
    /// The skipped splits that the check has already reported.
    skipped_splits: Vec<String>,
}

impl MetadataRestore {
    /// Checks the metadata against the target, changes nothing, and prints a warning for each part that will be missing.
    /// `saved` is `None` if the source has no metadata.
    ///
    /// # Errors
    ///
    /// The target rejects the metadata, or the source required authentication and the target would not.
    pub async fn check(
        endpoints: &Endpoints,
        (source, saved): (&str, Option<ClusterMetadata>),
        skip_users: bool,
    ) -> Result<MetadataRestore, Fatal> {
        let lacks_all = saved.is_none();
        let mut metadata = saved.unwrap_or_default();
        let (needs_auth, lacks_users) = (metadata.auth_enabled, metadata.users_omitted);
        if skip_users || lacks_users {
            (metadata.users, metadata.roles) = (Vec::new(), Vec::new());
            metadata.auth_enabled = false;
        }
        let mut missing = Vec::new();
        if lacks_all {
            missing.push(format!(
                "{source} contains no users, roles, quotas or routing rules, because an earlier release wrote it; configure them again"
            ));
        } else if lacks_users && !skip_users {
            missing.push(format!(
                "{source} contains no users or roles, because it was created without the `admin` privilege"
            ));
        }
        let plan = send(endpoints, &metadata, "dry_run=true").await?;
        warn_of_plan(&plan, &metadata);
        let skipped_splits = warn_of_splits(&plan, &[]);
        let auth_enabled = plan.auth_enabled;
        if needs_auth && !auth_enabled && !skip_users {
            return Err(Fatal::setup(format!(
                "the source required authentication, but its keys would be open to all clients: {}; run `caucus auth enable` on the cluster first, or accept this with --skip-users",
                missing.join("; ")
            )));
        }
        if (needs_auth || lacks_all) && !auth_enabled {
            missing.push("the keys are open to all clients until `caucus auth enable`".to_owned());
        }
        for warning in missing {
            notice!("warning: {warning}");
        }
        Ok(MetadataRestore {
            metadata,
            auth_enabled,
            skipped_splits,
        })
    }

    /// Adds the numbers of restored items to a summary.
    pub(super) fn describe(&self, summary: &mut RestoreSummary) {
        summary.users = Some(self.metadata.users.len());
        summary.roles = Some(self.metadata.roles.len());
        summary.quotas = Some(self.metadata.quotas.len());
        summary.routing_rules = Some(self.metadata.rules.len());
        summary.auth_enabled = Some(self.auth_enabled);
    }

    /// Writes the metadata. If that enables authentication, returns the token for all further requests.
    ///
    /// # Errors
    ///
    /// The request failed. A part of the metadata may be written, and a retry adds the rest.
    pub async fn apply(
        &self,
        endpoints: &Endpoints,
        sequence_offset: u64,
    ) -> Result<Option<String>, Fatal> {
        let query = format!("sequence_offset={sequence_offset}");
        match send(endpoints, &self.metadata, &query).await {
            Ok(done) => {
                warn_of_splits(&done, &self.skipped_splits);
                Ok(done.token)
            }
            Err(error) => Err(Fatal::failed(format!(
                "{error}; no key was written; {RETRY_AS_ROOT}"
            ))),
        }
    }
}

async fn send(
    endpoints: &Endpoints,
    metadata: &ClusterMetadata,
    query: &str,
) -> Result<MetadataRestored, Error> {
    let mut body = BytesMut::new();
    metadata.append(&mut body);
    let path = format!("/v1/restore/metadata?timeout=60&{query}");
    let request = ApiRequest::new(Method::POST, path).header(CONTENT_TYPE, MEDIA_TYPE);
    let request = request.expect("the media type is a valid header value");
    let request = request.body(Bytes::from(body)).repeatable();
    send_with_retry(endpoints, &request.wait(Duration::from_secs(60))).await
}

fn warn_of_plan(plan: &MetadataRestored, metadata: &ClusterMetadata) {
    if let Some(names) = names(&plan.kept) {
        notice!("warning: the cluster keeps its own, different definition of {names}");
    }
    if let Some(names) = names(&plan.unusable_passwords) {
        notice!(
            "warning: these users need new passwords, because their password hashes are not supported: {names}"
        );
    }
    let root = metadata.users.iter().find(|user| user.name == "root");
    if metadata.auth_enabled && root.is_some_and(|root| root.password().is_empty()) {
        notice!(
            "warning: the source's user `root` has no password, and can authenticate only with a client certificate (`tls.client_ca`)"
        );
    }
}

/// Prints the skipped splits of a response that are not yet `reported`, and returns them.
fn warn_of_splits(response: &MetadataRestored, reported: &[String]) -> Vec<String> {
    let all = response.skipped_splits.iter().flatten();
    let skipped: Vec<String> = all.filter(|one| !reported.contains(one)).cloned().collect();
    if let Some(names) = names(&skipped) {
        notice!("warning: these splits and pins are not restored: {names}");
    }
    skipped
}

/// Formats a list of names; `None` if the list is empty.
fn names(all: &[String]) -> Option<String> {
    if all.is_empty() {
        return None;
    }
    let shown = all[..all.len().min(NAMES_MAX)].join(", ");
    Some(match all.len().saturating_sub(NAMES_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    })
}
