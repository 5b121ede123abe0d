//! SASL authentication, which ZooKeeper clients use: the credentials for DIGEST-MD5 (RFC 2831), and Kerberos users.
//!
//! DIGEST-MD5 needs an MD5 digest of the password on the server. That digest is weaker than the password hash and is
//! sufficient to authenticate over SASL, so a user has one only on request.

use bytes::Bytes;
use caucus_node_client::AuthSnapshot;
use caucus_router::{Denial, Error, Outcome};
use md5::{Digest as _, Md5};
use tokio::time::Instant;

use crate::{Accessor, Credential, Peer, Principal, unavailable};

/// The realm of all credentials. ZooKeeper's clients require this name.
pub const SASL_REALM: &str = "zk-sasl-md5";

/// Returns the credential to store for a password: the MD5 digest of `name:realm:password`.
pub fn sasl_digest(name: &str, password: &str) -> Bytes {
    let parts = [name, SASL_REALM, password].map(encoded);
    Bytes::copy_from_slice(&Md5::digest(parts.join(&b':')))
}

/// Encodes a text as RFC 2831 requires: in ISO 8859-1 if possible, and otherwise in UTF-8.
fn encoded(text: &str) -> Vec<u8> {
    let latin: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
    latin.unwrap_or_else(|_| text.as_bytes().to_vec())
}

fn queue_full() -> Error {
    unavailable(Denial::Crowded, Outcome::Read)
}

/// A successful SASL authentication.
pub struct SaslSignIn {
    /// The frontend of the user.
    pub accessor: Accessor,
    /// The server's final token.
    pub token: Bytes,
}

impl Accessor {
    /// Authenticates a user, even if authentication is disabled for the cluster. `verify` checks the client's response
    /// against a stored credential, and returns the server's final token. The result is `None` for invalid credentials.
    ///
    /// # Errors
    ///
    /// The credentials cannot be checked now, and the client should retry.
    pub async fn sign_in_with_sasl(
        &self,
        (name, peer): (&str, &Peer),
        verify: impl Fn(&[u8]) -> Option<Bytes> + Send + 'static,
        deadline: Instant,
    ) -> Result<Option<SaslSignIn>, Error> {
        let known = self.enforced_accounts(deadline).await?;
        let (accounts, passwords) = (known.accounts(), &self.shared.passwords);
        let user = accounts.user(name);
        let valid = user
            .into_iter()
            .flat_map(|user| user.passwords(self.now_s()));
        let enabled = valid.filter(|valid| !valid.sasl_digest.is_empty());
        let digests = Vec::from_iter(enabled.map(|valid| (valid.since, valid.sasl_digest.clone())));
        let is_enabled = !digests.is_empty();
        let verified = passwords.throttle(move || {
            let mut digests = digests.iter();
            digests.find_map(|(since, digest)| Some((*since, verify(digest)?)))
        });
        let Some((since, token)) = verified.await.map_err(|_| queue_full())? else {
            let reason = match (user, is_enabled) {
                (Some(_), false) => {
                    "the user has no SASL credential: set the password with `--sasl`".to_owned()
                }
                _ => Denial::BadPassword.to_string(),
            };
            // An unknown name is not logged: it may be a password that was typed into the wrong field.
            self.reject_sign_in(peer, user.map(|_| name), &reason).await;
            return Ok(None);
        };
        let accessor = self.as_user(&known, (name, peer), Some(Credential::password(since)));
        Ok(Some(SaslSignIn { accessor, token }))
    }

    /// Runs a blocking step of an authentication on another thread, in the bounded queue of password checks.
    ///
    /// # Errors
    ///
    /// The queue is full, and the client should retry.
    pub async fn run_sasl_step<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let done = self.shared.passwords.compute(step).await;
        done.map_err(|_| queue_full())
    }

    /// Returns the accessor of a user whom Kerberos has authenticated, or `None` if no user has that name.
    ///
    /// # Errors
    ///
    /// The accounts cannot be read now, and the client should retry.
    pub async fn sign_in_with_kerberos(
        &self,
        (name, peer): (&str, &Peer),
        deadline: Instant,
    ) -> Result<Option<Accessor>, Error> {
        let known = self.enforced_accounts(deadline).await?;
        let user = known.accounts().user(name);
        Ok(user.map(|_| self.as_user(&known, (name, peer), None)))
    }

    fn as_user(
        &self,
        known: &AuthSnapshot,
        (name, peer): (&str, &Peer),
        credential: Option<Credential>,
    ) -> Accessor {
        let accounts = known.accounts();
        let permissions = known.permissions_of(name);
        let principal = Principal::User {
            name: name.into(),
            credential,
            permissions: permissions.map(|permissions| (accounts.version(), permissions)),
        };
        self.acting_as(principal, Some(peer.address))
    }

    /// Records a failed authentication in the log, at a limited rate, and in the audit log.
    pub async fn reject_sign_in(&self, peer: &Peer, user: Option<&str>, reason: &str) {
        let client = self.acting_as(Principal::default(), Some(peer.address));
        client.log_refusal(
            &self.shared.authentication_log,
            "authentication failed",
            user,
            reason,
        );
        let draft = client.draft("sign_in", || user.into());
        client.record_denial(draft).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_is_hashed_in_latin_1_if_possible() {
        let expected = Md5::digest(b"j\xf6rg:zk-sasl-md5:\xc3\xb6\xe2\x82\xac");
        assert_eq!(sasl_digest("jörg", "ö€")[..], expected[..]);
    }
}
