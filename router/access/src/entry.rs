//! Authentication by token, password or client certificate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use caucus_node_client::AuthSnapshot;
use caucus_router::Denial;
use caucus_sync::{Backoff, Mutex};
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, COOKIE as COOKIES};
use http::{HeaderMap, HeaderValue};
use tokio::time::{Instant, sleep};

use super::{CallerIdentity, ConnectionSlot, Credential, Principal};
use crate::Accessor;

/// The cookie in which the console stores its token.
const COOKIE: &str = "caucus_session";
/// Token headers of etcd clients: the first for gRPC, the others for the JSON gateway.
const TOKEN_HEADERS: [&str; 3] = [
    "token",
    "grpc-metadata-token",
    "grpc-metadata-authorization",
];
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The remote end of a connection.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The remote address.
    pub address: SocketAddr,
    /// The common name of the client certificate, if one was presented and verified.
    pub certificate: Option<Arc<str>>,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The connection's last authenticated user.
    pub seen: CachedAuth,
    /// The connection's handle to the connection limits.
    pub slot: ConnectionSlot,
}

/// A request extension that marks a request over TLS. Only requests whose responses depend on that have it.
#[derive(Debug, Clone, Copy)]
pub struct Encrypted;

/// Caches the user of a connection's last request, because the next request almost always has the same one.
#[derive(Debug, Clone, Default)]
pub struct CachedAuth(Arc<Mutex<Option<LastAuth>>>);

#[derive(Debug)]
struct LastAuth {
    /// The header value that carried the credentials, or `None` for the client certificate.
    shown: Option<HeaderValue>,
    /// The accounts version at which the credentials were valid.
    version: u64,
    at: Instant,
    caller: Arc<CallerIdentity>,
}

/// The TTL of a cached authentication. It is short because the token may expire.
const AUTH_CACHE_TTL: Duration = Duration::from_secs(5);

impl CachedAuth {
    fn caller(&self, shown: Option<&HeaderValue>, version: u64) -> Option<Arc<CallerIdentity>> {
        let last = self.0.lock().expect("the mutex is not poisoned");
        let last = last.as_ref().filter(|last| {
            last.version == version
                && last.shown.as_ref() == shown
                && last.at.elapsed() < AUTH_CACHE_TTL
        });
        last.map(|last| last.caller.clone())
    }

    fn remember(&self, shown: Option<HeaderValue>, version: u64, caller: Arc<CallerIdentity>) {
        let last = LastAuth {
            shown,
            version,
            at: Instant::now(),
            caller,
        };
        *self.0.lock().expect("the mutex is not poisoned") = Some(last);
    }
}

pub(crate) enum PresentedCredentials {
    Token(String),
    Cookie(String),
    Password(String, String),
}

impl Accessor {
    /// Whether [`admit`](Self::admit) can return an accessor for a request.
    #[inline]
    pub fn identifies(&self, headers: &HeaderMap, peer: &Peer) -> bool {
        self.identifies_clients()
            || headers.contains_key(AUTHORIZATION)
            || peer.certificate.is_some()
            || self.policy().admits_anonymously(peer.address.ip())
    }

    /// Authenticates a request and returns the accessor for its principal. Returns `None` if the node's anonymous handle
    /// is sufficient.
    pub async fn admit(&self, headers: &HeaderMap, peer: &Peer) -> Option<Accessor> {
        let from = Some(peer.address);
        // This also applies while authentication is disabled, so that enabling it ends no stream of these clients.
        if self.policy().admits_anonymously(peer.address.ip()) && !has_credentials(headers, peer) {
            return Some(self.acting_as(Principal::AnonymousUser, from));
        }
        if !self.is_auth_enabled() {
            let verified = if headers.contains_key(AUTHORIZATION) {
                Box::pin(self.verify_unrequired(headers)).await
            } else {
                None
            };
            if let Some((name, credential)) =
                verified.or_else(|| Some((peer.certificate.clone()?, None)))
            {
                let principal = Principal::Provisional {
                    name,
                    credential,
                    admitted_at: Instant::now(),
                };
                return Some(self.acting_as(principal, from));
            }
            let caller = || self.acting_as(Principal::default(), from);
            return self.is_audited().then(caller);
        }
        let shown = headers
            .get(AUTHORIZATION)
            .or_else(|| headers.get(TOKEN_HEADERS[0]));
        let version = self.accounts_version();
        let is_cached =
            shown.is_some() || (peer.certificate.is_some() && self::shown(headers).is_none());
        if is_cached && let Some(caller) = peer.seen.caller(shown, version) {
            return Some(self.for_caller(caller));
        }
        // Boxed, so that the future of a known client stays small.
        let cached_as = is_cached.then_some(shown);
        Some(self.admit_unknown(headers, peer, version, cached_as).await)
    }

    /// Checks a password while authentication is disabled. A name without an account costs no hash.
    async fn verify_unrequired(
        &self,
        headers: &HeaderMap,
    ) -> Option<(Arc<str>, Option<Credential>)> {
        let (known, shown) = (self.shared.auth_cache.now().clone()?, shown(headers)?);
        let PresentedCredentials::Password(name, _) = &shown else {
            return None;
        };
        known.accounts().user(name)?;
        let Principal::User {
            name, credential, ..
        } = self.authenticate(&known, &shown).await
        else {
            return None;
        };
        Some((name, credential))
    }

    /// Checks a client's credentials. The connection remembers a user under the header `cached_as`, if that is given.
    fn admit_unknown<'a>(
        &'a self,
        headers: &'a HeaderMap,
        peer: &'a Peer,
        version: u64,
        cached_as: Option<Option<&'a HeaderValue>>,
    ) -> BoxFuture<'a, Accessor> {
        Box::pin(async move {
            let mut principal = self.identify(headers, peer).await;
            if let Principal::User {
                name, permissions, ..
            } = &mut principal
            {
                let known = self.shared.auth_cache.now();
                let found = known.as_ref().and_then(|known| known.permissions_of(name));
                *permissions = found.map(|found| (version, found));
            }
            let is_user = matches!(principal, Principal::User { .. });
            let admitted = self.acting_as(principal, Some(peer.address));
            // `version` may be older than the one checked against, which only causes another check.
            if is_user && let Some(shown) = cached_as {
                peer.seen
                    .remember(shown.cloned(), version, admitted.caller.clone());
            }
            admitted
        })
    }

    async fn identify(&self, headers: &HeaderMap, peer: &Peer) -> Principal {
        let deadline = Instant::now() + self.options().timeout;
        let auth_cache = &self.shared.auth_cache;
        let known = loop {
            if let Some(known) = &*auth_cache.now() {
                break known.clone();
            }
            if Instant::now() >= deadline {
                return Principal::Anonymous(Denial::NotSignedIn);
            }
            if !auth_cache.refresh(deadline).await {
                sleep(Backoff::jitter(RETRY_DELAY)).await;
            }
        };
        let Some(shown) = shown(headers) else {
            return match &peer.certificate {
                Some(name) if known.accounts().user(name).is_some() => Principal::User {
                    name: name.clone(),
                    credential: None,
                    permissions: None,
                },
                Some(name) => Principal::Anonymous(Denial::UnknownCommonName(name.to_string())),
                None => Principal::default(),
            };
        };
        let principal = self.authenticate(&known, &shown).await;
        if let Principal::User { .. } = principal {
            return principal;
        }
        // The user may just have been created, or the password changed, through another node.
        auth_cache.refresh(deadline).await;
        let newer = auth_cache.now().clone();
        let newer = newer.filter(|newer| newer.accounts().version() > known.accounts().version());
        match newer {
            Some(newer) => self.authenticate(&newer, &shown).await,
            None => principal,
        }
    }

    pub(crate) async fn authenticate(
        &self,
        known: &AuthSnapshot,
        shown: &PresentedCredentials,
    ) -> Principal {
        let accounts = known.accounts();
        let (name, password) = match shown {
            PresentedCredentials::Token(token) => {
                return self.token_principal(accounts, token, false);
            }
            PresentedCredentials::Cookie(token) => {
                return self.token_principal(accounts, token, true);
            }
            PresentedCredentials::Password(name, password) => (name, password),
        };
        let passwords = &self.shared.passwords;
        let checked = passwords.check(accounts, (name, password), self.now_s(), None);
        match checked.await {
            Ok(Some(since)) => Principal::User {
                name: name.as_str().into(),
                credential: Some(Credential::password(since)),
                permissions: None,
            },
            Ok(None) => Principal::Anonymous(Denial::BadPassword),
            Err(_) => Principal::Anonymous(Denial::Crowded),
        }
    }

    /// Returns the wall-clock time in Unix seconds.
    pub(crate) fn now_s(&self) -> u64 {
        (self.options().unix_ms)() / 1000
    }
}

/// Whether a request presents anything as a credential, even a malformed one.
fn has_credentials(headers: &HeaderMap, peer: &Peer) -> bool {
    peer.certificate.is_some()
        || headers.contains_key(AUTHORIZATION)
        || TOKEN_HEADERS.iter().any(|name| headers.contains_key(*name))
        || shown(headers).is_some()
}

pub(crate) fn shown(headers: &HeaderMap) -> Option<PresentedCredentials> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    if let Some(authorization) = text(AUTHORIZATION.as_str()) {
        return Some(authorized(authorization.trim()));
    }
    if let Some(token) = TOKEN_HEADERS.iter().find_map(|name| text(name)) {
        return Some(authorized(token.trim()));
    }
    session_cookie(headers).map(PresentedCredentials::Cookie)
}

/// Returns the token in the console's cookie.
pub(crate) fn session_cookie(headers: &HeaderMap) -> Option<String> {
    // HTTP/2 allows one field per cookie, and the cookies of other applications on the host can contain any bytes.
    headers.get_all(COOKIES).iter().find_map(|field| {
        let field = String::from_utf8_lossy(field.as_bytes());
        let mut pairs = field.split(';').filter_map(|it| it.trim().split_once('='));
        let (_, token) = pairs.find(|(name, _)| *name == COOKIE)?;
        Some(token.to_owned())
    })
}

/// Parses `Basic …`, `Bearer …`, or a bare token as etcd clients send it.
fn authorized(value: &str) -> PresentedCredentials {
    let Some((scheme, rest)) = value.split_once(' ') else {
        return PresentedCredentials::Token(value.to_owned());
    };
    let rest = rest.trim();
    if !scheme.eq_ignore_ascii_case("basic") {
        return PresentedCredentials::Token(rest.to_owned());
    }
    let pair = BASE64_STANDARD.decode(rest).ok();
    let pair = pair.and_then(|pair| String::from_utf8(pair).ok());
    let (name, password) = match pair.as_deref().and_then(|pair| pair.split_once(':')) {
        Some((name, password)) => (name, password),
        // No user has an empty name, so authentication fails.
        None => ("", ""),
    };
    PresentedCredentials::Password(name.to_owned(), password.to_owned())
}

/// Returns the `Set-Cookie` value that stores or clears a token. The cookie is hidden from scripts and is not sent with
/// cross-site requests.
pub fn cookie(token: &str, lives_s: u64, is_encrypted: bool) -> String {
    let secure = if is_encrypted { "; Secure" } else { "" };
    format!("{COOKIE}={token}; Path=/; Max-Age={lives_s}; HttpOnly; SameSite=Strict{secure}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(name: &'static str, value: &'static str) -> String {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().expect("a value"));
        match shown(&headers) {
            None => "nothing".to_owned(),
            Some(PresentedCredentials::Token(token)) => format!("token {token}"),
            Some(PresentedCredentials::Cookie(token)) => format!("cookie {token}"),
            Some(PresentedCredentials::Password(name, password)) => format!("{name}: {password}"),
        }
    }

    #[test]
    fn credentials_are_parsed_from_all_supported_headers() {
        assert_eq!(parsed("authorization", "Bearer abc"), "token abc");
        assert_eq!(parsed("authorization", "bearer  abc "), "token abc");
        assert_eq!(parsed("authorization", "abc"), "token abc");
        assert_eq!(parsed("authorization", "Basic YW5uOmE6Yg=="), "ann: a:b");
        assert_eq!(parsed("authorization", "Basic ???"), ": ");
        assert_eq!(parsed("token", "abc"), "token abc");
        assert_eq!(parsed("grpc-metadata-token", "abc"), "token abc");
        assert_eq!(parsed("cookie", "a=b; caucus_session=abc"), "cookie abc");
        assert_eq!(parsed("cookie", "a=b"), "nothing");
    }

    #[test]
    fn other_cookies_do_not_hide_the_session() {
        let mut headers = HeaderMap::new();
        for field in [&b"a=b"[..], &b"c=\xff; caucus_session=abc"[..]] {
            headers.append(COOKIES, HeaderValue::from_bytes(field).unwrap());
        }
        assert_eq!(session_cookie(&headers).as_deref(), Some("abc"));
    }

    #[test]
    fn fuzz_credential_headers() {
        let corpus = [
            "Bearer abc",
            "Basic YW5uOmE6Yg==",
            "a=b; caucus_session=abc",
        ];
        caucus_fuzz::Fuzzer::new(corpus).run(|bytes| {
            let found = [AUTHORIZATION, COOKIES].map(|name| {
                let value = HeaderValue::from_bytes(bytes).ok()?;
                shown(&HeaderMap::from_iter([(name, value)]))
            });
            found.iter().any(Option::is_some)
        });
    }
}
