//! The behaviours of S3 that the generic object store interface does not cover.

use std::sync::OnceLock;

use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{ObjectStore as _, PutMode, PutPayload, PutResult, Result};

/// The starts of all names that belong to a destination: backups and parts begin with digits.
const OWN_NAMES: [&str; 2] = ["0", crate::manifest::FILE];

/// A bucket.
pub(crate) struct Bucket {
    pub(crate) client: AmazonS3,
    builder: AmazonS3Builder,
    /// The client for writes, once the bucket has asked for checksums.
    with_checksums: OnceLock<AmazonS3>,
}

impl Bucket {
    pub(crate) fn new(builder: AmazonS3Builder) -> Result<Bucket> {
        Ok(Bucket {
            client: builder.clone().build()?,
            builder,
            with_checksums: OnceLock::new(),
        })
    }

    /// Writes an object. A bucket with an Object Lock retention rule requires a checksum header. Some other stores reject
    /// that header, so the client sends it only after a refusal.
    pub(crate) async fn put(
        &self,
        path: &Path,
        payload: PutPayload,
        mode: PutMode,
    ) -> Result<PutResult> {
        if self.with_checksums.get().is_none() {
            let put = self
                .client
                .put_opts(path, payload.clone(), mode.clone().into());
            match put.await {
                Err(error) if asks_for_checksum(&error) => {}
                done => return done,
            }
        }
        let client = match self.with_checksums.get() {
            Some(client) => client,
            None => {
                let builder = self.builder.clone();
                let client = builder.with_checksum_algorithm(Checksum::SHA256).build()?;
                self.with_checksums.get_or_init(|| client)
            }
        };
        client.put_opts(path, payload, mode.into()).await
    }

    /// Lists the paths directly below `folder` that can belong to a destination. A complete listing fails at any key that
    /// is not a valid [`Path`], such as one with an empty segment.
    pub(crate) async fn own_paths(&self, folder: &Path) -> Result<Vec<Path>> {
        let mut paths = Vec::new();
        for start in OWN_NAMES {
            let prefix = folder.clone().join(start);
            let mut options = PaginatedListOptions {
                delimiter: Some("/".into()),
                ..PaginatedListOptions::default()
            };
            loop {
                let page = self
                    .client
                    .list_paginated(Some(prefix.as_ref()), options.clone());
                let page = page.await?;
                paths.extend(page.result.objects.into_iter().map(|it| it.location));
                paths.extend(page.result.common_prefixes);
                options.page_token = page.page_token.filter(|token| !token.is_empty());
                if options.page_token.is_none() {
                    break;
                }
            }
        }
        Ok(paths)
    }
}

/// The error has no variant of its own. Its text names the headers that the store would accept.
fn asks_for_checksum(error: &object_store::Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    text.contains("400 bad request")
        && (text.contains("content-md5") || text.contains("x-amz-checksum"))
}
