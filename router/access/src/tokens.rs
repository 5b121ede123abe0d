//! Stateless tokens: a user name, an expiry and a signature. No node stores them, and every node can verify them.

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use caucus_accounts::Accounts;
use caucus_router::Denial;

use super::Principal;

/// The token lifetime in seconds. It is long because etcd clients may authenticate only once, at startup.
pub(crate) const LIFETIME_S: u64 = 30 * 24 * 3600;
const NUMBERS: usize = 16;
const SIGNATURE: usize = 32;

/// Issues a token for an authenticated user and returns it with its expiry. Returns `None` if the user does not exist.
pub(super) fn issue(accounts: &Accounts, user: &str, now_s: u64) -> Option<(String, u64)> {
    let since = accounts.user(user)?.since;
    let until = now_s + LIFETIME_S;
    let mut token = Vec::with_capacity(NUMBERS + user.len() + SIGNATURE);
    token.extend(since.to_be_bytes());
    token.extend(until.to_be_bytes());
    token.extend(user.as_bytes());
    let signature = hmac::sign(&key(accounts), &token);
    token.extend(signature.as_ref());
    Some((BASE64_URL_SAFE_NO_PAD.encode(token), until))
}

/// Verifies a token and returns its principal.
pub(super) fn read(accounts: &Accounts, token: &str, now_s: u64) -> Principal {
    known(accounts, token, now_s).unwrap_or(Principal::Anonymous(Denial::BadToken))
}

fn known(accounts: &Accounts, token: &str, now_s: u64) -> Option<Principal> {
    let token = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
    let (signed, signature) = token.split_at_checked(token.len().checked_sub(SIGNATURE)?)?;
    hmac::verify(&key(accounts), signed, signature).ok()?;
    let (since, rest) = signed.split_first_chunk()?;
    let (until, name) = rest.split_first_chunk()?;
    let name = std::str::from_utf8(name).ok()?;
    let since = u64::from_be_bytes(*since);
    // A revoked token must not use the connections and the budgets of its former user.
    let is_current = accounts.user(name)?.since == since;
    (is_current && now_s < u64::from_be_bytes(*until)).then(|| Principal::User {
        name: name.into(),
        since: Some(since),
        permissions: None,
    })
}

fn key(accounts: &Accounts) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, accounts.secret())
}

#[cfg(test)]
mod tests {
    use caucus_accounts::{Change, NewUser, ROOT, RoleBinding};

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

    #[test]
    fn expired_foreign_and_modified_tokens_are_rejected() {
        let (here, elsewhere) = (accounts("a"), accounts("b"));
        let (token, until) = issue(&here, ROOT, 1000).expect("the user exists");
        let user = Principal::User {
            name: ROOT.into(),
            since: Some(1),
            permissions: None,
        };
        let bad = Principal::Anonymous(Denial::BadToken);
        assert_eq!(read(&here, &token, until - 1), user);
        assert_eq!(read(&here, &token, until), bad);
        assert_eq!(read(&elsewhere, &token, 1000), bad);
        for place in 0..token.len() {
            let mut other = token.clone().into_bytes();
            other[place] = if other[place] == b'A' { b'B' } else { b'A' };
            let other = String::from_utf8(other).expect("letters");
            assert_eq!(read(&here, &other, 1000), bad, "{place}");
        }
        assert_eq!(read(&here, "", 1000), bad);
        assert_eq!(issue(&here, "nobody", 1000), None);
    }

    /// The input is tried as a token, and as the content of a token with a valid signature.
    #[test]
    fn fuzz_tokens() {
        let accounts = accounts("a");
        let (token, _) = issue(&accounts, ROOT, 1000).expect("the user exists");
        let content = [&1_u64.to_be_bytes()[..], &[0x7f; 8][..], ROOT.as_bytes()].concat();
        caucus_fuzz::Fuzzer::new([token.as_bytes(), &content[..]]).run(|bytes| {
            let is_valid = known(&accounts, &String::from_utf8_lossy(bytes), 1000).is_some();
            assert_eq!(is_valid, bytes == token.as_bytes());
            let signed = [bytes, hmac::sign(&key(&accounts), bytes).as_ref()].concat();
            known(&accounts, &BASE64_URL_SAFE_NO_PAD.encode(signed), 1000).is_some() || is_valid
        });
    }

    #[test]
    fn a_password_change_makes_a_token_anonymous() {
        let mut accounts = accounts("a");
        let (token, _) = issue(&accounts, ROOT, 1000).expect("the user exists");
        let (name, password) = (ROOT.to_owned(), "other".to_owned());
        let change = Change::SetPassword(NewUser { name, password });
        accounts.apply(change).expect("the user exists");
        assert_eq!(
            read(&accounts, &token, 1000),
            Principal::Anonymous(Denial::BadToken)
        );
    }
}
