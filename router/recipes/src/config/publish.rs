//! Publishes changes atomically, at one revision.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, ExecutedTxn};
use caucus_api::limits::TXN_OPERATIONS_MAX;
use caucus_api::shard::range_read::Order;
use caucus_api::shard::{Put, RangeRead, Record, Span};
use caucus_api::txn::{TxnBuilder, below, only};
use caucus_ring::Revision;
use caucus_router::{IdempotencyKey, LatchMode};
use tokio::time::Instant;

use super::path::{self, Path};
use super::schema::Schemas;
use super::stored::{Meta, Request, VersionPolicy};
use super::{Error, read};
use crate::stored::{encode, malformed};

/// The maximum number of old versions that one publication removes per path, and of expired idempotency records per
/// namespace. It exceeds the one version added, so a lowered limit is eventually reached.
const TRIMMED_MAX: u64 = 4;
/// The minimum retention of an idempotency key, the same as elsewhere in the store.
const IDEMPOTENCY_KEY_TTL: Duration = Duration::from_secs(3600);

/// A change to one path.
#[derive(Debug, Clone)]
pub enum Edit {
    /// Sets the value and its media type.
    Set(Bytes, String),
    /// Deletes the value.
    Delete,
    /// Restores a version: sets its value, or deletes the value if that version was a deletion.
    Rollback(u64),
}

/// A precondition on a path's version. Version 0 means that the path has no value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expect {
    /// The version must be one of these.
    Is(Vec<u64>),
    /// The version must be none of these.
    IsNot(Vec<u64>),
}

impl Expect {
    pub(super) fn holds(&self, version: u64) -> bool {
        match self {
            Expect::Is(versions) => versions.contains(&version),
            Expect::IsNot(versions) => !versions.contains(&version),
        }
    }
}

/// A set of changes that are published atomically.
#[derive(Debug, Clone, Default)]
pub struct Publication {
    /// The author.
    pub author: String,
    /// The reason for the publication.
    pub comment: String,
    /// The changes, at most one per path, each with an optional precondition.
    pub edits: Vec<(Path, Edit, Option<Expect>)>,
}

impl Publication {
    fn namespaces(&self) -> BTreeSet<&str> {
        let paths = self.edits.iter();
        paths.map(|(path, ..)| path.namespace()).collect()
    }
}

/// The result of a publication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// Each path with its new version, in request order.
    pub versions: Vec<(Path, u64)>,
    /// The revision of the publication.
    pub revision: Revision,
}

/// The state of a path before the publication.
struct PathState {
    /// The latest version's metadata. `revision` is that record's revision, or 0 if there is none.
    newest: Option<Meta>,
    revision: u64,
    /// Whether the path has a value.
    has_value: bool,
    /// The rollback target, with its value.
    back: Option<(Meta, Option<Record>)>,
    /// The oldest retained versions.
    oldest: Vec<Meta>,
    /// The highest version that was issued. It exceeds the latest one if a direct write has rewound `newest`.
    highest: u64,
}

impl PathState {
    /// Returns the value after an edit, or `None` if the edit deletes it.
    fn value_after(&self, edit: &Edit) -> Option<Record> {
        match edit {
            Edit::Set(value, content_type) => Some(Record {
                value: value.clone(),
                content_type: content_type.clone(),
                ..Record::default()
            }),
            Edit::Rollback(_) => self.back.as_ref()?.1.clone(),
            Edit::Delete => None,
        }
    }

    fn version(&self) -> u64 {
        self.newest.as_ref().map_or(0, |meta| meta.version)
    }

    fn next_version(&self) -> u64 {
        self.highest + 1
    }
}

/// The origin of a publication's versions.
struct VersionOrigin<'p> {
    publication: &'p Publication,
    user: Option<&'p str>,
    time_ms: u64,
}

/// The state of a namespace before the publication.
struct NamespaceState {
    policy: VersionPolicy,
    /// The idempotency record for this request's key, if any.
    requested: Option<Record>,
    /// The time and key of the oldest idempotency records.
    requests: Vec<(u64, String)>,
}

/// The state that a publication depends on, read at one revision.
struct PublishSnapshot {
    paths: Vec<PathState>,
    spaces: BTreeMap<String, NamespaceState>,
    schemas: Schemas,
}

/// Returns the values that a publication sets, including those that it rolls back to.
fn new_values(publication: &Publication, known: &PublishSnapshot) -> Vec<(Path, Record)> {
    let edits = publication.edits.iter().zip(&known.paths);
    edits
        .filter_map(|((path, edit, _), before)| Some((path.clone(), before.value_after(edit)?)))
        .collect()
}

/// Returns the result of an earlier execution of this request. It uses the recipe's own records rather than the groups'
/// deduplication, because each attempt builds a different transaction from the current state.
fn published_before(
    publication: &Publication,
    name: Option<IdempotencyKey>,
    known: &PublishSnapshot,
) -> Result<Option<Published>, Error> {
    let Some(name) = name else { return Ok(None) };
    let mut published = None;
    for space in known.spaces.values() {
        let record = space.requested.as_ref();
        let Some((record, request)) = record.zip(Request::read(record)?) else {
            continue;
        };
        if !name.matches(request.fingerprint) {
            return Err(Error::Store(caucus_router::Error {
                reason: caucus_router::Reason::IdempotencyKeyReused,
                outcome: caucus_router::Outcome::NotApplied,
            }));
        }
        let paths = publication.edits.iter().map(|(path, ..)| path.clone());
        published = Some(Published {
            versions: paths.zip(request.versions).collect(),
            revision: Revision(record.mod_revision),
        });
    }
    Ok(published)
}

/// Publishes the changes, at most once per idempotency key.
pub async fn publish(
    accessor: &Accessor,
    publication: &Publication,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Published, Error> {
    let (mut written, mut compared) = (Vec::new(), Vec::new());
    for (path, ..) in &publication.edits {
        written.push(path.newest());
        // A schema for all layers is validated against the whole namespace, which it latches exclusively.
        compared.push((path.root().newest(), LatchMode::Shared));
    }
    let mut update = accessor.update_of_all(written, compared, deadline);
    let mut validated = Schemas::default();
    while update.next_attempt().await {
        let mut known = read_state(update.reader(), publication, name, deadline).await?;
        if let Some(published) = published_before(publication, name, &known)? {
            return Ok(published);
        }
        for ((path, edit, expect), before) in publication.edits.iter().zip(&known.paths) {
            check(path, edit, expect.as_ref(), before)?;
        }
        if !update.may_write().await {
            continue;
        }
        read_highest(update.reader(), publication, &mut known.paths, deadline).await?;
        if validated != known.schemas {
            let values = new_values(publication, &known);
            known.schemas.validate(accessor, &values, deadline).await?;
            validated = known.schemas.clone();
        }
        let origin = VersionOrigin {
            publication,
            user: accessor.user_name(),
            time_ms: (accessor.options().unix_ms)(),
        };
        let steps = write(&origin, name, &known);
        // A deletion adds a version, but only once per value.
        let mut edits = publication.edits.iter();
        let writer = match edits.all(|(_, edit, _)| matches!(edit, Edit::Delete)) {
            true => accessor.exempt_from_quotas(),
            false => accessor.clone(),
        };
        let done = writer
            .execute_with_system_reads(steps, known.schemas.if_unchanged(), deadline)
            .await?;
        if done.held {
            let versions = publication.edits.iter().zip(&known.paths);
            let versions =
                versions.map(|((path, ..), before)| (path.clone(), before.next_version()));
            return Ok(Published {
                versions: versions.collect(),
                revision: done.revision,
            });
        }
    }
    Err(Error::Contended)
}

/// The number of reads per path.
const READS_OF_PATH: usize = 5;
/// The number of reads per namespace.
const READS_OF_SPACE: usize = 3;

/// Returns how many versions per path, and how many idempotency records per namespace, a publication may remove. The
/// largest publications remove fewer, to stay within the size limit of a transaction.
fn trim_limits(publication: &Publication) -> (u64, u64) {
    let (paths, spaces) = (publication.edits.len(), publication.namespaces().len());
    // A path takes 3 comparisons and 4 writes, a namespace 1 comparison and 2 writes, and a removal 2 deletes.
    let fits = |(versions, requests): &(u64, u64)| {
        paths as u64 * (7 + 2 * versions) + spaces as u64 * (3 + 2 * requests)
            <= TXN_OPERATIONS_MAX as u64
    };
    [(TRIMMED_MAX, TRIMMED_MAX), (2, 2)]
        .into_iter()
        .find(fits)
        .unwrap_or((2, 1))
}

async fn read_state(
    accessor: &Accessor,
    publication: &Publication,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<PublishSnapshot, Error> {
    let (versions_max, requests_max) = trim_limits(publication);
    let mut steps = TxnBuilder::new();
    for (path, edit, _) in &publication.edits {
        let back = match edit {
            Edit::Rollback(version) => *version,
            Edit::Set(..) | Edit::Delete => 0,
        };
        steps = steps
            .read(&path.newest())
            .range(RangeRead {
                span: Some(only(&path.value())),
                count_only: true,
                ..RangeRead::default()
            })
            .read(&path.version("h/", back))
            .read(&path.version("m/", back))
            .range(RangeRead {
                span: Some(below(&path.versions("m/"))),
                limit: versions_max,
                uncounted: true,
                ..RangeRead::default()
            });
    }
    let request_key = name.map(|name| name.hex()).unwrap_or_default();
    let spaces = publication.namespaces();
    for namespace in &spaces {
        steps = steps
            .read(&read::policy_key(namespace))
            .read(&path::request(namespace, &request_key))
            .range(RangeRead {
                span: Some(below(&path::requests(namespace))),
                limit: requests_max,
                uncounted: true,
                keys_only: true,
                ..RangeRead::default()
            });
    }
    let schemas = Schemas::of(publication.edits.iter().map(|(path, ..)| path));
    // A publisher's role may predate schemas, so it needs no permission on their keys.
    let mut done = accessor
        .execute_with_system_reads(steps, schemas.reads(), deadline)
        .await?;
    let count = publication.edits.len();
    let first_schema = count * READS_OF_PATH + spaces.len() * READS_OF_SPACE;
    Ok(PublishSnapshot {
        schemas: schemas.with_results(&mut done, first_schema),
        paths: (0..count)
            .map(|at| path_before(&mut done, at))
            .collect::<Result<_, _>>()?,
        spaces: spaces
            .iter()
            .enumerate()
            .map(|(at, namespace)| {
                let at = count * READS_OF_PATH + at * READS_OF_SPACE;
                space_before(&mut done, namespace, at).map(|space| ((*namespace).to_owned(), space))
            })
            .collect::<Result<_, _>>()?,
    })
}

/// Finds the highest version of each path. An import can rewind the latest version's metadata, but deletes no version.
/// This is a second read, because a descending read scans its whole span, and so must start at the latest version.
async fn read_highest(
    accessor: &Accessor,
    publication: &Publication,
    paths: &mut [PathState],
    deadline: Instant,
) -> Result<(), Error> {
    let mut steps = TxnBuilder::new();
    for ((path, ..), before) in publication.edits.iter().zip(&*paths) {
        steps = steps.range(RangeRead {
            span: Some(Span {
                start: path.version("m/", before.version()),
                ..below(&path.versions("m/"))
            }),
            order: Order::Descend as i32,
            limit: 1,
            keys_only: true,
            ..RangeRead::default()
        });
    }
    let mut done = accessor.execute(steps, None, deadline).await?;
    for (at, before) in paths.iter_mut().enumerate() {
        let last = done.ranged(at).items.pop();
        let retained = last.and_then(|item| version_of_key(&item.key));
        before.highest = before.version().max(retained.unwrap_or(0));
        // The highest number has no successor.
        if before.highest == u64::MAX {
            return Err(Error::Store(malformed("the metadata of a version")));
        }
    }
    Ok(())
}

/// Decodes the number in a key that [`Path::version`] has built.
fn version_of_key(key: &[u8]) -> Option<u64> {
    let digits = key.rsplit(|byte| *byte == 0).next()?;
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

fn path_before(done: &mut ExecutedTxn, at: usize) -> Result<PathState, Error> {
    let at = at * READS_OF_PATH;
    let newest = done.record(at);
    let back = done.record(at + 2);
    let back_meta = Meta::of_version(done.record(at + 3).as_ref(), back.as_ref())?;
    let oldest = done.ranged(at + 4).items.into_iter();
    Ok(PathState {
        revision: newest.as_ref().map_or(0, |record| record.mod_revision),
        newest: Meta::read(newest.as_ref())?,
        has_value: done.ranged(at + 1).count > 0,
        back: back_meta.map(|meta| (meta, back)),
        oldest: oldest
            .filter_map(|item| Meta::read(item.record.as_ref()).transpose())
            .collect::<Result<_, _>>()?,
        highest: 0,
    })
}

fn space_before(
    done: &mut ExecutedTxn,
    namespace: &str,
    at: usize,
) -> Result<NamespaceState, Error> {
    let policy = done.record(at);
    let requested = done.record(at + 1);
    let requests = done.ranged(at + 2).items;
    Ok(NamespaceState {
        policy: VersionPolicy::read(policy.as_ref())?,
        requested,
        requests: requests
            .iter()
            .filter_map(|item| path::read_request_at(namespace, &item.key))
            .collect(),
    })
}

fn check(
    path: &Path,
    edit: &Edit,
    expect: Option<&Expect>,
    before: &PathState,
) -> Result<(), Error> {
    let found = if before.has_value {
        before.version()
    } else {
        0
    };
    if expect.is_some_and(|expect| !expect.holds(found)) {
        let path = path.to_string();
        return Err(Error::OtherVersion { path, found });
    }
    let removes = match (edit, &before.back) {
        (Edit::Set(..), _) => false,
        (Edit::Delete, _) => true,
        (Edit::Rollback(_), Some((meta, _))) => meta.deleted,
        (Edit::Rollback(version), None) => {
            return Err(read::missing(path, *version, before.newest.as_ref()));
        }
    };
    match removes && !before.has_value {
        true => Err(Error::NotFound(path.to_string())),
        false => Ok(()),
    }
}

/// Builds the transaction that applies the publication if no path has changed since it was read.
fn write(
    origin: &VersionOrigin<'_>,
    name: Option<IdempotencyKey>,
    known: &PublishSnapshot,
) -> TxnBuilder {
    let (publication, time_ms) = (origin.publication, origin.time_ms);
    let mut steps = TxnBuilder::new();
    for ((path, ..), before) in publication.edits.iter().zip(&known.paths) {
        steps = steps.if_changed(&path.newest(), before.revision);
    }
    for ((path, edit, _), before) in publication.edits.iter().zip(&known.paths) {
        let policy = known
            .spaces
            .get(path.namespace())
            .map_or_else(VersionPolicy::default, |space| space.policy);
        steps = write_path(steps, path, edit, before, &policy, origin);
    }
    let Some(name) = name else { return steps };
    let request = Request {
        fingerprint: name.fingerprint(),
        versions: known.paths.iter().map(PathState::next_version).collect(),
    };
    for (namespace, space) in &known.spaces {
        let key = path::request(namespace, &name.hex());
        steps = steps
            .if_created(&key, 0)
            .put(&key, encode(&request, 0))
            .put(
                &path::request_at(namespace, time_ms, &name.hex()),
                Put::default(),
            );
        let old = |at: &u64| time_ms.saturating_sub(*at) > IDEMPOTENCY_KEY_TTL.as_millis() as u64;
        for (at, old_name) in space.requests.iter().filter(|(at, _)| old(at)) {
            steps = steps
                .remove(&path::request(namespace, old_name))
                .remove(&path::request_at(namespace, *at, old_name));
        }
    }
    steps
}

/// Adds the operations that remove versions beyond the retention policy, and returns the oldest retained version.
fn trim(
    mut steps: TxnBuilder,
    path: &Path,
    before: &PathState,
    policy: &VersionPolicy,
    time_ms: u64,
) -> (TxnBuilder, u64) {
    let version = before.next_version();
    let mut oldest = before.oldest.first().map_or(version, |meta| meta.version);
    for (at, old) in before.oldest.iter().enumerate() {
        // The version was replaced by the next one, or is being replaced by this publication.
        let next = before.oldest.get(at + 1);
        let replaced = next.map_or(time_ms, |next| next.time_ms);
        let too_old = policy
            .age_seconds_max
            .is_some_and(|age| time_ms.saturating_sub(replaced) > age.saturating_mul(1000));
        let too_many = version
            .checked_sub(old.version)
            .is_some_and(|newer| newer >= policy.versions_max);
        if !too_many && !too_old {
            break;
        }
        steps = steps
            .remove(&path.version("h/", old.version))
            .remove(&path.version("m/", old.version));
        oldest = next.map_or(old.version.saturating_add(1), |next| next.version);
    }
    (steps, oldest)
}

/// Adds the operations that publish one path.
fn write_path(
    steps: TxnBuilder,
    path: &Path,
    edit: &Edit,
    before: &PathState,
    policy: &VersionPolicy,
    origin: &VersionOrigin<'_>,
) -> TxnBuilder {
    let (publication, time_ms) = (origin.publication, origin.time_ms);
    let version = before.next_version();
    let (mut steps, oldest) = trim(steps, path, before, policy, time_ms);
    let value = before.value_after(edit);
    let meta = Meta {
        version,
        oldest,
        author: publication.author.clone(),
        user: origin.user.map(str::to_owned),
        comment: publication.comment.clone(),
        time_ms,
        deleted: value.is_none(),
    };
    steps = match value {
        Some(record) => {
            let put = Put {
                value: record.value,
                content_type: record.content_type,
                ..Put::default()
            };
            steps
                .put(&path.value(), put.clone())
                .put(&path.version("h/", version), put)
        }
        None => steps.remove(&path.value()),
    };
    steps
        .put(&path.version("m/", version), encode(&meta, 0))
        .put(&path.newest(), encode(&meta, 0))
}

/// Sets the retention policy of a namespace.
pub async fn set_policy(
    accessor: &Accessor,
    namespace: &str,
    policy: &VersionPolicy,
    deadline: Instant,
) -> Result<Revision, Error> {
    let steps = TxnBuilder::new().put(&read::policy_key(namespace), encode(policy, 0));
    Ok(accessor.execute(steps, None, deadline).await?.revision)
}
