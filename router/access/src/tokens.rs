//! Stateless tokens. No node stores them, and every node can verify them.
//!
//! A token is the base64 encoding of the password's version, the expiry, the user name and a signature. In the token of a
//! console session, a zero byte and the session's nonce precede the name, which has no control characters.

use std::sync::Arc;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use caucus_accounts::{Accounts, SessionId};

/// The token lifetime in seconds. It is long because etcd clients may authenticate only once, at startup.
pub(crate) const LIFETIME_S: u64 = 30 * 24 * 3600;
const SIGNATURE: usize = 32;

/// The content of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) user: Arc<str>,
    /// The version of the password that the user has presented.
    pub(crate) since: u64,
    pub(crate) id: SessionId,
}

impl Token {
    /// Returns a token that belongs to no session.
    pub(crate) fn plain(user: &str, since: u64, now_s: u64) -> Token {
        let id = SessionId {
            expires_s: now_s + LIFETIME_S,
            nonce: 0,
        };
        let user = user.into();
        Token { user, since, id }
    }

    /// Signs the token, and returns it with the time at which it or its password expires. Returns `None` without a key.
    pub(crate) fn issue(&self, accounts: &Accounts) -> Option<(String, u64)> {
        let mut token = [self.since, self.id.expires_s]
            .map(u64::to_be_bytes)
            .concat();
        if self.id.nonce != 0 {
            token.push(0);
            token.extend(self.id.nonce.to_be_bytes());
        }
        token.extend(self.user.as_bytes());
        let signature = hmac::sign(&key(accounts)?, &token);
        token.extend(signature.as_ref());
        let expires_s = self.expires_s(accounts);
        Some((BASE64_URL_SAFE_NO_PAD.encode(token), expires_s))
    }

    /// Returns 0 for a revoked token.
    fn expires_s(&self, accounts: &Accounts) -> u64 {
        let user = accounts.user(&self.user);
        let user = user.filter(|user| !user.has_ended(self.id));
        let password_s = user.map_or(0, |user| user.password_expires_s(self.since));
        password_s.min(self.id.expires_s)
    }
}

/// Returns the content of a valid token.
pub(crate) fn read(accounts: &Accounts, token: &str, now_s: u64) -> Option<Token> {
    let token = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
    let (signed, signature) = token.split_at_checked(token.len().checked_sub(SIGNATURE)?)?;
    hmac::verify(&key(accounts)?, signed, signature).ok()?;
    let (since, rest) = signed.split_first_chunk()?;
    let (expires_s, rest) = rest.split_first_chunk()?;
    let (nonce, name) = match rest {
        [0, rest @ ..] => rest.split_first_chunk()?,
        name => (&[0; 8], name),
    };
    let token = Token {
        user: std::str::from_utf8(name).ok()?.into(),
        since: u64::from_be_bytes(*since),
        id: SessionId {
            expires_s: u64::from_be_bytes(*expires_s),
            nonce: u64::from_be_bytes(*nonce),
        },
    };
    // A revoked token must not use the connections and the budgets of its former user.
    (now_s < token.expires_s(accounts)).then_some(token)
}

/// Returns `None` while the accounts disable authentication, because the secret is then empty or outdated.
fn key(accounts: &Accounts) -> Option<hmac::Key> {
    let key = || hmac::Key::new(hmac::HMAC_SHA256, accounts.secret());
    accounts.is_on().then(key)
}

#[cfg(test)]
mod tests {
    use caucus_accounts::{Change, ENDED_SESSIONS_MAX, NewUser, ROOT, RoleBinding, SessionEnd};

    use super::*;

    fn accounts(secret: &'static str) -> Accounts {
        let mut accounts = Accounts::default();
        let (name, password) = (ROOT.to_owned(), "hash".to_owned());
        let role = RoleBinding {
            user: name.clone(),
            role: name.clone(),
        };
        for change in [
            Change::AddUser(NewUser { name, password }),
            Change::GrantRole(role),
            Change::EnableAuth(secret.into()),
        ] {
            accounts.apply(change).expect("the change is valid");
        }
        accounts
    }

    fn plain() -> Token {
        Token::plain(ROOT, 1, 1000)
    }

    fn session(nonce: u64) -> Token {
        let mut token = plain();
        token.id.nonce = nonce;
        token
    }

    #[test]
    fn expired_foreign_and_modified_tokens_are_rejected() {
        let (here, elsewhere) = (accounts("a"), accounts("b"));
        for content in [plain(), session(7)] {
            let (token, until) = content.issue(&here).unwrap();
            assert_eq!(read(&here, &token, until - 1), Some(content));
            assert_eq!(read(&here, &token, until), None);
            assert_eq!(read(&elsewhere, &token, 1000), None);
            for place in 0..token.len() {
                let mut other = token.clone().into_bytes();
                other[place] = if other[place] == b'A' { b'B' } else { b'A' };
                let other = String::from_utf8(other).expect("letters");
                assert_eq!(read(&here, &other, 1000), None, "{place}");
            }
        }
        assert_eq!(read(&here, "", 1000), None);
        let (unknown, _) = Token::plain("nobody", 1, 1000).issue(&here).unwrap();
        assert_eq!(read(&here, &unknown, 1000), None);
    }

    #[test]
    fn no_token_is_issued_or_accepted_while_the_accounts_disable_authentication() {
        // Anyone can sign with the empty secret of accounts that never enabled authentication.
        let mut accounts = accounts("");
        let (token, _) = plain().issue(&accounts).unwrap();
        accounts.apply(Change::DisableAuth(())).unwrap();
        assert_eq!(plain().issue(&accounts), None);
        assert_eq!(read(&accounts, &token, 1000), None);
    }

    /// The input is tried as a token, and as the content of a token with a valid signature.
    #[test]
    fn fuzz_tokens() {
        let accounts = accounts("a");
        let (token, _) = plain().issue(&accounts).unwrap();
        let content = [&1_u64.to_be_bytes()[..], &[0x7f; 8][..], ROOT.as_bytes()].concat();
        caucus_fuzz::Fuzzer::new([token.as_bytes(), &content[..]]).run(|bytes| {
            let is_valid = read(&accounts, &String::from_utf8_lossy(bytes), 1000).is_some();
            assert_eq!(is_valid, bytes == token.as_bytes());
            let signed = [bytes, hmac::sign(&key(&accounts).unwrap(), bytes).as_ref()].concat();
            read(&accounts, &BASE64_URL_SAFE_NO_PAD.encode(signed), 1000).is_some() || is_valid
        });
    }

    #[test]
    fn a_password_change_revokes_a_token() {
        let mut accounts = accounts("a");
        let (token, _) = plain().issue(&accounts).unwrap();
        let (name, password) = (ROOT.to_owned(), "other".to_owned());
        let change = Change::SetPassword(NewUser { name, password });
        accounts.apply(change).expect("the user exists");
        assert_eq!(read(&accounts, &token, 1000), None);
    }

    #[test]
    fn sign_outs_beyond_the_limit_revoke_no_plain_token() {
        let mut accounts = accounts("a");
        for nonce in 1..=2 * ENDED_SESSIONS_MAX as u64 {
            let end = SessionEnd {
                user: ROOT.to_owned(),
                session: session(nonce).id,
                now_s: 1000,
            };
            accounts.apply(Change::EndSession(end)).unwrap();
        }
        let is_valid =
            |token: Token| read(&accounts, &token.issue(&accounts).unwrap().0, 1000).is_some();
        assert!(is_valid(plain()) && !is_valid(session(1)));
    }
}
