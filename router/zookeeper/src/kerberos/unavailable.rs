//! Replaces `gssapi.rs` in a build without the `kerberos` feature. No security context can exist in such a build.

use bytes::Bytes;

const UNAVAILABLE: &str = "this binary was built without the `kerberos` feature";

pub(crate) enum Context {}

impl Context {
    pub(super) fn accept(_token: &[u8]) -> Result<(Context, Option<Bytes>), String> {
        Err(UNAVAILABLE.to_owned())
    }

    pub(super) fn principal(&self) -> Result<String, String> {
        match *self {}
    }

    pub(super) fn wrap(&mut self, _plain: &[u8]) -> Result<Bytes, String> {
        match *self {}
    }

    pub(super) fn unwrap(&mut self, _token: &[u8]) -> Result<Bytes, String> {
        match *self {}
    }
}

/// Fails, because this build cannot use any keytab.
pub fn check_keytab() -> Result<(), String> {
    Err(UNAVAILABLE.to_owned())
}

pub(super) fn default_realm() -> Result<String, String> {
    Err(UNAVAILABLE.to_owned())
}
