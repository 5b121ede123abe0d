//! Enforces the ACLs of znodes for the protocols other than ZooKeeper's (router/protocols/znode-acls.md).
//!
//! A record carries its ACL, so each read is checked on its result. The check of any other key's record is one branch.

mod lease;
mod txn;
mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caucus_accounts::{ClusterPrivilege, ROOT};
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::shard::{Changes, Item, Record, Span, ZnodeAcl, ZnodeId};
use caucus_api::znode::{self, TREES, permission};
use caucus_ring::Revision;
use caucus_router::{BatchOpResponse, Denial, Error, Listing, Op, Outcome, Page, Read, Reason};
use http::{HeaderMap, HeaderName};
use tokio::time::Instant;

pub(crate) use self::watch::EventFilter;
use crate::{Accessor, AuthAction, Peer, Principal};

/// The header with which a client asks for an error instead of a result that omits znodes.
static COMPLETE: HeaderName = HeaderName::from_static(znode::COMPLETE_HEADER);
/// The exclusive end of the keys of all trees.
const TREES_END: &[u8] = b"/@zk0";
/// The number of keys whose current ACLs one batch reads.
const LOOKUP_KEYS_MAX: usize = 1000;

/// How ACLs apply to a handle, beyond what its principal determines.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AclOptions {
    /// The holder of the handle checks ACLs itself.
    is_exempt: bool,
    /// A listing or a watch fails instead of omitting a znode.
    requires_all: bool,
}

/// The identities of a principal to which ACLs apply.
struct AclReader {
    ids: Vec<ZnodeId>,
    /// The keys whose current ACL forbids reading, which also protects their earlier versions.
    protected: BTreeSet<Bytes>,
}

impl AclReader {
    fn allows(&self, acl: &[ZnodeAcl], permission: u32) -> bool {
        znode::allows(acl, &self.ids, permission)
    }

    fn may_read(&self, record: &Record) -> bool {
        let znode = record.znode.as_ref();
        znode.is_none_or(|znode| self.allows(&znode.acl, permission::READ))
    }

    /// Whether a record of a result has data that the reader must not see.
    fn conceals(&self, key: &[u8], record: Option<&Record>) -> bool {
        let record = record.filter(|record| has_znode_data(record));
        record.is_some_and(|record| !self.may_read(record) || self.protected.contains(key))
    }

    fn conceals_item(&self, item: &Item) -> bool {
        self.conceals(&item.key, item.record.as_ref())
    }
}

#[inline]
fn has_znode_data(record: &Record) -> bool {
    record.znode.is_some() && !record.value.is_empty()
}

fn keys_with_znode_data(items: &[Item]) -> impl Iterator<Item = &Bytes> {
    let found = items.iter();
    let found = found.filter(|item| item.record.as_ref().is_some_and(has_znode_data));
    found.map(|item| &item.key)
}

/// Whether the range `[start, end)` can contain a znode. An empty end means no upper bound.
#[inline]
fn covers_trees(start: &[u8], end: &[u8]) -> bool {
    start < TREES_END && (end.is_empty() || end > TREES)
}

/// Returns the part of a range that can contain znodes.
fn within_trees(start: &Bytes, end: &Bytes) -> Option<Span> {
    let (first, last) = (Bytes::from_static(TREES), Bytes::from_static(TREES_END));
    let start = start.max(&first).clone();
    let end = if end.is_empty() {
        last
    } else {
        end.min(&last).clone()
    };
    (start < end).then(|| Span {
        start,
        end,
        range: true,
        ..Span::default()
    })
}

/// Returns a copy of a key that can be a znode.
#[inline]
pub(crate) fn znode_key(key: &Bytes) -> Option<Bytes> {
    key.starts_with(TREES).then(|| key.clone())
}

/// Whether `key` is a znode and `directory` is its directory record. A znode's stat is stored in both records, so read
/// permission on either one covers it.
pub(crate) fn is_same_znode(key: &[u8], directory: &[u8]) -> bool {
    znode::root_of(key).is_some_and(|root| {
        if directory == root {
            key == znode::key(root, b"/")
        } else {
            directory.strip_suffix(b"/") == Some(key)
        }
    })
}

/// The identity of a handle.
impl Accessor {
    /// Returns a handle to which no ACL applies, for the ZooKeeper server, which checks them with its client's identities.
    #[must_use]
    pub fn without_znode_acls(self) -> Accessor {
        self.with_acl_options(|options| options.is_exempt = true)
    }

    /// Returns a handle for a copy of the store, whose listings and watches fail instead of omitting a znode.
    pub(crate) fn requiring_all_znodes(&self) -> Accessor {
        self.clone()
            .with_acl_options(|options| options.requires_all = true)
    }

    fn with_acl_options(mut self, change: impl FnOnce(&mut AclOptions)) -> Accessor {
        change(&mut Arc::make_mut(&mut self.caller).acl_options);
        self
    }

    /// Applies what a request says about ACLs to the handle that [`admit`](Self::admit) has returned for it.
    #[inline]
    pub fn apply_acl_options(
        &self,
        admitted: &mut Option<Accessor>,
        headers: &HeaderMap,
        peer: &Peer,
    ) {
        if headers.get(&COMPLETE).is_some_and(|value| value != "false") {
            let anonymous = || self.acting_as(Principal::default(), Some(peer.address));
            *admitted = Some(
                admitted
                    .take()
                    .unwrap_or_else(anonymous)
                    .requiring_all_znodes(),
            );
        }
    }

    /// Whether the client has presented an administrator's credentials while authentication was disabled.
    fn is_provisional_administrator(&self) -> bool {
        let Principal::Provisional {
            name, credential, ..
        } = self.principal()
        else {
            return false;
        };
        let known = self.shared.auth_cache.now();
        let permissions = known.as_ref().and_then(|known| known.permissions_of(name));
        // The certificate of the secret file is valid before the user `root` exists.
        credential.is_none() && &**name == ROOT
            || permissions.is_some_and(|permissions| permissions.has(ClusterPrivilege::Admin))
    }

    /// Whether no ACL restricts the principal.
    fn bypasses_acls(&self) -> bool {
        let options = self.caller.acl_options;
        if self.is_system() || options.is_exempt {
            return true;
        }
        if !self.is_auth_enabled() {
            return self.is_provisional_administrator();
        }
        let admin = AuthAction::ClusterPrivilege(ClusterPrivilege::Admin);
        !self.is_anonymous() && self.may(admin)
    }

    /// Whether ACLs can remove something from the result of a read, which the principal then cannot share with others.
    pub(crate) fn is_subject_to_acls(&self, action: AuthAction<'_>) -> bool {
        matches!(action, AuthAction::Range(_, start, end) if self.may_omit_znodes(start, end))
    }

    /// Whether a listing of the range `[start, end)` can omit znodes, which only a separate count then includes.
    #[inline]
    pub fn may_omit_znodes(&self, start: &[u8], end: &[u8]) -> bool {
        covers_trees(start, end) && !self.bypasses_acls()
    }

    /// Returns `None` if the principal bypasses ACLs. A user has the identities of a SASL connection from its address.
    fn acl_reader(&self) -> Option<AclReader> {
        if self.bypasses_acls() {
            return None;
        }
        let id = |scheme: &str, id: String| ZnodeId {
            scheme: scheme.to_owned(),
            id,
        };
        let mut ids = Vec::new();
        if let Some(name) = self.account_name() {
            ids.push(id("sasl", name.to_owned()));
            let address = self.caller.from.map(|from| from.ip().to_canonical());
            ids.extend(address.map(|address| id("ip", address.to_string())));
        }
        let protected = BTreeSet::new();
        Some(AclReader { ids, protected })
    }

    /// Logs and returns the denial of an action on a znode.
    fn acl_denial(&self, action: &str, key: Option<&[u8]>) -> Denial {
        let subject = match key {
            Some(key) => format!("the znode `{}`", String::from_utf8_lossy(key)),
            None => "the znode".to_owned(),
        };
        let remedy = if self.is_auth_enabled() {
            "authenticate as a user with the `admin` privilege"
        } else {
            "present the certificate of `root` (`--secret FILE`), or the password of a user with the role `root` \
             (`caucus user set root --roles root`, then `--user root`); both work while authentication is disabled"
        };
        let why = format!("the ACL of {subject} forbids {action}: {remedy}");
        let denial = Denial::NoRight(why);
        self.log_denial(self.user_name(), &denial);
        denial
    }

    fn unreadable(&self, key: Option<&[u8]>) -> Error {
        Error {
            reason: Reason::Denied(self.acl_denial("reading its data", key)),
            outcome: Outcome::Read,
        }
    }
}

/// The checks of results.
impl Accessor {
    /// Refuses the current version of a znode whose ACL forbids reading.
    #[inline]
    pub(crate) fn check_znode_read(&self, read: &Read) -> Result<(), Error> {
        match &read.record {
            Some(record) if has_znode_data(record) => self.check_record(record),
            Some(_) | None => Ok(()),
        }
    }

    #[cold]
    fn check_record(&self, record: &Record) -> Result<(), Error> {
        match self.acl_reader() {
            Some(reader) if !reader.may_read(record) => Err(self.unreadable(None)),
            Some(_) | None => Ok(()),
        }
    }

    /// Like [`check_znode_read`](Self::check_znode_read), for each read of a batch.
    pub(crate) fn check_znode_batch(
        &self,
        mut results: Vec<Result<BatchOpResponse, Error>>,
    ) -> Vec<Result<BatchOpResponse, Error>> {
        for result in &mut results {
            let checked = match &result {
                Ok(BatchOpResponse::Read(read)) => self.check_znode_read(read),
                Ok(BatchOpResponse::Partial(partial)) => {
                    let record = partial.head().record.as_ref();
                    let znode = record.filter(|record| record.znode.is_some());
                    znode.map_or(Ok(()), |record| self.check_record(record))
                }
                Ok(BatchOpResponse::Written(_)) | Err(_) => Ok(()),
            };
            if let Err(error) = checked {
                *result = Err(error);
            }
        }
        results
    }

    /// Like [`check_znode_read`](Self::check_znode_read). `past` is the key, if the read is of a znode at a past revision.
    pub(crate) async fn checked_znode_read(
        &self,
        past: Option<Bytes>,
        read: Read,
        deadline: Instant,
    ) -> Result<Read, Error> {
        self.check_znode_read(&read)?;
        if let Some(key) = past.filter(|_| read.record.as_ref().is_some_and(has_znode_data)) {
            Box::pin(self.check_current_acl(key, deadline)).await?;
        }
        Ok(read)
    }

    /// Refuses a page of history with a protected version, and any page of a znode that is protected now.
    pub(crate) async fn check_znode_history(
        &self,
        key: Option<Bytes>,
        history: &Changes,
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(key) = key else {
            return Ok(());
        };
        let Some(reader) = self.acl_reader() else {
            return Ok(());
        };
        let mut versions = history.changes.iter();
        if versions.any(|change| reader.conceals(&key, change.record.as_ref())) {
            return Err(self.unreadable(Some(&key)));
        }
        Box::pin(self.check_current_acl(key, deadline)).await
    }

    async fn check_current_acl(&self, key: Bytes, deadline: Instant) -> Result<(), Error> {
        let Some(mut reader) = self.acl_reader() else {
            return Ok(());
        };
        self.find_protected(&mut reader, BTreeSet::from([key]), deadline)
            .await?;
        let protected = reader.protected.first();
        protected.map_or(Ok(()), |key| Err(self.unreadable(Some(key))))
    }

    /// Omits the znodes of a page whose data the principal may not read.
    pub(crate) async fn filter_znode_page(
        &self,
        listing: &Listing,
        page: &mut Page,
        deadline: Instant,
    ) -> Result<(), Error> {
        let has_znodes = covers_trees(&listing.start, &listing.end)
            && (listing.hash || keys_with_znode_data(&page.items).next().is_some());
        if !has_znodes {
            return Ok(());
        }
        Box::pin(self.filter_page(listing, page, deadline)).await
    }

    async fn filter_page(
        &self,
        listing: &Listing,
        page: &mut Page,
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(mut reader) = self.acl_reader() else {
            return Ok(());
        };
        // A hash would confirm a guess of the data.
        if let Some(span) = within_trees(&listing.start, &listing.end).filter(|_| listing.hash) {
            let heads = Listing {
                revision: listing.revision,
                prefers_local: listing.prefers_local,
                pin: listing.pin.clone(),
                ..heads_of(&span)
            };
            let is_protected = |record: &Record| !reader.may_read(record);
            if let (Some(key), _) = self.find_head(heads, is_protected, deadline).await? {
                return Err(self.unreadable(Some(&key)));
            }
        }
        if listing.revision.is_some() {
            let keys = keys_with_znode_data(&page.items).cloned().collect();
            self.find_protected(&mut reader, keys, deadline).await?;
        }
        if self.caller.acl_options.requires_all
            && let Some(item) = page.items.iter().find(|item| reader.conceals_item(item))
        {
            return Err(self.unreadable(Some(&item.key)));
        }
        page.items.retain(|item| !reader.conceals_item(item));
        Ok(())
    }

    /// Adds the keys whose current ACL forbids reading to `reader`.
    async fn find_protected(
        &self,
        reader: &mut AclReader,
        keys: BTreeSet<Bytes>,
        deadline: Instant,
    ) -> Result<(), Error> {
        for keys in Vec::from_iter(keys).chunks(LOOKUP_KEYS_MAX) {
            let head = |key: &Bytes| Op::GetUpTo {
                key: key.clone(),
                value_bytes_max: 1,
            };
            let heads = keys.iter().map(head).collect();
            let results = self.shared.router.batch(heads, deadline).await;
            for (key, result) in keys.iter().zip(results) {
                let record = match &result? {
                    BatchOpResponse::Read(read) => read.record.clone(),
                    BatchOpResponse::Partial(partial) => partial.head().record.clone(),
                    BatchOpResponse::Written(_) => None,
                };
                if record.is_some_and(|record| !reader.may_read(&record)) {
                    reader.protected.insert(key.clone());
                }
            }
        }
        Ok(())
    }

    /// Returns the first key whose record matches, and the revision of the listing. The user pays for the scan.
    async fn find_head(
        &self,
        mut listing: Listing,
        matches: impl Fn(&Record) -> bool,
        deadline: Instant,
    ) -> Result<(Option<Bytes>, Revision), Error> {
        let router = &self.shared.router;
        loop {
            let page = router.list(&listing, Revision(0), deadline).await?;
            self.charge_replay(page.scanned_bytes);
            let revision = *listing.revision.get_or_insert(page.revision);
            let mut items = page.items.into_iter();
            let found = items.find(|item| item.record.as_ref().is_some_and(&matches));
            match (found, page.next) {
                (None, Some(next)) => listing.start = next,
                (found, _) => return Ok((found.map(|item| item.key), revision)),
            }
            listing.pin.get_or_insert_with(|| self.pin(revision));
        }
    }
}

/// Returns the listing of a range's records without their values.
fn heads_of(span: &Span) -> Listing {
    Listing {
        start: span.start.clone(),
        end: span.end.clone(),
        limit: PAGE_KEYS_MAX,
        keys_only: true,
        ..Listing::default()
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::range::prefix_end;

    use super::*;

    #[test]
    fn a_range_is_narrowed_to_the_trees() {
        assert_eq!(prefix_end(TREES).unwrap(), TREES_END);
        for (start, end, expected) in [
            ("", "", Some(("/@zk/", "/@zk0"))),
            ("/", "0", Some(("/@zk/", "/@zk0"))),
            ("/@zk/a/", "/@zk/a0", Some(("/@zk/a/", "/@zk/a0"))),
            ("/@zk/a/", "", Some(("/@zk/a/", "/@zk0"))),
            ("", "/@zk/", None),
            ("/@zk0", "", None),
            ("/registry/", "/registry0", None),
        ] {
            let found = within_trees(&start.into(), &end.into()).map(|span| (span.start, span.end));
            let expected = expected.map(|(start, end)| (start.into(), end.into()));
            assert_eq!(found, expected);
            let covers = covers_trees(start.as_bytes(), end.as_bytes());
            assert_eq!(covers, found.is_some());
        }
    }

    #[test]
    fn only_the_two_records_of_one_znode_share_a_permission() {
        let (root, other) = (znode::root("tree"), znode::root("other"));
        let paths: [&[u8]; 4] = [b"/", b"/a", b"/a/b", b"/ab"];
        for path in paths {
            let key = znode::key(&root, path);
            for of in paths {
                let directory = znode::directory(&root, of);
                assert_eq!(
                    is_same_znode(&key, &directory),
                    path == of,
                    "{key:?} {directory:?}"
                );
                assert!(!is_same_znode(&key, &znode::directory(&other, of)));
                assert!(!is_same_znode(&key, &znode::key(&root, of)));
            }
        }
        assert!(!is_same_znode(b"/a", b"/a/"));
        assert!(!is_same_znode(b"", b"/"));
    }
}
