//! Decodes a transaction of a log into the changes that it makes.

use bytes::Bytes;
use caucus_zookeeper_wire::jute::{Input, Jute, Malformed};
use caucus_zookeeper_wire::operation::{
    CHECK, CREATE, CREATE_CONTAINER, CREATE_TTL, CREATE2, DELETE, ERROR, SET_DATA,
};
use caucus_zookeeper_wire::{Acl, SetAcl, SetData};

use super::tree::{CONTAINER_OWNER, TTL_OWNER};

const SET_ACL: i32 = 7;
pub(super) const MULTI: i32 = 14;
const RECONFIG: i32 = 16;
const DELETE_CONTAINER: i32 = 20;
const CREATE_SESSION: i32 = -10;
pub(super) const CLOSE_SESSION: i32 = -11;
/// The version of the digest algorithm that [`super::tree`] implements.
pub(super) const DIGEST_VERSION: i32 = 2;

/// A transaction.
pub(super) struct LoggedTxn {
    pub(super) zxid: i64,
    pub(super) time_ms: i64,
    pub(super) changes: Vec<LoggedChange>,
    /// The digest of the tree after the transaction, which ZooKeeper 3.6 and later log.
    pub(super) digest: Option<i64>,
}

/// A change. Its versions are the resulting ones.
pub(super) enum LoggedChange {
    Create(LoggedCreate),
    Delete(String),
    SetData(SetData),
    SetAcl(SetAcl),
    /// Deletes the ephemeral znodes of a session.
    CloseSession(i64),
}

/// The creation of a znode.
pub(super) struct LoggedCreate {
    pub(super) path: String,
    pub(super) data: Option<Bytes>,
    pub(super) acl: Vec<Acl>,
    /// The stored `ephemeralOwner`, which also marks containers and TTL znodes.
    pub(super) owner: i64,
    /// The parent's resulting count of created children.
    pub(super) parent_created: i32,
}

enum TxnDecodeError {
    Malformed,
    UnknownType(i32),
}

impl From<Malformed> for TxnDecodeError {
    fn from(_: Malformed) -> TxnDecodeError {
        TxnDecodeError::Malformed
    }
}

impl LoggedTxn {
    pub(super) fn decode(record: Bytes) -> Result<LoggedTxn, String> {
        read_txn(&mut Input::new(record)).map_err(|error| match error {
            TxnDecodeError::Malformed => "a transaction is malformed".to_owned(),
            TxnDecodeError::UnknownType(kind) => {
                format!("a transaction has the unsupported type {kind}")
            }
        })
    }
}

fn read_txn(input: &mut Input) -> Result<LoggedTxn, TxnDecodeError> {
    let (session, _xid) = (i64::read(input)?, i32::read(input)?);
    let mut txn = LoggedTxn {
        zxid: i64::read(input)?,
        time_ms: i64::read(input)?,
        changes: Vec::new(),
        digest: None,
    };
    match i32::read(input)? {
        MULTI => txn.changes = read_multi(session, input)?,
        CLOSE_SESSION => {
            txn.changes.push(LoggedChange::CloseSession(session));
            // The list of deleted paths is optional. Without it, the position of the digest is unknown.
            let Ok(paths) = Vec::<String>::read(input) else {
                return Ok(txn);
            };
            txn.changes
                .extend(paths.into_iter().map(LoggedChange::Delete));
        }
        kind => txn.changes.extend(read_change(kind, session, input)?),
    }
    if i32::read(input) == Ok(DIGEST_VERSION) {
        txn.digest = i64::read(input).ok();
    }
    Ok(txn)
}

/// Returns the changes of a `multi`. A failed `multi` is logged with the steps that preceded the failure.
fn read_multi(session: i64, input: &mut Input) -> Result<Vec<LoggedChange>, TxnDecodeError> {
    let (mut changes, mut has_failed) = (Vec::new(), false);
    for _ in 0..i32::read(input)? {
        let kind = i32::read(input)?;
        let step = Option::<Bytes>::read(input)?.unwrap_or_default();
        has_failed |= kind == ERROR;
        changes.extend(read_change(kind, session, &mut Input::new(step))?);
    }
    Ok(if has_failed { Vec::new() } else { changes })
}

fn read_change(
    kind: i32,
    session: i64,
    input: &mut Input,
) -> Result<Option<LoggedChange>, TxnDecodeError> {
    Ok(match kind {
        CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL => {
            Some(LoggedChange::Create(read_create(kind, session, input)?))
        }
        DELETE | DELETE_CONTAINER => Some(LoggedChange::Delete(String::read(input)?)),
        SET_DATA | RECONFIG => Some(LoggedChange::SetData(SetData::read(input)?)),
        SET_ACL => Some(LoggedChange::SetAcl(SetAcl::read(input)?)),
        CHECK => {
            let (_path, _version) = (String::read(input)?, i32::read(input)?);
            None
        }
        CREATE_SESSION | ERROR => {
            let _timeout_or_code = i32::read(input)?;
            None
        }
        kind => return Err(TxnDecodeError::UnknownType(kind)),
    })
}

fn read_create(kind: i32, session: i64, input: &mut Input) -> Result<LoggedCreate, Malformed> {
    let (path, data, acl) = (Jute::read(input)?, Jute::read(input)?, Jute::read(input)?);
    let is_ephemeral = matches!(kind, CREATE | CREATE2) && bool::read(input)?;
    let parent_created = i32::read(input)?;
    let owner = match kind {
        CREATE_CONTAINER => CONTAINER_OWNER,
        CREATE_TTL => TTL_OWNER | i64::read(input)?,
        _ if is_ephemeral => session,
        _ => 0,
    };
    Ok(LoggedCreate {
        path,
        data,
        acl,
        owner,
        parent_created,
    })
}
