//! Passwords: hashed on threads of their own, as that takes long by design.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use argon2::Argon2;
use argon2::password_hash::{PasswordHash, PasswordHasher as _, PasswordVerifier as _, SaltString};
use aws_lc_rs::{hmac, rand};
use caucus_accounts::Accounts;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// Passwords that are being hashed at the same time: each takes a core, and 19 MiB, for some tens of milliseconds.
const AT_ONCE: usize = 2;
/// More than these don't wait for that.
const WAITING_MAX: usize = 256;
/// Passwords that were right lately.
const REMEMBERED_MAX: usize = 10_000;
/// The longest password.
pub(crate) const PASSWORD_BYTES_MAX: usize = 1024;

/// A hash that no password has, for users that there aren't: they take as long as others.
const NOBODY: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5bm9ib2R5$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Too many people sign in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Crowded;

#[derive(Debug)]
pub(crate) struct Passwords {
    turns: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    /// Signed with the cluster's secret, with the version at which the user got it: programs that send a password with each
    /// request don't wait for its hash each time.
    right: Mutex<HashMap<[u8; 32], u64>>,
}

impl Default for Passwords {
    fn default() -> Passwords {
        Passwords {
            turns: Arc::new(Semaphore::new(AT_ONCE)),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            right: Mutex::default(),
        }
    }
}

impl Passwords {
    /// The hash that is kept of a password.
    pub(crate) async fn hash(&self, password: String) -> Result<String, Crowded> {
        self.compute(move || {
            let mut salt = [0; 16];
            rand::fill(&mut salt).expect("the system gives random bytes");
            let salt = SaltString::encode_b64(&salt).expect("it is as long as salts are");
            let hash = Argon2::default().hash_password(password.as_bytes(), &salt);
            hash.expect("the parameters are the library's").to_string()
        })
        .await
    }

    /// Whether a password is that of a user; the version at which the user got it.
    pub(crate) async fn check(
        &self,
        accounts: &Accounts,
        name: &str,
        password: &str,
    ) -> Result<Option<u64>, Crowded> {
        let user = accounts.user(name).filter(|user| !user.password.is_empty());
        let since = user.map(|user| user.since);
        let mark = mark(accounts, name, password);
        if since.is_some() && self.right().get(&mark) == since.as_ref() {
            return Ok(since);
        }
        let hash = user.map_or(NOBODY, |user| &user.password).to_owned();
        let password = password.to_owned();
        let is_right = self.compute(move || {
            PasswordHash::new(&hash).is_ok_and(|hash| {
                let checked = Argon2::default().verify_password(password.as_bytes(), &hash);
                checked.is_ok()
            })
        });
        if !is_right.await? {
            return Ok(None);
        }
        if let Some(since) = since {
            let mut right = self.right();
            if right.len() >= REMEMBERED_MAX {
                right.clear();
            }
            right.insert(mark, since);
        }
        Ok(since)
    }

    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Crowded> {
        let _place = self.waiting.try_acquire().map_err(|_| Crowded)?;
        let turn = self.turns.clone().acquire_owned();
        let turn = turn.await.map_err(|_| Crowded)?;
        let done = spawn_blocking(move || {
            // Kept until the work is done, also if nobody waits for it any more.
            let _turn = turn;
            work()
        });
        done.await.map_err(|_| Crowded)
    }

    fn right(&self) -> std::sync::MutexGuard<'_, HashMap<[u8; 32], u64>> {
        self.right.lock().expect("no panic under this lock")
    }
}

fn mark(accounts: &Accounts, name: &str, password: &str) -> [u8; 32] {
    let key = hmac::Key::new(hmac::HMAC_SHA256, accounts.secret());
    let mut signed = hmac::Context::with_key(&key);
    signed.update(&(name.len() as u64).to_be_bytes());
    signed.update(name.as_bytes());
    signed.update(password.as_bytes());
    let signature = signed.sign();
    let mut mark = [0; 32];
    mark.copy_from_slice(signature.as_ref());
    mark
}

#[cfg(test)]
mod tests {
    use caucus_accounts::{Change, NewUser};

    use super::*;

    #[tokio::test]
    async fn only_the_right_password_of_the_right_user_is_right() {
        let passwords = Passwords::default();
        let password = passwords
            .hash("pass word".to_owned())
            .await
            .expect("nobody waits");
        let mut accounts = Accounts::default();
        let name = "a".to_owned();
        let user = NewUser { name, password };
        accounts.apply(Change::AddUser(user)).expect("it is new");
        let bare = NewUser {
            name: "b".to_owned(),
            ..NewUser::default()
        };
        accounts.apply(Change::AddUser(bare)).expect("it is new");
        // Twice: the second time it is remembered.
        for _ in 0..2 {
            let check = |name, password| passwords.check(&accounts, name, password);
            assert_eq!(check("a", "pass word").await, Ok(Some(1)));
            assert_eq!(check("a", "pass wor").await, Ok(None));
            assert_eq!(check("b", "").await, Ok(None));
            assert_eq!(check("c", "pass word").await, Ok(None));
        }
    }
}
