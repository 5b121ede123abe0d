//! The steady loads. Their own requests have the same bound as the probes.

use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use clap::ValueEnum;
use tokio::time::{Duration, sleep};

use super::leases::{self, EXPIRING_FENCE, REVOKED_FENCE, leased};
use super::prober::{ProbeScript, Prober, ROOT, probe};
use super::reads::listing;
use super::recipes;
use crate::scene::put;

/// The interval between uncontended transactions. It is shorter than a round of replication, so their locks overlap. The
/// requests of closed loops would gather in one batch, and leave gaps.
const TXN_INTERVAL: Duration = Duration::from_millis(25);
/// The number of keys per directory that uncontended transactions use in turn.
const TXN_KEYS: usize = 100;
const LEASE_INTERVAL: Duration = Duration::from_millis(100);
/// The number of keys that each client of large listings adds.
const LISTED_KEYS: usize = 100;
/// A key that always exists.
const TAKEN: &str = "taken";

/// Creates the keys, the lease and the recipes that the loads and the probes share.
pub(super) const PREPARE: ProbeScript = |client| Box::pin(prepare(client));

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SteadyLoad {
    /// Cross-group transactions commit on separate keys
    Committing,
    /// Those transactions also attach their keys to one lease
    Attaching,
    /// Transactions over three groups fail their comparison, on separate keys
    Aborting,
    /// Transactions commit on the same two keys
    Contended,
    /// Transactions fail their comparison on the same keys
    ContendedAborting,
    /// A long queue of contended transactions compares leased keys
    Fenced,
    /// Leases with keys in two groups expire continuously
    ShortLeases,
    /// Clients contend for a configuration path, a consumer, a lock, a counter and a service instance
    Recipes,
    /// Clients list all keys
    Listings,
}

impl SteadyLoad {
    pub(super) fn draw(random: &mut fastrand::Rng) -> SteadyLoad {
        let all = SteadyLoad::value_variants();
        all[random.usize(..all.len())]
    }

    pub(crate) fn name(self) -> String {
        let value = self.to_possible_value().expect("every load has a name");
        value.get_name().to_owned()
    }

    /// Returns the time that the queued requests of the load need.
    pub(super) fn backlog_ms(self) -> u64 {
        match self {
            Self::Committing
            | Self::Attaching
            | Self::Aborting
            | Self::ShortLeases
            | Self::Listings => 0,
            Self::Contended | Self::ContendedAborting => 1000,
            // This backlog exceeds the timeouts of internal attempts, so a retry that loses its place never succeeds.
            Self::Fenced | Self::Recipes => 3000,
        }
    }

    pub(super) fn has_lock_queue(self) -> bool {
        matches!(
            self,
            Self::Contended | Self::ContendedAborting | Self::Fenced
        )
    }

    /// Returns the initial number of clients.
    pub(super) fn clients(self) -> usize {
        match self {
            Self::Committing | Self::Attaching | Self::Aborting | Self::ShortLeases => 1,
            Self::Contended | Self::ContendedAborting | Self::Fenced | Self::Listings => 5,
            Self::Recipes => recipes::CONTENDERS,
        }
    }

    /// Runs one client forever.
    pub(super) async fn play(self, client: Prober, number: usize) {
        for round in 0..usize::MAX {
            let outcome = match self {
                Self::Committing | Self::Attaching | Self::Aborting => {
                    tokio::spawn(self.transact(client.clone(), round % TXN_KEYS));
                    sleep(TXN_INTERVAL).await;
                    continue;
                }
                Self::ShortLeases => {
                    tokio::spawn(leases::abandon(client.clone(), round));
                    sleep(LEASE_INTERVAL).await;
                    continue;
                }
                Self::Contended | Self::ContendedAborting | Self::Fenced => {
                    self.transact(client.clone(), 0).await
                }
                Self::Recipes => recipes::contend(&client, number).await,
                Self::Listings if round == 0 => fill(&client, number).await,
                Self::Listings => probe!(client.list(&listing(ROOT.into()), Revision(0))).map(drop),
            };
            if outcome.is_none() {
                // A request that fails at once must not stop the simulated clock.
                sleep(TXN_INTERVAL).await;
            }
        }
    }

    async fn transact(self, client: Prober, key: usize) -> Option<()> {
        let txn = self.transaction(&client, &format!("k{key:02}"));
        client.transact("Router::txn", txn).await
    }

    fn transaction(self, client: &Prober, name: &str) -> TxnBuilder {
        let lease = if self == Self::Attaching {
            client.lease
        } else {
            0
        };
        let write = |txn: TxnBuilder| {
            let txn = txn.put(&client.key(0, name), put(1));
            txn.put(&client.key(1, name), leased(lease))
        };
        let txn = write(TxnBuilder::new());
        if matches!(self, Self::Aborting | Self::ContendedAborting) {
            txn.if_created(&client.key(2, TAKEN), 0)
        } else if self == Self::Fenced {
            // Both branches write, so that the backlog does not depend on the fences.
            let txn = txn.if_there(&client.key(1, EXPIRING_FENCE));
            write(txn.if_there(&client.key(1, REVOKED_FENCE)).otherwise())
        } else {
            txn
        }
    }
}

async fn prepare(client: Prober) -> Option<()> {
    probe!(client.grant_to(None, Some(client.lease), 86_400, None))?;
    let txn = TxnBuilder::new().put(&client.key(2, TAKEN), put(1));
    client.transact("Router::txn one group", txn).await?;
    recipes::prepare(&client).await
}

async fn fill(client: &Prober, number: usize) -> Option<()> {
    let mut txn = TxnBuilder::new();
    for index in 0..LISTED_KEYS {
        let key = client.key(index % 3, &format!("listed-{number}-{index}"));
        txn = txn.put(&key, put(1));
    }
    client.transact("Router::txn", txn).await
}
