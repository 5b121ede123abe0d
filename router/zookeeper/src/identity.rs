//! The identities of a client, and the requirement to authenticate.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use caucus_access::{Accessor, AuthAction};
use caucus_api::shard::ZnodeId;
use caucus_router::Denial;
use caucus_tls::Stream;
use caucus_zookeeper_wire::{Auth, ClientInfo, Code, Request, ZkResponse};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};

use super::acl::{self, DIGEST, IP, SUPER, X509};
use super::client::{Client, PendingZkReply, ZkBatchResult};
use super::failure::ZkFailure;
use super::pipeline::ZkBatch;
use super::serve::Options;

/// The maximum number of identities of a connection. Each of its writes carries them all.
const IDENTITIES_MAX: usize = 64;
/// The maximum size of digest credentials, and of all identities of a connection together.
const IDENTITY_BYTES_MAX: usize = 16 << 10;

/// The result of an `auth` or `sasl` request: the client's new state and the response, or the error that ends the
/// connection.
pub(super) type AuthResult = Result<(Client, ZkResponse), Code>;

/// Returns the identities of a new connection: its address, and the subject of its client certificate.
pub(super) fn of_connection(stream: &Stream, from: SocketAddr, options: &Options) -> Vec<ZnodeId> {
    let mut ids = Vec::new();
    add(&mut ids, IP, from.ip().to_canonical().to_string(), options);
    if let Some(subject) = stream.certified_subject() {
        add(&mut ids, X509, subject, options);
    }
    ids
}

/// Adds an identity, and the superuser's if the settings name that identity.
fn add(ids: &mut Vec<ZnodeId>, scheme: &str, id: String, options: &Options) {
    let is_super = match scheme {
        DIGEST => id == options.super_digest,
        _ => {
            let mut users = options.super_users.iter();
            users.any(|user| user.split_once(':') == Some((scheme, id.as_str())))
        }
    };
    let superuser = is_super.then(|| (SUPER, String::new()));
    for (scheme, id) in superuser.into_iter().chain([(scheme, id)]) {
        let scheme = scheme.to_owned();
        let id = ZnodeId { scheme, id };
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
}

impl ZkBatchResult {
    /// Records the effect of an authentication on the connection, and returns the response.
    pub(super) fn authenticated(&mut self, result: AuthResult) -> Result<ZkResponse, Code> {
        self.ends = result.is_err();
        let (client, response) = result?;
        self.client = Some(Box::new(client));
        Ok(response)
    }
}

impl Client {
    /// Returns the client with one more identity, acting through `accessor`.
    pub(super) fn with_identity(&self, scheme: &str, id: String, accessor: Accessor) -> Client {
        let mut client = self.clone();
        add(&mut client.ids, scheme, id, &self.tree.options);
        let lane = &self.tree.lane;
        lane.table()
            .identify(&mut client.reader, &accessor, &client.ids);
        client.accessor = accessor.prepaid().without_znode_acls();
        client
    }

    /// Executes an `auth` request.
    pub(super) async fn identify(&self, auth: &Auth) -> AuthResult {
        let client = match auth.scheme.as_str() {
            // The connection has had these identities from its start.
            IP | X509 if self.ids.iter().any(|id| id.scheme == auth.scheme) => Some(self.clone()),
            DIGEST => self.with_digest(auth).await,
            _ => None,
        };
        Ok((client.ok_or(Code::AuthFailed)?, ZkResponse::Empty))
    }

    async fn with_digest(&self, auth: &Auth) -> Option<Client> {
        let proof = auth.proof.as_ref()?;
        let id = acl::digested(&acl::decode_credentials(proof));
        let others = self.ids.iter().filter(|other| other.id != id);
        let bytes = others.clone().map(|other| other.id.len()).sum::<usize>();
        if others.count() >= IDENTITIES_MAX
            || proof.len().max(bytes + id.len()) > IDENTITY_BYTES_MAX
        {
            let reason = format!(
                "a ZooKeeper connection is limited to {IDENTITIES_MAX} identities with {IDENTITY_BYTES_MAX} bytes in total"
            );
            self.accessor
                .reject_sign_in(&self.peer, None, &reason)
                .await;
            return None;
        }
        let mut accessor = self.accessor.clone();
        // With authentication enabled, the credentials may also identify a Caucus user. Otherwise they serve only ACLs,
        // and the client keeps the user that it has. Unchecked credentials replace that user, which ends the connection.
        // A client of an anonymous network keeps its access unless it presents a wrong password for a user.
        let names_user = || {
            let credentials = String::from_utf8_lossy(proof);
            accessor.has_password(credentials.split(':').next().unwrap_or_default())
        };
        let is_anonymous_user = accessor.is_anonymous() && accessor.user_name().is_some();
        if accessor.is_auth_enabled() && (!is_anonymous_user || names_user()) {
            let basic = format!("Basic {}", BASE64_STANDARD.encode(proof));
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, HeaderValue::try_from(basic).ok()?);
            if let Some(admitted) = self.tree.accessor.admit(&headers, &self.peer).await
                && (admitted.user_name().is_some()
                    || accessor.account_name().is_none()
                    || admitted.judge(&AuthAction::SignedIn) == Some(Err(Denial::Crowded)))
            {
                accessor = admitted;
            }
        }
        Some(self.with_identity(DIGEST, id, accessor))
    }

    pub(super) fn who_am_i(&self) -> ZkResponse {
        let known = self.ids.iter().map(|id| ClientInfo {
            scheme: id.scheme.clone(),
            user: match id.scheme.as_str() {
                DIGEST => id.id.split(':').next().unwrap_or_default().to_owned(),
                _ => id.id.clone(),
            },
        });
        ZkResponse::Who(known.collect())
    }

    /// Fails if the client's identity has lapsed, or if the client needs a user and its credentials were never checked:
    /// authentication was disabled, or the node was overloaded or starting. A client presents its credentials only once per
    /// connection, so it must reconnect.
    pub(super) fn check_credentials(&self) -> Result<(), ZkFailure> {
        if self.accessor.has_lapsed() {
            let why = "the client must authenticate again: its user was deleted, or its password is no longer valid";
            return Err(ZkFailure::Disconnect(why.to_owned()));
        }
        if self.peer.certificate.is_none() && self.ids.iter().all(|id| id.scheme != DIGEST) {
            return Ok(());
        }
        match self.accessor.judge(&AuthAction::SignedIn) {
            Some(Err(denial @ (Denial::NotSignedIn | Denial::Crowded | Denial::BadToken))) => {
                let why = format!("the client must present its credentials again: {denial}");
                Err(ZkFailure::Disconnect(why))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether the client satisfies `zookeeper.required_auth_schemes`.
    pub(super) fn is_admitted(&self) -> bool {
        let required = &self.tree.options.required_auth_schemes;
        required.is_empty() || self.ids.iter().any(|id| required.contains(&id.scheme))
    }

    /// Returns the refusal of a batch's first request, if the client must authenticate first.
    pub(super) fn unauthenticated(&self, batch: &ZkBatch) -> Option<PendingZkReply> {
        if self.is_admitted() {
            return None;
        }
        let first = batch.requests().first()?;
        let authenticates = matches!(first.request, Request::Auth(_) | Request::Sasl(_));
        (!authenticates).then(|| PendingZkReply::new(first, Err(Code::AuthRequired)))
    }

    /// Records the rejection of an unauthenticated client, and ends its connection after the reply.
    pub(super) async fn refuse_unauthenticated(&self, reply: PendingZkReply) -> ZkBatchResult {
        let reason = "the client has no identity of a scheme in `zookeeper.required_auth_schemes`";
        self.accessor.reject_sign_in(&self.peer, None, reason).await;
        ZkBatchResult {
            ends: true,
            ..ZkBatchResult::from_iter([reply])
        }
    }
}
