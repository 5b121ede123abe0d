//! Password hashing. It is slow by design, so it runs on blocking threads.
//!
//! New hashes use Argon2. Users that were imported from etcd keep their bcrypt hashes until their passwords change.

use std::collections::HashMap;
use std::sync::Arc;

use argon2::password_hash::{PasswordHash, PasswordHasher as _, PasswordVerifier as _, SaltString};
use argon2::{Argon2, Params};
use aws_lc_rs::{hmac, rand};
use caucus_accounts::Accounts;
use caucus_sync::Mutex;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// The maximum number of concurrent hashes. Each uses one core and 19 MiB for tens of milliseconds.
const CONCURRENCY_MAX: usize = 2;
/// The maximum number of running and queued hashes. Further requests are rejected.
const WAITING_MAX: usize = 256;
/// The capacity of the cache of verified passwords.
const REMEMBERED_MAX: usize = 10_000;
/// The maximum password length.
pub(crate) const PASSWORD_BYTES_MAX: usize = 1024;

/// The highest costs of a restored or imported hash. Higher costs would let one login exhaust a node.
const BCRYPT_COST_MAX: u32 = 16;
const ARGON2_MEMORY_KIB_MAX: u32 = 256 << 10;
const ARGON2_PASSES_MAX: u32 = 16;

/// A hash that matches no password. Unknown users are checked against it, so they take as long as existing ones.
const DUMMY_HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5bm9ib2R5$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Too many password hashes are pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HashQueueFull;

#[derive(Debug)]
pub(crate) struct Passwords {
    turns: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    /// Verified passwords, as an HMAC under the cluster's secret, with their password version. The cache saves a hash
    /// per request for clients that always send a password.
    verified: Arc<Mutex<HashMap<[u8; 32], u64>>>,
}

impl Default for Passwords {
    fn default() -> Passwords {
        Passwords {
            turns: Arc::new(Semaphore::new(CONCURRENCY_MAX)),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            verified: Arc::default(),
        }
    }
}

impl Passwords {
    /// Hashes a password for storage.
    pub(crate) async fn hash(&self, password: String) -> Result<String, HashQueueFull> {
        self.compute(move || {
            let mut salt = [0; 16];
            rand::fill(&mut salt).expect("failed to get random bytes from the operating system");
            let salt = SaltString::encode_b64(&salt).expect("the salt has a valid length");
            let hash = Argon2::default().hash_password(password.as_bytes(), &salt);
            hash.expect("the default Argon2 parameters are valid")
                .to_string()
        })
        .await
    }

    /// Verifies a user's password. Returns the password version, or `None` if the user or the password is wrong.
    pub(crate) async fn check(
        &self,
        accounts: &Accounts,
        name: &str,
        password: &str,
    ) -> Result<Option<u64>, HashQueueFull> {
        let user = accounts.user(name).filter(|user| !user.password.is_empty());
        let since = user.map(|user| user.since);
        let mark = mark(accounts, name, password);
        if since.is_some() && self.verified().get(&mark) == since.as_ref() {
            return Ok(since);
        }
        let hash = user.map_or(DUMMY_HASH, |user| &user.password).to_owned();
        let password = password.to_owned();
        let cache = self.verified.clone();
        // The cache is used within the turn, so queued requests share a hash, and a retry finds an abandoned result.
        self.compute(move || {
            let lock = || cache.lock().expect("the mutex is not poisoned");
            if since.is_some() && lock().get(&mark) == since.as_ref() {
                return since;
            }
            let is_correct = verify(&hash, &password);
            let since = since.filter(|_| is_correct)?;
            let mut verified = lock();
            if verified.len() >= REMEMBERED_MAX {
                verified.clear();
            }
            verified.insert(mark, since);
            Some(since)
        })
        .await
    }

    /// Runs a fast credential check in the hash queue. A failure costs one hash, so guessing is as slow as with `check`.
    pub(crate) async fn throttle<T: Send + 'static>(
        &self,
        check: impl FnOnce() -> Option<T> + Send + 'static,
    ) -> Result<Option<T>, HashQueueFull> {
        self.compute(move || {
            let accepted = check();
            if accepted.is_none() {
                std::hint::black_box(verify(DUMMY_HASH, ""));
            }
            accepted
        })
        .await
    }

    /// Runs blocking work on another thread, after a turn in the bounded queue.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HashQueueFull> {
        let _place = self.waiting.try_acquire().map_err(|_| HashQueueFull)?;
        let turn = self.turns.clone().acquire_owned();
        let turn = turn.await.map_err(|_| HashQueueFull)?;
        let done = spawn_blocking(move || {
            // Hold the permit until the work finishes, even if the caller is cancelled.
            let _turn = turn;
            work()
        });
        done.await.map_err(|_| HashQueueFull)
    }

    fn verified(&self) -> std::sync::MutexGuard<'_, HashMap<[u8; 32], u64>> {
        self.verified.lock().expect("the mutex is not poisoned")
    }
}

/// Whether a hash has a known algorithm and an acceptable cost.
pub fn is_verifiable(hash: &str) -> bool {
    if let Ok(parts) = hash.parse::<bcrypt::HashParts>() {
        return parts.get_cost() <= BCRYPT_COST_MAX;
    }
    let parsed = PasswordHash::new(hash).ok();
    let parsed = parsed.filter(|hash| hash.algorithm.as_str().starts_with("argon2"));
    let params = parsed.and_then(|hash| Params::try_from(&hash).ok());
    params.is_some_and(|params| {
        params.m_cost() <= ARGON2_MEMORY_KIB_MAX && params.t_cost() <= ARGON2_PASSES_MAX
    })
}

fn verify(hash: &str, password: &str) -> bool {
    if !is_verifiable(hash) {
        return false;
    }
    if hash.starts_with("$2") {
        return bcrypt::verify(password, hash).unwrap_or(false);
    }
    PasswordHash::new(hash).is_ok_and(|hash| {
        let checked = Argon2::default().verify_password(password.as_bytes(), &hash);
        checked.is_ok()
    })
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

    #[test]
    fn bcrypt_hashes_are_verified_and_excessive_costs_are_rejected() {
        let hash = bcrypt::hash_with_salt("pass word", 4, [7; 16]).expect("the cost is valid");
        let hash = hash.format_for_version(bcrypt::Version::TwoA);
        assert!(verify(&hash, "pass word") && !verify(&hash, "pass wor"));
        assert!(is_verifiable(DUMMY_HASH));
        for costly in [
            hash.replace("$04$", "$31$"),
            DUMMY_HASH.replace("m=19456", "m=4000000000"),
            "plain".to_owned(),
        ] {
            assert!(!is_verifiable(&costly) && !verify(&costly, "plain"));
        }
    }

    #[tokio::test]
    async fn a_queued_check_uses_the_result_of_an_earlier_one() {
        let (passwords, mut accounts) = (Passwords::default(), Accounts::default());
        // No password matches this hash, so only the cache can accept one.
        let (name, password) = ("a".to_owned(), DUMMY_HASH.to_owned());
        let change = Change::AddUser(NewUser { name, password });
        accounts.apply(change).expect("the user is new");
        let turns = passwords.turns.acquire_many(CONCURRENCY_MAX as u32).await;
        let mut queued = Box::pin(passwords.check(&accounts, "a", "word"));
        assert!(futures::FutureExt::now_or_never(queued.as_mut()).is_none());
        passwords.verified().insert(mark(&accounts, "a", "word"), 1);
        drop(turns);
        assert_eq!(queued.await, Ok(Some(1)));
    }

    #[tokio::test]
    async fn only_the_correct_user_and_password_are_accepted() {
        let passwords = Passwords::default();
        let password = passwords
            .hash("pass word".to_owned())
            .await
            .expect("the hash queue is empty");
        let mut accounts = Accounts::default();
        let name = "a".to_owned();
        let user = NewUser { name, password };
        accounts
            .apply(Change::AddUser(user))
            .expect("the user is new");
        let bare = NewUser {
            name: "b".to_owned(),
            ..NewUser::default()
        };
        accounts
            .apply(Change::AddUser(bare))
            .expect("the user is new");
        // An abandoned check still fills the cache.
        _ = futures::FutureExt::now_or_never(passwords.check(&accounts, "a", "pass word"));
        drop(passwords.turns.acquire_many(CONCURRENCY_MAX as u32).await);
        assert_eq!(passwords.verified().drain().count(), 1);
        // The second iteration hits the cache.
        for _ in 0..2 {
            let check = |name, password| passwords.check(&accounts, name, password);
            assert_eq!(check("a", "pass word").await, Ok(Some(1)));
            assert_eq!(check("a", "pass wor").await, Ok(None));
            assert_eq!(check("b", "").await, Ok(None));
            assert_eq!(check("c", "pass word").await, Ok(None));
        }
    }
}
