//! Scripted cases in which a node misses a change of the accounts (router/protocols/revocation.md).

use std::net::SocketAddr;
use std::sync::{Arc, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, AccountChangeError, CachedAuth, ConnectionSlot, Peer};
use caucus_accounts::{Access, Change, NewUser, Permission, PermissionRevocation, RoleBinding};
use caucus_api::WriteAction;
use caucus_api::shard::Write;
use caucus_api::txn::TxnBuilder;
use caucus_node::NodeSettings;
use caucus_ring::Revision;
use caucus_router::watch::{End, WatchSpec, WatchUpdate};
use caucus_router::{Error, LeaseError, Op, Outcome, Reason};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;

use crate::TURN;
use crate::host::{Host, ProcessHandles};
use crate::plan::SimPlan;
use crate::scene::put;
use crate::trace::Trace;
use crate::wire::{HostId, LinkConditions};
use crate::world::{SimWorld, settings};

const MINUTE: u64 = 60_000;
/// The time after which a change no longer waits for a silent node, with a margin for elections.
const SILENCE: u64 = 5000;
/// The time for which a resumed host receives nothing.
const HEAD_START: u64 = 20;
/// The timeout of a request. It outlasts the retransmissions after a pause.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Three nodes and a front.
const HOSTS: HostId = 4;
const FRONT: HostId = 3;
/// Enough directories for keys in every group.
const DIRECTORIES: usize = 12;

fn deadline() -> Instant {
    Instant::now() + TIMEOUT
}

fn others(host: HostId) -> impl Iterator<Item = HostId> {
    (0..HOSTS).filter(move |other| *other != host)
}

fn key(directory: usize, name: &str) -> Bytes {
    format!("/app/{directory}/{name}").into()
}

fn put_of(key: Bytes) -> Write {
    Write {
        key,
        action: Some(WriteAction::Put(put(""))),
        ..Write::default()
    }
}

async fn write(client: &Accessor, key: Bytes) -> Result<(), Error> {
    client.write(put_of(key), None, deadline()).await.map(drop)
}

async fn batch(client: &Accessor, op: Op) -> Result<(), Error> {
    client.batch(vec![op], deadline()).await.remove(0).map(drop)
}

/// Writes a key of every directory in one transaction.
async fn write_all(client: &Accessor, name: &str) -> Result<(), Error> {
    let add = |txn: TxnBuilder, directory| txn.put(&key(directory, name), put(""));
    let txn = (0..DIRECTORIES).fold(TxnBuilder::new(), add);
    client.execute(txn, None, deadline()).await.map(drop)
}

/// Returns the number of writes that a key has received.
async fn version(client: &Accessor, key: Bytes) -> Result<u64, Error> {
    let read = client.get(key, false, Revision(0), deadline()).await?;
    Ok(read.record.map_or(0, |record| record.version))
}

fn store_error(error: LeaseError) -> Error {
    match error {
        LeaseError::Store(error) => error,
        LeaseError::NotFound | LeaseError::Exists => panic!("{error}"),
    }
}

/// The name of a request, and its result.
type NamedResult = (&'static str, Result<(), Error>);

/// Sends a put to every directory, a transaction across groups, a batch, and the revocations of leases.
async fn try_writes(client: Accessor, leases: Vec<u64>) -> Vec<NamedResult> {
    let client = &client;
    let mut requests: Vec<(_, BoxFuture<'_, _>)> = Vec::new();
    for directory in 0..DIRECTORIES {
        requests.push(("put", write(client, key(directory, "stale")).boxed()));
    }
    requests.push(("txn", write_all(client, "stale").boxed()));
    let op = Op::Write(put_of(key(0, "stale")));
    requests.push(("batched put", batch(client, op).boxed()));
    for lease in leases {
        let revoke = client.revoke(lease, deadline());
        let revoke = revoke.map(|revoked| revoked.map(drop).map_err(store_error));
        requests.push(("revoke", revoke.boxed()));
    }
    let (names, requests): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
    names.into_iter().zip(join_all(requests).await).collect()
}

/// Reads a key in every way.
async fn try_reads(client: Accessor) -> Vec<NamedResult> {
    let key = key(0, "secret");
    let txn = TxnBuilder::new().read(&key);
    let (batched, get, global, history, txn) = tokio::join!(
        batch(&client, Op::Get { key: key.clone() }),
        client.get(key.clone(), false, Revision(0), deadline()),
        client.get_global(key.clone(), false, deadline()),
        client.history(key.clone(), u64::MAX, 10, deadline()),
        client.execute(txn, None, deadline()),
    );
    vec![
        ("batched get", batched),
        ("get", get.map(drop)),
        ("global get", global.map(drop)),
        ("history", history.map(drop)),
        ("read-only txn", txn.map(drop)),
    ]
}

/// Renews a lease, compacts the history, and creates a role.
async fn try_administration(client: Accessor, lease: u64) -> Vec<NamedResult> {
    let (renewed, compacted, changed) = tokio::join!(
        client.keep_alive(lease, deadline()),
        client.compact(client.highest(), deadline()),
        client.change_accounts(Change::AddRole("stale".to_owned()), deadline()),
    );
    let changed = changed.map(drop).map_err(|error| match error {
        AccountChangeError::Failed(error) => error,
        refusal => panic!("{refusal:?}"),
    });
    vec![
        ("keepalive", renewed.map(drop).map_err(store_error)),
        ("compaction", compacted),
        ("change of accounts", changed),
    ]
}

#[track_caller]
fn assert_denied(results: &[NamedResult]) {
    for (name, result) in results {
        let is_denied = result.as_ref().is_err_and(|error| match &error.reason {
            Reason::Denied(_) => true,
            // The denial has followed an attempt without a response.
            Reason::Unavailable(why) => error.outcome == Outcome::Unknown && why.contains("denial"),
            _ => false,
        });
        assert!(is_denied, "{name}: {result:?}");
    }
}

struct RevocationCase {
    world: SimWorld,
    _turn: MutexGuard<'static, ()>,
}

impl RevocationCase {
    /// Starts a cluster with the users `root`, `admin` (who has the role `root`), `ann` and `bob`. Authentication is disabled.
    fn new(voters: usize, replication: u32) -> RevocationCase {
        let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        crate::entropy::seed(1);
        let plan = SimPlan {
            nodes: 3,
            voters,
            groups: 3,
            fronts: 1,
            step: 2,
            link_conditions: LinkConditions {
                delay_min: 2,
                delay_max: 4,
                loss: 0,
            },
            sync_max: 1,
            rates: Vec::new(),
            log_bytes_max: 64 << 20,
            kinds: Vec::new(),
            ..SimPlan::basic(1, 0)
        };
        let mut world = SimWorld::new(plan.clone(), Trace::new(false));
        for id in 0..HOSTS {
            let mut settings: NodeSettings = settings(&plan, id);
            settings.roles.placement = id < voters;
            settings.router.timeout = TIMEOUT;
            settings.bootstrap.replication = replication;
            let program = Arc::new(|_: &ProcessHandles| ());
            world.hosts[id] = Host::new(id, world.wire.clone(), settings, program, (1, 1000, 1));
            world.hosts[id].boot();
        }
        let is_serving = |host: &Host| {
            let map = host.alive().and_then(|process| process.router.map());
            map.is_some_and(|map| {
                map.has_owners() && map.groups().iter().all(|group| group.state.can_serve())
            })
        };
        assert!(world.wait(MINUTE, |world| world.hosts.iter().all(is_serving)));
        let mut case = RevocationCase { world, _turn };
        for (user, role) in [
            ("root", "root"),
            ("admin", "root"),
            ("ann", "ann"),
            ("bob", "bob"),
        ] {
            if user == role {
                case.change(0, Change::AddRole(role.to_owned()));
                case.change(
                    0,
                    Change::Permit(Permission::below(role, b"/app/", Access::ReadWrite)),
                );
            }
            let (name, password) = (user.to_owned(), String::new());
            case.change(0, Change::AddUser(NewUser { name, password }));
            let (user, role) = (user.to_owned(), role.to_owned());
            case.change(0, Change::GrantRole(RoleBinding { user, role }));
        }
        case
    }

    fn with_authentication(voters: usize, replication: u32) -> RevocationCase {
        let mut case = RevocationCase::new(voters, replication);
        case.enable_authentication(0);
        case
    }

    fn enable_authentication(&mut self, host: HostId) {
        self.change(host, Change::EnableAuth(vec![7; 32].into()));
    }

    fn anonymous(&self, host: HostId) -> Accessor {
        let process = self.world.hosts[host].alive().expect("the host serves");
        Accessor::new(process.router, process.auth_cache, None)
    }

    fn system(&self, host: HostId) -> Accessor {
        self.anonymous(host).as_system()
    }

    fn sign_in(&mut self, host: HostId, user: &'static str) -> Accessor {
        let anonymous = self.anonymous(host);
        self.call(host, async move {
            let peer = Peer {
                address: SocketAddr::from(([127, 0, 0, 1], 1)),
                certificate: None,
                is_encrypted: false,
                seen: CachedAuth::default(),
                slot: ConnectionSlot::default(),
            };
            let signed_in = anonymous.sign_in_with_kerberos((user, &peer), deadline());
            signed_in.await.unwrap().expect("the user exists")
        })
    }

    /// Starts a task in a host's process. On a paused host, the task runs first when the host resumes.
    fn start<T: Send + 'static>(
        &self,
        host: HostId,
        task: impl Future<Output = T> + Send + 'static,
    ) -> mpsc::Receiver<T> {
        let (sender, result) = mpsc::channel();
        self.world.hosts[host].spawn(async move { _ = sender.send(task.await) });
        result
    }

    #[track_caller]
    fn finish<T>(&mut self, result: &mpsc::Receiver<T>) -> T {
        let end = self.world.now + MINUTE;
        loop {
            if let Ok(result) = result.try_recv() {
                return result;
            }
            assert!(self.world.now < end, "the task did not finish");
            self.world.step();
        }
    }

    #[track_caller]
    fn call<T: Send + 'static>(
        &mut self,
        host: HostId,
        task: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let result = self.start(host, task);
        self.finish(&result)
    }

    fn change(&mut self, host: HostId, change: Change) {
        let system = self.system(host);
        self.call(host, async move {
            system.change_accounts(change, deadline()).await
        })
        .unwrap();
    }

    fn write_secret(&mut self, host: HostId) {
        let system = self.system(host);
        self.call(host, async move { write(&system, key(0, "secret")).await })
            .unwrap();
    }

    /// Grants enough leases for one in every group.
    fn grant_leases(&mut self, host: HostId, client: &Accessor) -> Vec<u64> {
        let client = client.clone();
        self.call(host, async move {
            let grants = (0..DIRECTORIES).map(|_| client.grant(None, 600, None, deadline()));
            let granted = join_all(grants).await.into_iter();
            granted.map(|granted| granted.unwrap().id).collect()
        })
    }

    /// Returns the end of a watch of the secret, or `None` for an event.
    fn watch_secret(&mut self, host: HostId, client: &Accessor) -> mpsc::Receiver<Option<End>> {
        let client = client.clone();
        let mut watches = self.call(host, async move {
            let spec = WatchSpec {
                start: key(0, "secret"),
                ..WatchSpec::default()
            };
            let mut watches = client.watches();
            watches.open(1, &spec, deadline()).await.unwrap();
            watches
        });
        self.start(host, async move {
            loop {
                match watches.next().await.update {
                    WatchUpdate::Events { events, .. } if events.is_empty() => {}
                    WatchUpdate::Events { .. } => return None,
                    WatchUpdate::Ended(end) => return Some(end),
                }
            }
        })
    }

    /// Pauses a host, and holds back the traffic to it.
    fn pause(&mut self, host: HostId) {
        self.world.hosts[host].is_paused = true;
        let inbound = others(host).map(|other| (other, host));
        self.world.wire.cut_all(&Vec::from_iter(inbound));
        self.world.wait(SILENCE, |_| false);
    }

    /// Resumes a host that has missed a change of `informed`. It admits and sends its requests before it receives anything.
    fn resume(&mut self, host: HostId, informed: HostId) {
        self.world.hosts[host].is_paused = false;
        self.world.wait(HEAD_START, |_| false);
        let cache = |host: HostId| self.world.hosts[host].alive().unwrap().auth_cache;
        assert!(cache(host).enforced() < cache(informed).enforced() && !cache(host).is_behind());
        others(host).for_each(|other| self.world.wire.heal(other, host));
    }

    fn assert_no_stale_write(&mut self, host: HostId) {
        for directory in 0..DIRECTORIES {
            let system = self.system(host);
            let writes = self.call(host, async move {
                version(&system, key(directory, "stale")).await
            });
            assert_eq!(writes, Ok(0));
        }
    }
}

/// The paused host is in turn the placement leader, the leader of the secret's group, a follower and a plain router.
#[test]
fn a_deleted_user_has_no_access_through_a_paused_node() {
    for paused in 0..HOSTS {
        let mut case = RevocationCase::with_authentication(3, 3);
        let other = (paused + 1) % HOSTS;
        let (admin, bob) = (case.sign_in(paused, "admin"), case.sign_in(paused, "bob"));
        let mut leases = case.grant_leases(paused, &admin);
        let watch = case.watch_secret(paused, &admin);
        let other_watch = case.watch_secret(paused, &bob);
        case.pause(paused);
        case.change(other, Change::DeleteUser("admin".to_owned()));
        case.write_secret(other);
        let renewed = leases.pop().unwrap();
        let requests = [
            case.start(paused, try_reads(admin.clone())),
            case.start(paused, try_writes(admin.clone(), leases)),
            case.start(paused, try_administration(admin, renewed)),
        ];
        let allowed = case.start(paused, async move {
            write_all(&bob, "own").await?;
            version(&bob, key(0, "own")).await
        });
        case.resume(paused, other);
        for results in &requests {
            assert_denied(&case.finish(results));
        }
        assert!(matches!(case.finish(&watch), Some(End::Denied(_))));
        assert_eq!(case.finish(&other_watch), None);
        assert_eq!(case.finish(&allowed), Ok(1));
        case.assert_no_stale_write(other);
    }
}

#[test]
fn enabled_authentication_and_revoked_permissions_apply_on_a_paused_node() {
    let mut case = RevocationCase::new(3, 3);
    for is_anonymous in [true, false] {
        let client = if is_anonymous {
            case.anonymous(1)
        } else {
            case.sign_in(1, "ann")
        };
        case.pause(1);
        if is_anonymous {
            case.enable_authentication(FRONT);
        } else {
            let Permission {
                role,
                key,
                range_end,
                ..
            } = Permission::below("ann", b"/app/", Access::ReadWrite);
            case.change(
                FRONT,
                Change::Forbid(PermissionRevocation {
                    role,
                    key,
                    range_end,
                }),
            );
        }
        case.write_secret(FRONT);
        let reads = case.start(1, try_reads(client.clone()));
        let writes = case.start(1, try_writes(client, Vec::new()));
        case.resume(1, FRONT);
        assert_denied(&case.finish(&reads));
        assert_denied(&case.finish(&writes));
        case.assert_no_stale_write(FRONT);
    }
}

/// No other replica can inform the leader, so only the oracle's response does.
#[test]
fn a_paused_leader_without_followers_rejects_a_deleted_users_writes() {
    let mut case = RevocationCase::with_authentication(1, 1);
    let admin = case.sign_in(1, "admin");
    let leases = case.grant_leases(1, &admin);
    case.pause(1);
    case.change(FRONT, Change::DeleteUser("admin".to_owned()));
    let writes = case.start(1, try_writes(admin, leases));
    case.resume(1, FRONT);
    assert_denied(&case.finish(&writes));
    case.assert_no_stale_write(FRONT);
}

#[test]
fn a_paused_node_learns_of_a_deletion_without_a_placement_quorum() {
    for paused in [1, FRONT] {
        let mut case = RevocationCase::with_authentication(1, 3);
        let (ann, bob) = (case.sign_in(paused, "ann"), case.sign_in(paused, "bob"));
        case.pause(paused);
        case.change(2, Change::DeleteUser("ann".to_owned()));
        case.write_secret(2);
        case.world.hosts[0].crash(true, 0);
        let denied = case.start(paused, async move { version(&ann, key(0, "secret")).await });
        let allowed = case.start(paused, async move { version(&bob, key(0, "secret")).await });
        case.resume(paused, 2);
        assert_denied(&[("get", case.finish(&denied).map(drop))]);
        assert_eq!(case.finish(&allowed), Ok(1));
    }
}

#[test]
fn changes_of_accounts_neither_fail_nor_repeat_nor_stall_other_requests() {
    const ROUNDS: u64 = 40;
    let mut case = RevocationCase::with_authentication(3, 3);
    let clients = Vec::from_iter((0..HOSTS).map(|host| {
        let bob = case.sign_in(host, "bob");
        case.start(host, async move {
            let (name, mut slowest) = (format!("host{host}"), Duration::ZERO);
            for round in 1..=ROUNDS {
                let started = Instant::now();
                write(&bob, key(host, &name)).await.unwrap();
                let txn = TxnBuilder::new().put(&key(host, &name), put(""));
                let txn = txn.put(&key(HOSTS + host, &name), put(""));
                bob.execute(txn, None, deadline()).await.unwrap();
                assert_eq!(version(&bob, key(host, &name)).await, Ok(2 * round));
                slowest = slowest.max(started.elapsed());
            }
            slowest
        })
    }));
    for round in 0..ROUNDS {
        // The permissions of the clients' own role shrink too.
        let permission =
            Permission::below("bob", format!("/other/{round}/").as_bytes(), Access::Read);
        case.change(FRONT, Change::Permit(permission.clone()));
        let Permission {
            role,
            key,
            range_end,
            ..
        } = permission;
        case.change(
            FRONT,
            Change::Forbid(PermissionRevocation {
                role,
                key,
                range_end,
            }),
        );
    }
    for client in &clients {
        let slowest = case.finish(client);
        assert!(slowest < Duration::from_millis(500), "{slowest:?}");
    }
}

/// Each client writes until its first error, so the deletion meets transactions in every phase.
#[test]
fn a_transaction_with_an_effect_is_never_denied() {
    let mut case = RevocationCase::with_authentication(3, 3);
    let mut clients = Vec::new();
    for host in 0..HOSTS {
        let ann = case.sign_in(host, "ann");
        for directory in 0..DIRECTORIES {
            let (ann, name) = (ann.clone(), format!("host{host}"));
            let client = case.start(host, async move {
                let (first, mut successes) = (key(directory, &name), 0_u64);
                let second = key(DIRECTORIES + directory, &name);
                loop {
                    let txn = TxnBuilder::new().put(&first, put(""));
                    match ann
                        .execute(txn.put(&second, put("")), None, deadline())
                        .await
                    {
                        Ok(_) => successes += 1,
                        Err(error) => return (first, successes, error),
                    }
                }
            });
            clients.push(client);
        }
    }
    case.world.wait(200, |_| false);
    case.change(FRONT, Change::DeleteUser("ann".to_owned()));
    for client in &clients {
        let (key, successes, error) = case.finish(client);
        assert!(matches!(error.reason, Reason::Denied(_)), "{error:?}");
        let system = case.system(FRONT);
        let writes = case.call(FRONT, async move { version(&system, key).await });
        assert_eq!(writes, Ok(successes));
    }
}

#[test]
fn a_user_who_is_narrowed_to_a_prefix_is_not_denied_inside_it() {
    let mut case = RevocationCase::with_authentication(3, 3);
    let binding = |role: &str| RoleBinding {
        user: "admin".to_owned(),
        role: role.to_owned(),
    };
    case.change(0, Change::GrantRole(binding("ann")));
    let admin = case.sign_in(FRONT, "admin");
    case.pause(FRONT);
    case.change(0, Change::RevokeRole(binding("root")));
    let results = case.start(FRONT, async move {
        let first = write(&admin, key(0, "own")).await;
        (first, write(&admin, key(0, "own")).await)
    });
    case.resume(FRONT, 0);
    let (first, retry) = case.finish(&results);
    assert!(first.as_ref().is_err_and(Error::is_transient), "{first:?}");
    assert_eq!(retry, Ok(()));
}
