//! Finds the znodes of other clients that a restored child count omits (`deploy/caucus/protocols/backup-chains.md`).

use caucus_api::znode;
use caucus_http_types::kv::{Page, Record};

use super::remote::{Remote, send_with_retry};
use super::written::BUILT_IN;
use crate::kv::encoded;
use crate::notice;
use crate::request::{Query, get};

impl Remote {
    /// Fails if another client created a znode under `prefix` before the last write of its parent's child count.
    /// `is_copied` selects the paths that are known to come from the source.
    pub async fn check_child_counts(
        &self,
        prefix: &str,
        is_copied: impl Fn(&str) -> bool,
    ) -> Result<(), String> {
        let trees = String::from_utf8_lossy(znode::TREES);
        let prefix = match prefix {
            _ if prefix.starts_with(&*trees) => encoded(prefix),
            _ if trees.starts_with(prefix) => encoded(&trees),
            _ => return Ok(()),
        };
        let path = format!("/v1/kv?prefix={prefix}&keys_only=true&consistency=global&limit=1000");
        let (mut cursor, mut directories) = (None::<String>, Vec::new());
        loop {
            let request = get(Query(path.clone()).with("cursor", cursor.as_ref()).0);
            let page: Page = match send_with_retry(self.endpoints(), &request).await {
                Ok(page) => page,
                Err(error) if error.code() == Some("permission_denied") => {
                    notice!("warning: cannot check the child counts of znodes: {error}");
                    return Ok(());
                }
                Err(error) => return Err(error.to_string()),
            };
            let items = page.items.iter();
            let mut uncounted = items.filter_map(|item| self.uncounted(item, &mut directories));
            if let Some((root, path)) = uncounted.find(|(_, path)| !is_copied(path)) {
                return Err(format!(
                    "another client has created the znode `{path}` in `{root}`, and the copied child count of its parent omits it, so the tree must be deleted and copied again"
                ));
            }
            match page.cursor {
                Some(next) => cursor = Some(next),
                None => return Ok(()),
            }
        }
    }

    /// Returns the root and the path of a znode that this run has not created, and that predates its parent's child count.
    /// `directories` has the directory keys above the previous item, each with the revision that set its count.
    fn uncounted(
        &self,
        item: &Record,
        directories: &mut Vec<(String, u64)>,
    ) -> Option<(String, String)> {
        let key = item.key.key.as_deref()?;
        let root = znode::root_of(key.as_bytes())?;
        let path = String::from_utf8(znode::path(root, key.as_bytes())?.to_vec()).ok()?;
        let written = self.written.as_ref();
        let own = written.map_or(0, |keys| keys.last_write(key.as_bytes()));
        directories.retain(|(above, _)| key.starts_with(above.as_str()));
        if key.ends_with('/') {
            // An import writes version 1, which dates the write of an earlier run.
            let first = if item.version == 1 { item.revision } else { 0 };
            directories.push((key.to_owned(), own.max(first)));
            return None;
        }
        let created = item.create_revision;
        let is_counted = directories
            .last()
            .is_some_and(|(above, since)| !key[above.len()..].contains('/') && *since <= created);
        (created > own && !is_counted && !BUILT_IN.contains(&path.as_str()))
            .then(|| (String::from_utf8_lossy(root).into_owned(), path))
    }
}
