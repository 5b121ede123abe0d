//! The JSON form of a role's permissions, each for a key, a prefix or a key range.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use caucus_accounts::{Access, Permission};
use caucus_api::range::prefix_end;
use caucus_http_types::Key;
use caucus_http_types::accounts::{
    Permission as ShownPermission, PermissionAccess, PermissionFrom, PermissionSet, PermissionTo,
    RequestedAccess,
};
use caucus_http_types::ring::PlainPrefix;

use crate::problem::{Problem, invalid};

pub(super) fn requested(wanted: PermissionSet) -> Result<Permission, Problem> {
    let access = match wanted.access {
        RequestedAccess::Read => Access::Read,
        RequestedAccess::Write => Access::Write,
        RequestedAccess::Readwrite => Access::ReadWrite,
    };
    let key = bytes(wanted.key, wanted.key64)?;
    let prefix = bytes(wanted.prefix, wanted.prefix64)?;
    let from = bytes(wanted.from, wanted.from64)?;
    let to = bytes(wanted.to, wanted.to64)?;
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

pub(super) fn shown(permission: &Permission) -> ShownPermission {
    let mut shown = ShownPermission {
        access: match permission.access() {
            Access::Read => PermissionAccess::Read,
            Access::Write => PermissionAccess::Write,
            Access::ReadWrite => PermissionAccess::ReadWrite,
        },
        ..ShownPermission::default()
    };
    let (key, end) = (&permission.key, &permission.range_end);
    if end.is_empty() {
        shown.key = Key::of(key);
    } else if key[..] == [0] && end[..] == [0] {
        shown.prefix = PlainPrefix::of(b"");
    } else if prefix_end(key).as_ref() == Some(end) {
        shown.prefix = PlainPrefix::of(key);
    } else {
        shown.from = PermissionFrom::of(key);
        if end[..] != [0] {
            shown.to = PermissionTo::of(end);
        }
    }
    shown
}

pub(super) fn all() -> ShownPermission {
    ShownPermission {
        access: PermissionAccess::ReadWrite,
        prefix: PlainPrefix::of(b""),
        ..ShownPermission::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
            let permitted: PermissionSet =
                serde_json::from_value(given.clone()).expect("the JSON matches the schema");
            let permission = requested(permitted).expect("the permission is valid");
            assert_eq!(json!(shown(&permission)), given);
        }
        for wrong in [
            json!({ "access": "read" }),
            json!({ "access": "read", "key": "a", "prefix": "a" }),
            json!({ "access": "read", "to": "a" }),
            json!({ "access": "read", "key": "a", "key64": "YQ==" }),
            json!({ "access": "read", "key64": "?" }),
        ] {
            let permitted: PermissionSet =
                serde_json::from_value(wrong.clone()).expect("the JSON matches the schema");
            assert!(requested(permitted).is_err(), "{wrong}");
        }
    }
}
