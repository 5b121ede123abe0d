//! Lease IDs and TTLs in requests and responses.

use caucus_api::limits::LEASE_TTL_S_MAX;

use super::params::impossible;
use super::problem::{Problem, invalid};

/// Formats a lease ID.
pub fn show(lease: u64) -> String {
    format!("{lease:016x}")
}

/// Returns the schema of the input of [`id`].
pub fn schema() -> serde_json::Value {
    serde_json::json!({ "type": "string", "pattern": "^[0-9a-fA-F]{1,16}$" })
}

/// Parses a lease ID.
pub fn id(text: &str) -> Result<u64, Problem> {
    let digits = (1..=16).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_hexdigit());
    match u64::from_str_radix(text, 16) {
        Ok(lease) if digits && lease != 0 => Ok(lease),
        Ok(_) | Err(_) => Err(impossible("lease", "1 to 16 hexadecimal digits, and not 0")),
    }
}

/// Parses the existing lease that a request may name instead of a TTL.
pub fn existing(lease: Option<&str>, ttl: Option<i64>) -> Result<Option<u64>, Problem> {
    let why = "`ttl` cannot be combined with `lease`, which has its own TTL";
    match (lease.map(id).transpose()?, ttl) {
        (Some(_), Some(_)) => Err(invalid(why)),
        (lease, _) => Ok(lease),
    }
}

/// Validates a lease TTL in seconds.
pub fn ttl(seconds: i64) -> Result<u64, Problem> {
    match u64::try_from(seconds) {
        Ok(ttl) if (1..=LEASE_TTL_S_MAX).contains(&ttl) => Ok(ttl),
        Ok(_) | Err(_) => Err(invalid(format!(
            "`ttl` must be a whole number of seconds from 1 to {LEASE_TTL_S_MAX}"
        ))),
    }
}
