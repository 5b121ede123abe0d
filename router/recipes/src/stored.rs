//! Encodes and decodes the records of recipes. A client can write any bytes to a recipe's keys, and a default in their
//! place would reset a version or an offset, lose messages, or apply another retention policy.

use caucus_api::shard::{Put, Record};
use caucus_router::{Error, Outcome, Reason};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the error for a record that cannot be decoded. `what` describes the record.
pub(crate) fn malformed(what: &str) -> Error {
    let why = format!(
        "{what} is malformed, probably after a direct write to its key: restore or delete that key"
    );
    Error {
        reason: Reason::Invalid(why),
        outcome: Outcome::NotApplied,
    }
}

/// Returns the put of a JSON record. `lease` is 0 for none.
pub(crate) fn encode(stored: &impl Serialize, lease: u64) -> Put {
    Put {
        // Serialization cannot fail, because the only maps in records are already valid JSON.
        value: serde_json::to_vec(stored).unwrap_or_default().into(),
        content_type: "application/json".to_owned(),
        lease,
        ..Put::default()
    }
}

/// Decodes a JSON record. Returns `None` only if the record does not exist.
pub(crate) fn decode<T: DeserializeOwned>(
    record: Option<&Record>,
    what: &str,
) -> Result<Option<T>, Error> {
    let decoded = record.map(|record| serde_json::from_slice(&record.value));
    decoded.transpose().map_err(|_| malformed(what))
}
