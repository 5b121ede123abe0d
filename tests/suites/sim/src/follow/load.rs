//! The clients and the faults of the source. The clients write whenever no fence rejects them, even after a promotion.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use caucus_planted::NameProfile;

use super::bank::{ACCOUNTS, BankTransfer, OPENING_BALANCE, balances, set_balance};
use super::link::SourceSide;
use super::store::{EtcdModel, ModelWrite};
use crate::plan::SimPlan;

/// The time for which a client renews its lease, in ms. Most leases outlive their TTL.
const LEASE_LIFE_MS: Range<u64> = 500..15_000;
const LEASE_KEYS: u64 = 3;
/// The sizes of the values that a group stores separately from their keys.
const LARGE_BYTES: Range<usize> = 1100..6000;
const LARGE_KEYS: u8 = 4;
const FAULT_GAP_MS: Range<u64> = 2000..12_000;
const OUTAGE_MS: Range<u64> = 300..4000;

pub(super) struct SourceLoad {
    random: fastrand::Rng,
    /// The maximum pause between two writes, in ms.
    pause_max: u64,
    next_write: u64,
    next_fault: u64,
    /// The time at which each lease ends, and its ID.
    lease_ends: BTreeSet<(u64, u64)>,
    large_keys: Vec<Bytes>,
}

/// Returns the keys of the large values. The eighth awkward key has the maximum length.
fn large_keys(plan: &SimPlan) -> Vec<Bytes> {
    const PREFIX: &[u8] = b"/large/";
    if !plan.has_awkward_names {
        let key = |number: u8| Bytes::from(format!("/large/{number}/value"));
        return (0..LARGE_KEYS).map(key).collect();
    }
    let profile = NameProfile::KEY.bytes_max(4096 - PREFIX.len());
    let key = |name: Vec<u8>| Bytes::from([PREFIX, &name[..]].concat());
    profile.names(plan.seed, 8).into_iter().map(key).collect()
}

impl SourceLoad {
    /// Opens the accounts, and writes a history for the first copy to find.
    pub(super) fn new(
        plan: &SimPlan,
        store: &mut EtcdModel,
        mut random: fastrand::Rng,
    ) -> SourceLoad {
        let accounts = (0..ACCOUNTS).map(|number| set_balance(number, OPENING_BALANCE));
        store.write(accounts.collect());
        let mut load = SourceLoad {
            pause_max: random.u64(100..500),
            next_write: 0,
            next_fault: random.u64(FAULT_GAP_MS),
            lease_ends: BTreeSet::new(),
            large_keys: large_keys(plan),
            random,
        };
        for _ in 0..load.random.u8(0..40) {
            load.write_once(store, 0);
        }
        load
    }

    /// Performs the next write if it is due.
    pub(super) fn write(&mut self, store: &mut EtcdModel, now: u64) {
        if now < self.next_write || store.is_fenced() {
            return;
        }
        self.next_write = now + self.random.u64(0..self.pause_max);
        self.lease_ends
            .retain(|(end, lease)| *end > now || !store.revoke(*lease));
        self.write_once(store, now);
    }

    fn write_once(&mut self, store: &mut EtcdModel, now: u64) {
        let writes = match self.random.u8(0..20) {
            0 => self.grant(store, now),
            1..=3 => vec![self.large_value()],
            _ => {
                let BankTransfer { from, to, amount } = BankTransfer::draw(&mut self.random);
                let before = balances(store.keys()).expect("the source has all accounts");
                vec![
                    set_balance(from, before[from] - amount),
                    set_balance(to, before[to] + amount),
                ]
            }
        };
        store.write(writes);
    }

    /// Grants a lease, and returns the writes of its keys in several directories.
    fn grant(&mut self, store: &mut EtcdModel, now: u64) -> Vec<ModelWrite> {
        let lease = self.random.u64(1..1 << 63);
        store.leases.insert(lease);
        let end = now + self.random.u64(LEASE_LIFE_MS);
        self.lease_ends.insert((end, lease));
        let attach = |number: u64| -> ModelWrite {
            let key = format!("/lease/{}/{lease:x}", (lease + number) % 8);
            (key.into(), Some((Bytes::from_static(b"held"), lease)))
        };
        (0..LEASE_KEYS).map(attach).collect()
    }

    fn large_value(&mut self) -> ModelWrite {
        let number = self.random.u8(0..self.large_keys.len() as u8);
        let key = self.large_keys[usize::from(number)].clone();
        let mut value = vec![0; self.random.usize(LARGE_BYTES)];
        self.random.fill(&mut value);
        let is_put = self.random.u8(0..4) > 0;
        (key, is_put.then(|| (value.into(), 0)))
    }

    /// Starts or ends an outage, or compacts the history, if that is due. Returns the name of a new fault.
    pub(super) fn disturb(&mut self, side: &mut SourceSide, now: u64) -> Option<&'static str> {
        if now < self.next_fault {
            return None;
        }
        let was_unreachable = std::mem::take(&mut side.is_unreachable);
        if !was_unreachable && self.random.bool() {
            side.is_unreachable = true;
            self.next_fault = now + self.random.u64(OUTAGE_MS);
            return Some("source-outage");
        }
        self.next_fault = now + self.random.u64(FAULT_GAP_MS);
        // After an outage, a compaction often passes the frontier.
        side.store.compact(self.random.u64(0..30));
        Some("source-compaction")
    }
}
