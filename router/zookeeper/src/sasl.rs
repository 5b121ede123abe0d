//! The SASL exchange of a connection. The `kerberos` module describes GSSAPI, and DIGEST-MD5 has these steps:
//!
//! ```text
//!  client ── empty token ─────────▶ server
//!         ◀─ challenge: a nonce ───
//!         ── response ────────────▶          checked against the user's stored credential
//!         ◀─ the server's proof ───
//! ```
//!
//! The protocol does not negotiate a mechanism, so a Kerberos client is recognized by its first token.

use std::sync::Arc;

use bytes::Bytes;
use caucus_access::SaslSignIn;
use caucus_sync::Mutex;
use caucus_zookeeper_wire::{Code, ZkResponse};
use tokio::time::Instant;

use super::acl::SASL;
use super::client::Client;
use super::failure::ZkFailure;
use super::identity::AuthResult;
use super::kerberos::{Exchange, HAS_KERBEROS, Progress};
use super::sasl_digest::{Challenge, DigestResponse};

/// The first byte of an initial GSSAPI token (RFC 2743, section 3.1).
const GSSAPI_TAG: u8 = 0x60;

/// The progress of a connection's SASL exchange.
#[derive(Clone, Default)]
pub(super) enum SaslState {
    #[default]
    Idle,
    Challenged(Challenge),
    Kerberos(Arc<Mutex<Exchange>>),
    Complete,
}

impl Client {
    /// Executes a `sasl` request. A temporary failure closes the connection without a response, because clients give up
    /// after an error code.
    pub(super) async fn sasl_step(
        &self,
        token: &Option<Bytes>,
        deadline: Instant,
    ) -> Result<AuthResult, ZkFailure> {
        let token = token.as_deref().unwrap_or_default();
        let (code, reason) = match &self.sasl {
            SaslState::Idle if token.first() == Some(&GSSAPI_TAG) => {
                return self.kerberos_step(Arc::default(), token, deadline).await;
            }
            SaslState::Kerberos(exchange) => {
                return self.kerberos_step(exchange.clone(), token, deadline).await;
            }
            // Any other first token may try to reuse an earlier nonce. The client then falls back to the full exchange.
            SaslState::Idle => return Ok(Ok(self.challenge())),
            SaslState::Challenged(challenge) => match challenge.parse_response(token) {
                Ok(response) => return self.verify(response, deadline).await,
                Err(reason) => (self.sasl_error(), reason),
            },
            SaslState::Complete => (self.sasl_error(), "the SASL exchange is already complete"),
        };
        self.accessor.reject_sign_in(&self.peer, None, reason).await;
        Ok(Err(code))
    }

    async fn kerberos_step(
        &self,
        exchange: Arc<Mutex<Exchange>>,
        token: &[u8],
        deadline: Instant,
    ) -> Result<AuthResult, ZkFailure> {
        let Some(options) = self.tree.options.kerberos else {
            let reason = match HAS_KERBEROS {
                true => "Kerberos (GSSAPI) is not enabled: set `zookeeper.kerberos_keytab`",
                false => {
                    "Kerberos (GSSAPI) is not supported: this binary was built without the `kerberos` feature"
                }
            };
            self.accessor.reject_sign_in(&self.peer, None, reason).await;
            return Ok(Err(Code::AuthFailed));
        };
        let (accessor, state, token) = (&self.tree.accessor, exchange.clone(), token.to_vec());
        let step = accessor.run_sasl_step(move || {
            let mut state = state.lock().expect("the mutex is not poisoned");
            state.step(&token, options)
        });
        match step.await? {
            Ok(Progress::Challenge(token)) => {
                let mut client = self.clone();
                client.sasl = SaslState::Kerberos(exchange);
                Ok(Ok((client, ZkResponse::SaslToken(Some(token)))))
            }
            Ok(Progress::Authenticated(name)) => {
                // Without a user of that name, the identity serves only ACLs, and the client keeps the user that it has.
                let user = accessor.sign_in_with_kerberos((&name, &self.peer), deadline);
                let user = user.await?.unwrap_or_else(|| self.accessor.clone());
                let mut client = self.with_identity(SASL, name, user);
                client.sasl = SaslState::Complete;
                Ok(Ok((client, ZkResponse::SaslToken(None))))
            }
            Err(reason) => {
                let reason = format!("Kerberos: {reason}");
                accessor.reject_sign_in(&self.peer, None, &reason).await;
                Ok(Err(self.sasl_error()))
            }
        }
    }

    fn challenge(&self) -> (Client, ZkResponse) {
        let challenge = Challenge::new();
        let response = ZkResponse::SaslToken(Some(challenge.token()));
        let mut client = self.clone();
        client.sasl = SaslState::Challenged(challenge);
        (client, response)
    }

    async fn verify(
        &self,
        response: DigestResponse,
        deadline: Instant,
    ) -> Result<AuthResult, ZkFailure> {
        let user = response.user();
        let verify = move |credential: &[u8]| response.verify(credential);
        let accessor = &self.tree.accessor;
        let signed_in = accessor.sign_in_with_sasl((&user, &self.peer), verify, deadline);
        let Some(SaslSignIn { accessor, token }) = signed_in.await? else {
            return Ok(Err(self.sasl_error()));
        };
        let mut client = self.with_identity(SASL, user, accessor);
        client.sasl = SaslState::Complete;
        Ok(Ok((client, ZkResponse::SaslToken(Some(token)))))
    }

    /// The error code of a failed exchange, which in ZooKeeper depends on whether SASL is required.
    fn sasl_error(&self) -> Code {
        let mut required = self.tree.options.required_auth_schemes.iter();
        match required.any(|scheme| scheme == SASL) {
            true => Code::AuthRequired,
            false => Code::AuthFailed,
        }
    }
}
