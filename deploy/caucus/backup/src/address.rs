//! The address of a destination. Pure.

use std::path::PathBuf;

use crate::Error;

/// A parsed address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    Folder(PathBuf),
    Bucket { bucket: String, prefix: String },
}

impl Address {
    pub(crate) fn parse(text: &str) -> Result<Address, Error> {
        let bad = |why: &str| Error::InvalidDestination {
            place: text.to_owned(),
            why: why.to_owned(),
        };
        if let Some((scheme, rest)) = text.split_once("://")
            && let Some((user, host)) = rest.rsplit_once('@')
            && user
                .split_once('/')
                .is_none_or(|(first, _)| first.contains([':', '@']))
        {
            return Err(Error::InvalidDestination {
                place: format!("{scheme}://…@{host}"),
                why: "credentials belong in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned(),
            });
        }
        if let Some(rest) = text.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
            if bucket.is_empty() || !bucket.chars().all(is_allowed) {
                return Err(bad("the bucket name is missing or invalid"));
            }
            return Ok(Address::Bucket {
                bucket: bucket.to_owned(),
                prefix: prefix.to_owned(),
            });
        }
        let folder = text.strip_prefix("file://").unwrap_or(text);
        let first = folder.split('/').next().unwrap_or_default();
        let is_scheme = first.ends_with(':') || first.to_ascii_lowercase().starts_with("s3:");
        if folder.is_empty() {
            Err(bad("the address is empty"))
        } else if folder.contains("://") {
            Err(bad("the scheme is not supported"))
        } else if is_scheme {
            Err(bad(
                "a URL needs `://` after its scheme, and a folder with this name needs a leading `./`",
            ))
        } else if first.starts_with('~') {
            Err(bad(
                "only a shell expands `~`, and a folder with this name needs a leading `./`",
            ))
        } else {
            Ok(Address::Folder(folder.into()))
        }
    }
}
