//! Password hashing. It is slow by design, so it runs on blocking threads.
//!
//! New hashes use Argon2. Users that were imported from etcd keep their bcrypt hashes until their passwords change.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};

use argon2::{Argon2, Params, PasswordHash, PasswordHasher as _, PasswordVerifier as _};
use aws_lc_rs::{hmac, rand};
use caucus_accounts::Accounts;
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_sync::Mutex;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

/// The maximum number of concurrent hashes. Each uses one core and 19 MiB for tens of milliseconds.
const CONCURRENCY_MAX: usize = 2;
/// The maximum number of running and queued hashes. Checks of identical credentials share one of these places.
const WAITING_MAX: usize = 256;
/// The maximum number of checks that wait for a hash or for a place. Each full KiB of credentials counts as another check.
const CALLERS_MAX: usize = 32_768;
/// The capacity of the cache of verified passwords.
const REMEMBERED_MAX: usize = 10_000;
/// The maximum password length.
pub(crate) const PASSWORD_BYTES_MAX: usize = 1024;
/// bcrypt ignores the bytes of a password beyond this length.
const BCRYPT_BYTES_MAX: usize = 72;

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

/// The HMAC of a name and a password, with the versions of that user's current and old password.
type CredentialsId = ([u8; 32], [Option<u64>; 2]);
type PasswordCheck = BoxFuture<'static, Result<Option<u64>, HashQueueFull>>;

#[derive(Debug)]
pub(crate) struct Passwords {
    turns: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    callers: Semaphore,
    /// The checks that have a place. A check keeps its place until it ends, or until its last caller leaves.
    pending: Mutex<HashMap<CredentialsId, WeakShared<PasswordCheck>>>,
    /// Verified passwords, as an HMAC under the cluster's secret, with their password version. The cache saves a hash
    /// per request for clients that always send a password.
    verified: Arc<Mutex<HashMap<[u8; 32], u64>>>,
}

impl Default for Passwords {
    fn default() -> Passwords {
        Passwords {
            turns: Arc::new(Semaphore::new(CONCURRENCY_MAX)),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            callers: Semaphore::new(CALLERS_MAX),
            pending: Mutex::new(HashMap::new()),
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
            let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
            hash.expect("the default Argon2 parameters are valid")
                .to_string()
        })
        .await
    }

    /// Whether a password is exactly the one that a hash was made from.
    pub(crate) async fn is_same(&self, hash: &str, password: &str) -> Result<bool, HashQueueFull> {
        let is_truncated = hash.starts_with("$2") && password.len() >= BCRYPT_BYTES_MAX;
        if is_truncated || password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let (hash, password) = (hash.to_owned(), password.to_owned());
        self.compute(move || verify(&hash, &password)).await
    }

    /// Verifies a password against the user's current and old one. Returns its version, or `None` if the user or the password
    /// is wrong.
    ///
    /// If the queue is full, the check waits for a place until `wait_until`, or fails at once without that time.
    pub(crate) async fn check(
        &self,
        accounts: &Accounts,
        (name, password): (&str, &str),
        now_s: u64,
        wait_until: Option<Instant>,
    ) -> Result<Option<u64>, HashQueueFull> {
        let user = accounts.user(name);
        let mut valid = user.into_iter().flat_map(|user| user.passwords(now_s));
        let valid = [valid.next(), valid.next()];
        let versions = valid.map(|valid| Some(valid?.since));
        let id = (mark(accounts, name, password), versions);
        if let Some(since) = remembered(&self.verified(), id) {
            return Ok(Some(since));
        }
        let weight = u32::try_from(1 + (name.len() + password.len()) / 1024).unwrap_or(u32::MAX);
        let caller = self.callers.try_acquire_many(weight);
        let _caller = caller.map_err(|_| shed(ShedCause::Full))?;
        let joined = self.pending().get(&id).and_then(WeakShared::upgrade);
        if let Some(check) = joined {
            return check.await;
        }
        let place = self.place(wait_until).await;
        // An identical check may have ended during the wait.
        if let Some(since) = remembered(&self.verified(), id) {
            return Ok(Some(since));
        }
        let hashes = valid.iter().flatten().map(|valid| valid.hash.to_owned());
        self.join_or_start(id, place, hashes.collect(), password.to_owned())?
            .await
    }

    /// Returns the pending check of these credentials, or else starts one in `place`.
    fn join_or_start(
        &self,
        id: CredentialsId,
        place: Result<OwnedSemaphorePermit, ShedCause>,
        hashes: Vec<String>,
        password: String,
    ) -> Result<Shared<PasswordCheck>, HashQueueFull> {
        let mut pending = self.pending();
        if let Some(check) = pending.get(&id).and_then(WeakShared::upgrade) {
            return Ok(check);
        }
        let place = place.map_err(shed)?;
        let cache = self.verified.clone();
        // The cache is used within the turn, so a retry finds the result of an abandoned check.
        let work = move || {
            let lock = || cache.lock().expect("the mutex is not poisoned");
            if let Some(since) = remembered(&lock(), id) {
                return Some(since);
            }
            if hashes.is_empty() {
                std::hint::black_box(verify(DUMMY_HASH, &password));
            }
            let (mark, versions) = id;
            let since = versions[hashes.iter().position(|hash| verify(hash, &password))?]?;
            let mut verified = lock();
            if verified.len() >= REMEMBERED_MAX {
                verified.clear();
            }
            verified.insert(mark, since);
            Some(since)
        };
        let check = run_in_turn(self.turns.clone(), place, work)
            .boxed()
            .shared();
        pending.retain(|_, check| check.upgrade().is_some());
        pending.extend(check.downgrade().map(|weak| (id, weak)));
        Ok(check)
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
        let place = self.place(None).await.map_err(shed)?;
        run_in_turn(self.turns.clone(), place, work).await
    }

    /// Takes a place in the queue. Callers that wait receive their places in arrival order.
    async fn place(&self, wait_until: Option<Instant>) -> Result<OwnedSemaphorePermit, ShedCause> {
        let places = self.waiting.clone();
        let Some(deadline) = wait_until else {
            return places.try_acquire_owned().map_err(|_| ShedCause::Full);
        };
        let place = timeout_at(deadline, places.acquire_owned()).await;
        place.ok().and_then(Result::ok).ok_or(ShedCause::Expired)
    }

    fn pending(&self) -> MutexGuard<'_, HashMap<CredentialsId, WeakShared<PasswordCheck>>> {
        self.pending.lock().expect("the mutex is not poisoned")
    }

    fn verified(&self) -> MutexGuard<'_, HashMap<[u8; 32], u64>> {
        self.verified.lock().expect("the mutex is not poisoned")
    }
}

/// Returns the version of a password that was verified before, if that version is still valid.
fn remembered(verified: &HashMap<[u8; 32], u64>, (mark, versions): CredentialsId) -> Option<u64> {
    let since = verified.get(&mark).copied();
    since.filter(|_| versions.contains(&since))
}

/// Waits for a turn, and runs blocking work on another thread.
async fn run_in_turn<T: Send + 'static>(
    turns: Arc<Semaphore>,
    _place: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, HashQueueFull> {
    let queued = Instant::now();
    let turn = turns.acquire_owned().await.map_err(|_| HashQueueFull)?;
    RequestQueue::Password.record_delay(queued.elapsed());
    let done = spawn_blocking(move || {
        // Hold the permit until the work finishes, even if the caller is cancelled.
        let _turn = turn;
        work()
    });
    done.await.map_err(|_| HashQueueFull)
}

fn shed(cause: ShedCause) -> HashQueueFull {
    RequestQueue::Password.count_shed(cause);
    HashQueueFull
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
    let checked = Argon2::default().verify_password(password.as_bytes(), hash);
    checked.is_ok()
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
    use std::time::Duration;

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
    async fn a_password_that_bcrypt_truncates_counts_as_new() {
        let passwords = Passwords::default();
        for (stored, requested, expected) in [
            ("a".to_owned(), "a".to_owned(), true),
            ("a".to_owned(), "b".to_owned(), false),
            ("a".repeat(80), "a".repeat(81), false),
        ] {
            let accounts = accounts_with(&stored, &[]);
            let hash = &accounts.user("a").unwrap().password;
            assert_eq!(passwords.is_same(hash, &requested).await, Ok(expected));
        }
    }

    /// Returns accounts in which the user `a` has this password. Each of `earlier_users` raises the password's version.
    fn accounts_with(password: &str, earlier_users: &[&str]) -> Accounts {
        let hash = bcrypt::hash_with_salt(password, 4, [7; 16]).expect("the cost is valid");
        let mut accounts = Accounts::default();
        for name in earlier_users.iter().copied().chain(["a"]) {
            let (name, password) = (
                name.to_owned(),
                hash.format_for_version(bcrypt::Version::TwoA),
            );
            let change = Change::AddUser(NewUser { name, password });
            accounts.apply(change).expect("the user is new");
        }
        accounts
    }

    /// Polls a check once, and requires that it waits.
    fn waiting<F: Future>(check: F) -> impl Future<Output = F::Output> {
        let mut check = Box::pin(tokio::task::coop::unconstrained(check));
        assert!(check.as_mut().now_or_never().is_none());
        check
    }

    #[tokio::test]
    async fn identical_credentials_share_a_place_that_outlasts_its_first_caller() {
        let (passwords, accounts) = (Passwords::default(), accounts_with("right", &[]));
        let changed = accounts_with("other", &["b"]);
        let turns = passwords.turns.acquire_many(CONCURRENCY_MAX as u32).await;
        let first = waiting(passwords.check(&accounts, ("a", "right"), 0, None));
        let cases = [
            (&accounts, "right", Some(1)),
            (&accounts, "wrong", None),
            (&changed, "right", None),
        ];
        let mut crowd = Vec::new();
        for (accounts, password, expected) in cases.repeat(2 * WAITING_MAX) {
            crowd.push((
                waiting(passwords.check(accounts, ("a", password), 0, None)),
                expected,
            ));
        }
        drop(first);
        assert_eq!(passwords.waiting.available_permits(), WAITING_MAX - 3);
        drop(turns);
        for (check, expected) in crowd {
            assert_eq!(check.await, Ok(expected));
        }
        assert_eq!(passwords.waiting.available_permits(), WAITING_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_waits_for_a_place_until_its_deadline() {
        let (passwords, accounts) = (Passwords::default(), accounts_with("right", &[]));
        let check = |wait_until| passwords.check(&accounts, ("a", "right"), 0, wait_until);
        let places = passwords.waiting.acquire_many(WAITING_MAX as u32).await;
        let (begun, second) = (Instant::now(), Duration::from_secs(1));
        assert_eq!(check(None).now_or_never(), Some(Err(HashQueueFull)));
        let patient = waiting(check(Some(begun + 60 * second)));
        assert_eq!(check(Some(begun + second)).await, Err(HashQueueFull));
        assert_eq!(begun.elapsed().as_secs(), 1);
        drop(places);
        assert_eq!(patient.await, Ok(Some(1)));
    }

    #[tokio::test]
    async fn abandoned_and_waiting_checks_have_bounded_state() {
        let (passwords, accounts) = (Passwords::default(), accounts_with("right", &[]));
        let _turns = passwords.turns.acquire_many(CONCURRENCY_MAX as u32).await;
        for guess in 0..2 * WAITING_MAX {
            drop(waiting(passwords.check(
                &accounts,
                ("a", &guess.to_string()),
                0,
                None,
            )));
        }
        assert_eq!(passwords.pending().len(), 1);
        assert_eq!(passwords.waiting.available_permits(), WAITING_MAX);

        let _others = passwords
            .callers
            .try_acquire_many(CALLERS_MAX as u32 - 2)
            .unwrap();
        let (long, until) = ("x".repeat(1024), Instant::now() + Duration::from_secs(60));
        let _last = waiting(passwords.check(&accounts, ("a", &long), 0, Some(until)));
        let refused = passwords.check(&accounts, ("a", "right"), 0, Some(until));
        assert_eq!(refused.now_or_never(), Some(Err(HashQueueFull)));
    }

    #[tokio::test]
    async fn a_queued_check_uses_the_result_of_an_earlier_one() {
        let (passwords, mut accounts) = (Passwords::default(), Accounts::default());
        // No password matches this hash, so only the cache can accept one.
        let (name, password) = ("a".to_owned(), DUMMY_HASH.to_owned());
        let change = Change::AddUser(NewUser { name, password });
        accounts.apply(change).expect("the user is new");
        let turns = passwords.turns.acquire_many(CONCURRENCY_MAX as u32).await;
        let mut queued = Box::pin(passwords.check(&accounts, ("a", "word"), 0, None));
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
        _ = futures::FutureExt::now_or_never(passwords.check(
            &accounts,
            ("a", "pass word"),
            0,
            None,
        ));
        drop(passwords.turns.acquire_many(CONCURRENCY_MAX as u32).await);
        assert_eq!(passwords.verified().drain().count(), 1);
        // The second iteration hits the cache.
        for _ in 0..2 {
            let check = |name, password| passwords.check(&accounts, (name, password), 0, None);
            assert_eq!(check("a", "pass word").await, Ok(Some(1)));
            assert_eq!(check("a", "pass wor").await, Ok(None));
            assert_eq!(check("b", "").await, Ok(None));
            assert_eq!(check("c", "pass word").await, Ok(None));
        }
    }
}
