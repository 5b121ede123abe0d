//! Reads and writes schemas.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_access::{Accessor, ExecutedTxn, LatchedUpdate};
use caucus_api::range::successor;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::{Compare, Put, RangeRead, Record, Span};
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use caucus_router::LatchMode;
use caucus_schema::{Admission, Document, Job};
use tokio::time::Instant;

use super::{ValidationError, Violations, worker};
use crate::config::{Error, Expect, Path, read};

/// The number of current values that are read and validated together.
const PAGE_VALUES: usize = 1000;

/// The schemas that can apply to a set of values, by their own paths. `None` records that a schema does not exist.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::config) struct Schemas(BTreeMap<Path, Option<Record>>);

impl Schemas {
    /// Selects the schemas to read.
    pub(in crate::config) fn of<'p>(paths: impl IntoIterator<Item = &'p Path>) -> Schemas {
        let candidates = paths
            .into_iter()
            .flat_map(|path| [Some(path.clone()), path.in_any_layer()]);
        Schemas(candidates.flatten().map(|path| (path, None)).collect())
    }

    pub(in crate::config) fn reads(&self) -> TxnBuilder {
        self.0
            .keys()
            .fold(TxnBuilder::new(), |steps, path| steps.read(&path.schema()))
    }

    /// Takes the results of [`reads`](Self::reads), which start at operation `first`.
    pub(in crate::config) fn with_results(
        mut self,
        done: &mut ExecutedTxn,
        first: usize,
    ) -> Schemas {
        for (at, schema) in self.0.values_mut().enumerate() {
            *schema = done.record(first + at);
        }
        self
    }

    /// Requires that no schema has been created, changed or deleted since it was read.
    pub(in crate::config) fn if_unchanged(&self) -> TxnBuilder {
        self.0
            .iter()
            .fold(TxnBuilder::new(), |steps, (path, schema)| {
                steps.if_changed(
                    &path.schema(),
                    schema.as_ref().map_or(0, |record| record.mod_revision),
                )
            })
    }

    /// Validates each value against the schemas that apply to it.
    pub(in crate::config) async fn validate(
        &self,
        accessor: &Accessor,
        values: &[(Path, Record)],
        deadline: Instant,
    ) -> Result<(), Error> {
        let (mut readable, mut hidden) = (Vec::new(), Vec::new());
        for (path, schema) in &self.0 {
            let found = schema.as_ref().map(|it| job(path, &it.value, values));
            let found = found.filter(|job| !job.documents.is_empty());
            match accessor.may_see_key(&path.schema()) {
                true => readable.extend(found),
                false => hidden.extend(found),
            }
        }
        worker::validate(accessor, readable, deadline).await?;
        worker::validate(accessor, hidden, deadline)
            .await
            .map_err(without_schema)
    }

    async fn read(
        accessor: &Accessor,
        path: &Path,
        deadline: Instant,
    ) -> Result<(Schemas, Revision), Error> {
        let schemas = Schemas::of([path]);
        let steps = schemas.reads();
        let mut done = accessor.execute(steps, None, deadline).await?;
        Ok((schemas.with_results(&mut done, 0), done.store))
    }
}

/// Removes the field names, constants and patterns of a schema from an error.
fn without_schema(mut error: Error) -> Error {
    const HINT: &str = "the details require read permission on the schema";
    if let Error::Validation(ValidationError::InvalidSchema { why, .. }) = &mut error {
        *why = HINT.to_owned();
    }
    if let Error::Validation(ValidationError::SchemaViolation(Violations(all))) = &mut error {
        for violation in all.iter_mut() {
            // Any other field is part of the publisher's own value.
            if violation.keyword == "required" {
                let parent = violation.field.rfind('/').unwrap_or(0);
                violation.field.truncate(parent);
            }
            violation.message = format!("the value violates its schema; {HINT}");
        }
        all.dedup();
    }
    error
}

/// Pairs the schema at `path` with the values to which it applies.
fn job(path: &Path, schema: &Bytes, values: &[(Path, Record)]) -> Job {
    let applies = |value: &Path| value == path || value.in_any_layer().as_ref() == Some(path);
    Job {
        path: path.to_string(),
        schema: schema.clone(),
        admission: Admission::Stored,
        documents: values
            .iter()
            .filter(|(value, _)| applies(value))
            .map(|(path, record)| Document {
                path: path.to_string(),
                content_type: record.content_type.clone(),
                value: record.value.clone(),
            })
            .collect(),
    }
}

/// Returns a path's own schema, or else the schema of its name in all layers, with the path of that schema.
pub async fn get(
    accessor: &Accessor,
    path: &Path,
    deadline: Instant,
) -> Result<(Path, Record, Revision), Error> {
    let (schemas, revision) = Schemas::read(accessor, path, deadline).await?;
    let found = schemas
        .0
        .into_iter()
        .filter_map(|(at, schema)| Some((at, schema?, revision)));
    found
        .max_by_key(|(at, ..)| at == path)
        .ok_or_else(|| Error::NoSchema(path.to_string()))
}

/// Lists the path and the revision of the schemas under a prefix, and returns whether more follow.
pub async fn list(
    accessor: &Accessor,
    prefix: &Path,
    after: Option<&Path>,
    limit: usize,
    deadline: Instant,
) -> Result<(Vec<(Path, u64)>, bool, Revision), Error> {
    let mut span = below(&prefix.schema());
    if let Some(after) = after {
        span.start = successor(&after.schema());
    }
    let steps = TxnBuilder::new().range(RangeRead {
        span: Some(span),
        limit: limit as u64 + 1,
        keys_only: true,
        uncounted: true,
        ..RangeRead::default()
    });
    let mut done = accessor.execute(steps, None, deadline).await?;
    let items = done.ranged(0).items;
    let more = items.len() > limit;
    let schemas = items.into_iter().take(limit).filter_map(|item| {
        let path = Path::of_schema_key(prefix.namespace(), &item.key)?;
        Some((path, item.record?.mod_revision))
    });
    Ok((schemas.collect(), more, done.store))
}

/// Validates a value without publishing it, and returns the number of schemas that apply.
pub async fn validate(
    accessor: &Accessor,
    path: &Path,
    value: Record,
    deadline: Instant,
) -> Result<(usize, Revision), Error> {
    let (schemas, revision) = Schemas::read(accessor, path, deadline).await?;
    schemas
        .validate(accessor, &[(path.clone(), value)], deadline)
        .await?;
    Ok((schemas.0.values().flatten().count(), revision))
}

/// Queues a change of a schema with the publications in its scope.
fn start_update(accessor: &Accessor, path: &Path, deadline: Instant) -> LatchedUpdate {
    let scope = (path.schema_scope().newest(), LatchMode::Exclusive);
    accessor.update_of_all(vec![path.schema()], vec![scope], deadline)
}

/// Sets a schema. The current values must match it, unless `force` is set. `expect` tests the old schema's revision.
pub async fn set(
    accessor: &Accessor,
    path: &Path,
    schema: Bytes,
    expect: Option<&Expect>,
    force: bool,
    deadline: Instant,
) -> Result<Revision, Error> {
    let key = path.schema();
    let put = Put {
        value: schema.clone(),
        content_type: "application/json".to_owned(),
        ..Put::default()
    };
    let mut update = start_update(accessor, path, deadline);
    while update.next_attempt().await {
        // The read comes first, so that a user without permission cannot occupy the validator.
        let old = expected_revision(update.reader(), &key, expect, deadline).await?;
        if !update.may_write().await {
            continue;
        }
        let new = Job {
            admission: Admission::New,
            ..job(path, &schema, &[])
        };
        worker::validate(accessor, vec![new], deadline).await?;
        let mut txn = TxnBuilder::new()
            .if_changed(&key, old)
            .put(&key, put.clone())
            .build();
        if !force {
            txn.compares
                .push(validate_current(accessor, path, &schema, deadline).await?);
        }
        let transacted = accessor.txn(txn, None, deadline).await?;
        let done = ExecutedTxn::new(transacted, false)?.possible()?;
        if done.held {
            return Ok(done.revision);
        }
    }
    Err(Error::Contended)
}

/// Validates the current values against a new schema. The returned comparison fails if a value is written afterwards.
async fn validate_current(
    accessor: &Accessor,
    path: &Path,
    schema: &Bytes,
    deadline: Instant,
) -> Result<Compare, Error> {
    let scope = path.schema_scope();
    let pin = accessor.pin_latest(deadline).await?;
    let revision = pin.revision();
    let mut after = None;
    loop {
        let page = read::list_pinned(
            accessor,
            &scope,
            after.as_ref(),
            PAGE_VALUES,
            &pin,
            deadline,
        )
        .await?;
        after = page.entries.last().map(|entry| entry.path.clone());
        let values = Vec::from_iter(
            page.entries
                .into_iter()
                .map(|entry| (entry.path, entry.record)),
        );
        let job = job(path, schema, &values);
        if !job.documents.is_empty() {
            match worker::validate(accessor, vec![job], deadline).await {
                Err(Error::Validation(ValidationError::SchemaViolation(found))) => {
                    return Err(Error::IncompatibleSchema(found));
                }
                result => result?,
            }
        }
        if !page.more {
            break;
        }
    }
    let (start, end) = scope.span();
    Ok(Compare {
        span: Some(Span {
            end,
            ..below(&start)
        }),
        relation: Relation::Less as i32,
        target: Some(Target::ModRevision(
            i64::try_from(revision.0 + 1).unwrap_or(i64::MAX),
        )),
    })
}

/// Deletes a schema, and returns whether it existed. `expect` tests its revision.
pub async fn delete(
    accessor: &Accessor,
    path: &Path,
    expect: Option<&Expect>,
    deadline: Instant,
) -> Result<(bool, Revision), Error> {
    let key = path.schema();
    let mut update = start_update(accessor, path, deadline);
    while update.next_attempt().await {
        let old = expected_revision(update.reader(), &key, expect, deadline).await?;
        if !update.may_write().await {
            continue;
        }
        let steps = TxnBuilder::new().if_changed(&key, old).remove(&key);
        let done = accessor.execute(steps, None, deadline).await?;
        if done.held {
            return Ok((old > 0, done.store));
        }
    }
    Err(Error::Contended)
}

/// Returns the revision of a schema, or 0 if it does not exist.
async fn expected_revision(
    accessor: &Accessor,
    key: &Bytes,
    expect: Option<&Expect>,
    deadline: Instant,
) -> Result<u64, Error> {
    let found = accessor
        .get(key.clone(), false, Revision(0), deadline)
        .await?;
    let revision = found.record.map_or(0, |record| record.mod_revision);
    match expect.is_none_or(|expect| expect.holds(revision)) {
        true => Ok(revision),
        false => Err(Error::OtherSchemaRevision(revision)),
    }
}
