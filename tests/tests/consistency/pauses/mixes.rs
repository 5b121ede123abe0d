//! The workloads and the layout changes of a run.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::thread::JoinHandle;
use std::time::Duration;

use caucus_history::history::{History, Line, Type};
use caucus_tests::layout::LayoutChanger;
use caucus_tests::wait::Stopwatch;

use super::clients::{self, DIRECTORY};
use crate::client::Client;
use crate::scene::RunContext;
use crate::{NODES, etcd_watchers, leases, nodes, readers, registers, spawn, znodes};

/// The number of successful responses that a run needs of each kind.
const RESPONSES_MIN: usize = 3;
/// The time between the changes of a mix without moves.
const CHANGE_INTERVAL: Duration = Duration::from_secs(2);

/// The narrow mixes concentrate the pauses on less code, and leave some groups or feeds idle, which a mix of all
/// workloads never does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkloadMix {
    All,
    Watches,
    Znodes,
    Listings,
    Followers,
}

impl WorkloadMix {
    /// Returns the mix and the number of nodes. A single node completes several times as many changes.
    pub(super) fn of_seed(seed: u64) -> (WorkloadMix, u32) {
        // The even seed of each pair pauses at rare sites, and the odd one at frequent sites.
        let pairs = [
            [Self::All, Self::Listings],
            [Self::Watches, Self::Listings],
            [Self::Znodes, Self::Znodes],
            [Self::Followers, Self::Listings],
            [Self::Watches, Self::All],
        ];
        let mix = pairs.as_flattened()[(seed % 10) as usize];
        let is_replicated = matches!(mix, Self::All | Self::Followers) || seed / 10 % 4 == 3;
        (mix, if is_replicated { NODES } else { 1 })
    }

    fn includes(self, part: WorkloadMix) -> bool {
        self == Self::All || self == part
    }

    /// `residents` has a directory of each group.
    pub(super) fn start_actors(
        self,
        scene: &Arc<RunContext>,
        residents: &[String],
    ) -> Vec<JoinHandle<()>> {
        type Workload = fn(&RunContext, u64, &[String]);
        let znodes: Workload = |scene, _, _| znodes::play(scene);
        let workloads: Vec<(Workload, u64)> = match self {
            Self::All => vec![
                (|scene, number, _| registers::play(scene, number), 1),
                (|scene, number, _| leases::play(scene, number), 2),
                (|scene, _, _| readers::play(scene), 1),
                (znodes, 1),
                (clients::put, 1),
                (clients::transact, 1),
                (clients::list, 1),
                (clients::resume_watch, 2),
            ],
            Self::Watches => vec![
                (clients::put, 1),
                (clients::put_elsewhere, 1),
                (clients::watch_idle_key, residents.len() as u64),
                (clients::resume_watch, 12),
            ],
            Self::Followers => vec![(clients::put_slowly, 1), (clients::list_serializably, 3)],
            Self::Znodes => vec![(znodes, 1)],
            Self::Listings => vec![(clients::contend, 1)],
        };
        let mut actors = Vec::new();
        for (play, count) in workloads {
            for number in 0..count {
                let residents = residents.to_vec();
                actors.push(spawn(scene, move |scene| play(scene, number, &residents)));
            }
        }
        actors
    }

    /// Starts the watchers that run up to the revision in `until`.
    pub(super) fn start_watchers(
        self,
        scene: &Arc<RunContext>,
        until: &Arc<AtomicU64>,
    ) -> Vec<JoinHandle<()>> {
        let until = Arc::clone(until);
        let start = || spawn(scene, move |scene| etcd_watchers::watch(scene, &until));
        Vec::from_iter((self == Self::All).then(start))
    }

    /// Completes each of the mix's changes once.
    pub(super) fn change_layout(
        self,
        scene: &RunContext,
        layout: &mut LayoutChanger<'_>,
        residents: &[String],
    ) {
        if self.includes(Self::Znodes) {
            let mut client = Client::new(scene, 0);
            let write = |it: &String| clients::write(scene, &mut client, &[format!("{it}z")]);
            let write_to_all = || residents.iter().for_each(write);
            znodes::around_move(scene, write_to_all, || layout.move_vnode(nodes::PREFIX));
        }
        if matches!(self, Self::Listings | Self::Followers) {
            let begun = Stopwatch::start();
            layout.await_condition("the next change", || begun.elapsed() >= CHANGE_INTERVAL);
        }
        if self.includes(Self::Watches) {
            let moves = if self == Self::All { 1 } else { 5 };
            (0..moves).for_each(|_| layout.move_vnode(DIRECTORY));
            layout.split(DIRECTORY, "t1");
            layout.merge(DIRECTORY);
        }
        if self.includes(Self::Listings) {
            readers::around_rule(scene, |directory| layout.set_rule(directory));
        }
        if self.includes(Self::Followers) {
            layout.transfer_leader();
        }
    }

    /// Returns the kinds of request that have not succeeded often enough.
    pub(super) fn missing_responses(self, history: &History) -> Vec<&'static str> {
        let mut missing = Vec::new();
        let mut require = |part, what, f, is_counted: fn(&Line) -> bool| {
            let lines = history.of(f).filter(|line| line.kind == Type::Ok);
            if self.includes(part) && lines.filter(|it| is_counted(it)).count() < RESPONSES_MIN {
                missing.push(what);
            }
        };
        require(self, "puts", "txn", |it| {
            it.value[0][0] == "w" && it.value[1].is_null()
        });
        require(
            Self::Listings,
            "cross-group transactions",
            "txn",
            clients::spans_groups,
        );
        require(Self::Listings, "listings", "list", |it| {
            it.value["directory"] == true
        });
        require(Self::Watches, "resumed watches", "watch", |it| {
            it.value["resumed"] == true && it.value["events"][0].is_array()
        });
        require(Self::Znodes, "znode reads", "znode", |it| {
            !it.value["children"].is_null()
        });
        require(Self::Followers, "serializable listings", "list", |it| {
            it.value["near"] == true
        });
        require(Self::All, "serializable reads", "txn", |it| it.stale);
        require(Self::All, "leased writes", "lessee", |it| {
            it.value["do"] == "attach"
        });
        if self.includes(Self::Znodes) && !znodes::made_progress(history) {
            missing.push("znode watches");
        }
        missing
    }
}
