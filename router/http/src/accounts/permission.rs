//! The JSON form of a role's permissions, each for a key, a prefix or a key range.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use caucus_access::json::name;
use caucus_accounts::{Access, Permission};
use caucus_api::range::prefix_end;
use serde_json::{Value, json};

use crate::openapi::{fields, word};
use crate::problem::{Problem, invalid};

const ACCESS: &str = "read write readwrite";

/// A permission for exactly one of `key`, `prefix` and `from`. A range ends before `to`, or is unbounded without it.
/// Binary keys go into the fields that end in `64`, as base64.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PermissionSet")]
pub(super) struct Permitted {
    access: Word,
    key: Option<String>,
    key64: Option<String>,
    prefix: Option<String>,
    prefix64: Option<String>,
    from: Option<String>,
    from64: Option<String>,
    to: Option<String>,
    to64: Option<String>,
}

#[derive(Clone, Copy, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Word {
    Read,
    Write,
    Readwrite,
}

impl Permitted {
    pub(super) fn permission(self) -> Result<Permission, Problem> {
        let access = match self.access {
            Word::Read => Access::Read,
            Word::Write => Access::Write,
            Word::Readwrite => Access::ReadWrite,
        };
        let key = bytes(self.key, self.key64)?;
        let prefix = bytes(self.prefix, self.prefix64)?;
        let from = bytes(self.from, self.from64)?;
        let to = bytes(self.to, self.to64)?;
        let (key, range_end) = match (key, prefix, from, to) {
            (Some(key), None, None, None) => (key, Bytes::new()),
            (None, Some(prefix), None, None) => return Ok(Permission::below("", &prefix, access)),
            (None, None, Some(from), to) => (from, to.unwrap_or(Bytes::from_static(&[0]))),
            _ => {
                return Err(invalid(
                    "a permission needs exactly one of `key`, `prefix` and `from`; `to` is allowed only \
                     with `from`",
                ));
            }
        };
        Ok(Permission {
            role: String::new(),
            key,
            range_end,
            access: access as i32,
        })
    }
}

fn bytes(text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>, Problem> {
    match (text, base64) {
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(base64)) => {
            let bytes = BASE64_STANDARD.decode(base64);
            let bytes = bytes.map_err(|_| invalid("fields that end in `64` must be base64"))?;
            Ok(Some(bytes.into()))
        }
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(invalid("a field is given both as text and as base64")),
    }
}

pub(super) fn described() -> Value {
    let one = fields().has("access", word(ACCESS));
    let one = one.texts("key? key64? prefix? prefix64? from? from64? to? to64?");
    one.named("Permission")
}

pub(super) fn shown(permission: &Permission) -> Value {
    let access = match permission.access() {
        Access::Read => "read",
        Access::Write => "write",
        Access::ReadWrite => "readwrite",
    };
    let mut shown = json!({ "access": access });
    let (key, end) = (&permission.key, &permission.range_end);
    if end.is_empty() {
        name(&mut shown, "key", key);
    } else if key[..] == [0] && end[..] == [0] {
        shown["prefix"] = "".into();
    } else if prefix_end(key).as_ref() == Some(end) {
        name(&mut shown, "prefix", key);
    } else {
        name(&mut shown, "from", key);
        if end[..] != [0] {
            name(&mut shown, "to", end);
        }
    }
    shown
}

pub(super) fn all() -> Value {
    json!({ "access": "readwrite", "prefix": "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_round_trip_through_json() {
        for given in [
            json!({ "access": "read", "key": "/a" }),
            json!({ "access": "write", "prefix": "/a/" }),
            json!({ "access": "readwrite", "prefix": "" }),
            json!({ "access": "read", "from": "a", "to": "c" }),
            json!({ "access": "read", "from": "a" }),
            json!({ "access": "read", "key64": "/w==" }),
        ] {
            let permitted: Permitted =
                serde_json::from_value(given.clone()).expect("the JSON matches the schema");
            let permission = permitted.permission().expect("the permission is valid");
            assert_eq!(shown(&permission), given);
        }
        for wrong in [
            json!({ "access": "read" }),
            json!({ "access": "read", "key": "a", "prefix": "a" }),
            json!({ "access": "read", "to": "a" }),
            json!({ "access": "read", "key": "a", "key64": "YQ==" }),
            json!({ "access": "read", "key64": "?" }),
        ] {
            let permitted: Permitted =
                serde_json::from_value(wrong.clone()).expect("the JSON matches the schema");
            assert!(permitted.permission().is_err(), "{wrong}");
        }
    }
}
