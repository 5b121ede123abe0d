//! Scripted cases of follower mode, in which a single node follows the model of etcd.

mod consent;
mod health;
mod relations;

use std::sync::{Arc, MutexGuard, PoisonError, mpsc};

use bytes::Bytes;
use caucus_api::placement::MoveVnodes;
use caucus_api::placement::operate::Operation;
use caucus_follow::{FollowError, FollowState, Follower, Phase, SourceKind, SourceOptions, Ticket};
use caucus_ring::GroupId;

use super::link::SimSource;
use super::store::EtcdModel;
use crate::TURN;
use crate::host::ProcessHandles;
use crate::plan::SimPlan;
use crate::scene::deadline;
use crate::trace::Trace;
use crate::world::SimWorld;

const MINUTE: u64 = 60_000;

struct FollowCase {
    world: SimWorld,
    source: SimSource,
    _turn: MutexGuard<'static, ()>,
}

fn follower(process: &ProcessHandles, source: &SimSource) -> Follower {
    let (router, accounts) = (process.router.clone(), process.auth_cache.clone());
    Follower::new(router, accounts, Arc::new(source.clone()))
}

impl FollowCase {
    /// Starts a new cluster and an empty source.
    fn new() -> FollowCase {
        let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        crate::entropy::seed(1);
        let plan = SimPlan {
            nodes: 1,
            voters: 1,
            groups: 2,
            fronts: 0,
            step: 10,
            sync_max: 1,
            rates: Vec::new(),
            log_bytes_max: 64 << 20,
            kinds: Vec::new(),
            ..SimPlan::basic(1, 0)
        };
        let source = SimSource::new(EtcdModel::new(), fastrand::Rng::with_seed(1));
        source.lock().has_faults = false;
        let (mut world, driven) = (SimWorld::new(plan, Trace::new(false)), source.clone());
        world.hosts[0].program = Arc::new(move |process: &ProcessHandles| {
            tokio::spawn(follower(process, &driven).drive(process.node));
        });
        world.hosts[0].boot();
        let mut case = FollowCase {
            world,
            source,
            _turn,
        };
        case.await_service();
        case
    }

    fn process(&self) -> ProcessHandles {
        self.world.hosts[0].alive().expect("the node serves")
    }

    fn run_for(&mut self, ms: u64) {
        let end = self.world.now + ms;
        while self.world.now < end {
            self.source.lock().advance(self.world.now);
            self.world.step();
            crate::run::look(&mut self.world);
            assert!(self.world.wrong.is_empty(), "{:?}", self.world.wrong);
        }
    }

    #[track_caller]
    fn until<T>(&mut self, mut find: impl FnMut(&mut FollowCase) -> Option<T>) -> T {
        let end = self.world.now + MINUTE;
        loop {
            if let Some(found) = find(self) {
                return found;
            }
            assert!(self.world.now < end, "the condition did not hold in time");
            self.run_for(1);
        }
    }

    fn await_service(&mut self) {
        self.until(|case| {
            let map = case.world.hosts[0].alive()?.router.map()?;
            let is_active = map.groups().iter().all(|group| group.state.can_serve());
            (map.has_owners() && is_active).then_some(())
        });
    }

    /// Runs a request in the node's process.
    fn call<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        request: impl FnOnce(Follower) -> F,
    ) -> T {
        let (sender, result) = mpsc::channel();
        let request = request(follower(&self.process(), &self.source));
        self.world.hosts[0].spawn(async move { _ = sender.send(request.await) });
        self.until(|_| result.try_recv().ok())
    }

    fn start(&mut self) -> Result<(), FollowError> {
        let options = SourceOptions {
            endpoints: vec!["model".to_owned()],
            ..SourceOptions::default()
        };
        self.call(|follower| async move { follower.start(options, false).await })
    }

    fn frontier(&mut self) -> u64 {
        self.call(|follower| async move { follower.frontier().await.unwrap() })
    }

    fn problem(&self) -> String {
        let state = follower(&self.process(), &self.source).state();
        state.problem.clone()
    }

    fn write(&self, value: &Bytes) {
        let put = (Bytes::from_static(b"/a/key"), Some((value.clone(), 0)));
        assert!(self.source.lock().store.write(vec![put]));
    }

    /// Waits until the cluster follows without a problem, and compares its keys with the source's.
    fn await_copy(&mut self) {
        let last = self.source.lock().store.revision();
        self.until(|case| {
            let state = follower(&case.process(), &case.source).state();
            let is_well = state.phase() == Phase::Following && state.problem.is_empty();
            (is_well && case.frontier() == last).then_some(())
        });
        let part = self.call(|follower| async move { follower.verify(None, Bytes::new()).await });
        assert_eq!(part.map(|it| (it.revision, it.different)), Ok((last, 0)));
    }

    /// Returns the number of the node's tasks, and of the changes of the follower's state.
    fn resources(&mut self) -> (usize, u64) {
        let accounts = self.process().auth_cache.now().clone().unwrap();
        let tasks = self.call(|_| async {
            tokio::runtime::Handle::current()
                .metrics()
                .num_alive_tasks()
        });
        (tasks, accounts.accounts().following().serial)
    }
}

#[test]
fn a_new_cluster_follows_a_new_source_after_a_restart() {
    let mut case = FollowCase::new();
    case.world.hosts[0].restart(false, u64::MAX);
    case.await_service();
    case.run_for(MINUTE);

    assert_eq!(case.frontier(), 1);
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    case.write(&Bytes::new());
    case.await_copy();
}

/// The first change of the accounts reaches the nodes up to a second late, so it must not stop the writes.
#[test]
fn a_primary_without_users_changes_its_accounts_before_it_is_demoted() {
    let ticket = Ticket {
        follower: 7,
        attempt: 1,
        promotions: 1,
        ..Ticket::default()
    };
    let phases = FollowCase::new().call(|follower| async move {
        let changed = follower.wait_for(|state| *state != FollowState::default());
        let successor = SourceOptions::default();
        let (first, demoted) = tokio::join!(changed, follower.demote(&ticket, &successor));
        demoted.map(|_| [first.phase(), follower.state().phase()])
    });
    assert_eq!(phases, Ok([Phase::Primary, Phase::Demoted]));
}

#[test]
fn an_aborted_promotion_leaves_no_rival() {
    let ticket = Ticket {
        follower: 7,
        attempt: 1,
        promotions: 1,
        ..Ticket::default()
    };
    let successor = SourceOptions {
        kind: SourceKind::Caucus.into(),
        endpoints: vec!["standby".to_owned()],
        ..SourceOptions::default()
    };
    let (rivals, state) = FollowCase::new().call(|follower| async move {
        follower.demote(&ticket, &successor).await.unwrap();
        let rivals = follower.state().rivals.len();
        follower.reinstate(&ticket).await.unwrap();
        (
            rivals,
            follower.wait_for(|it| it.phase() == Phase::Primary).await,
        )
    });
    assert_eq!(rivals, 1);
    assert!(state.rivals.is_empty() && state.source.is_none());
}

/// A move takes a revision. The cluster is still behind the source, but its oracle has reserved revisions beyond it.
#[test]
fn a_cluster_that_has_used_revisions_is_refused_with_the_remedy() {
    let mut case = FollowCase::new();
    (0..30).for_each(|_| case.write(&Bytes::new()));
    let router = case.process().router;
    let map = router.map().unwrap();
    let vnode = map.ring().iter().find(|it| map.owner(*it) == GroupId(1));
    let vnode = vnode.unwrap();
    let request = Operation::MoveVnodes(MoveVnodes {
        vnodes: vec![vnode.0.into()],
        to: 2,
    });
    let moved = case.call(|_| async move { router.operate(request, deadline()).await });
    assert_eq!(moved.unwrap().detail, "");
    case.until(|case| (case.process().router.map()?.owner(vnode) == GroupId(2)).then_some(()));
    case.run_for(MINUTE);
    assert!((2..30).contains(&case.frontier()));
    // The driver refuses the first request, and the check of the request itself refuses the second one.
    for _ in 0..2 {
        let why = case.start().unwrap_err().to_string();
        assert!(
            why.contains("for earlier writes or rebalancing") && why.contains("a new cluster"),
            "{why}"
        );
        let has_resumed = |case: &mut FollowCase| {
            let state = follower(&case.process(), &case.source).state();
            (state.phase() == Phase::Primary).then_some(())
        };
        case.until(has_resumed);
    }
}

#[test]
fn an_oversized_revision_causes_only_one_new_copy() {
    let mut case = FollowCase::new();
    case.write(&Bytes::new());
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    // A driver makes at most one copy.
    let driver = |case: &FollowCase| {
        let known = case.process().auth_cache.now().clone().unwrap();
        known.accounts().following().driver
    };
    let (before, next) = (driver(&case), case.source.lock().store.revision() + 1);
    case.source.lock().store.oversized = next;
    case.write(&Bytes::new());
    case.run_for(MINUTE);
    assert!(driver(&case) <= before + 1);
    case.await_copy();

    case.write(&Bytes::new());
    case.await_copy();
    assert!(driver(&case) <= before + 1);
}

#[test]
fn following_resumes_after_an_hour_without_the_source() {
    let mut case = FollowCase::new();
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    case.source.lock().is_unreachable = true;
    case.run_for(MINUTE);
    let sent = case.source.lock().sent;
    let (tasks, changes) = case.resources();

    case.world.plan.step = 100;
    for _ in 0..60 {
        case.write(&Bytes::new());
        case.run_for(MINUTE);
    }
    case.world.plan.step = 10;
    let retries = case.source.lock().sent - sent;
    assert!((600..=3600).contains(&retries), "{retries} requests");
    let (tasks_now, changes_now) = case.resources();
    assert!(tasks_now <= tasks + 5, "{tasks} tasks became {tasks_now}");
    assert_eq!(changes_now, changes);
    let status = case.call(|follower| async move { follower.status().await.unwrap() });
    assert_eq!(
        (status.state.phase(), status.source_revision),
        (Phase::Following, None)
    );
    for text in [&status.state.problem, &status.blockers[0]] {
        assert!(text.starts_with("the source does not respond"), "{text}");
    }
    let now_ms = case.call(|_| async { crate::host::unix_ms() });
    assert!(now_ms - status.state.problem_since_ms > 60 * MINUTE);

    case.source.lock().is_unreachable = false;
    case.await_copy();
}

#[test]
fn a_fast_source_is_read_only_one_batch_ahead_of_the_frontier() {
    let mut case = FollowCase::new();
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    (case.world.hosts[0].sync_min, case.world.hosts[0].sync_max) = (400, 400);
    // Eight of these values fill a batch, and a response of the source has twenty.
    let value = Bytes::from(vec![0; 256 << 10]);
    (0..1000).for_each(|_| case.write(&value));
    let mut ahead_max = 0;
    // A slow poll is followed by a pause of up to a minute.
    let end = case.world.now + 2 * MINUTE;
    while !case.problem().contains("behind") {
        assert!(
            case.world.now < end,
            "no lag was reported: {}",
            case.problem()
        );
        let streamed = case.source.lock().streamed;
        ahead_max = ahead_max.max(streamed.saturating_sub(case.frontier()));
        case.run_for(100);
    }
    assert_eq!(ahead_max, 8);

    (case.world.hosts[0].sync_min, case.world.hosts[0].sync_max) = (0, 1);
    case.await_copy();
}

#[test]
fn an_interrupted_promotion_continues_only_behind_its_fence() {
    for (disarms, expected) in [(false, Phase::Primary), (true, Phase::Following)] {
        let mut case = FollowCase::new();
        assert_eq!(case.start(), Ok(()));
        case.await_copy();
        let operator = follower(&case.process(), &case.source);
        // The restart ends the request.
        case.world.hosts[0].spawn(async move { _ = operator.promote(Default::default()).await });
        case.until(|case| case.source.lock().store.is_fenced().then_some(()));
        case.world.hosts[0].restart(false, u64::MAX);
        if disarms {
            case.source.lock().store.unfence(1);
        }
        case.await_service();
        case.until(|case| {
            let state = follower(&case.process(), &case.source).state();
            (state.attempt == 1 && state.phase() == expected).then_some(())
        });
        assert_eq!(case.source.lock().store.is_fenced(), !disarms);
    }
}

#[test]
fn a_long_copy_of_idempotency_records_shows_its_progress_before_the_fence() {
    let mut case = FollowCase::new();
    assert_eq!(case.start(), Ok(()));
    case.await_copy();
    case.source.lock().records = 90;
    let operator = follower(&case.process(), &case.source);
    let observer = operator.clone();
    // The promotion outlasts the request.
    case.world.hosts[0].spawn(async move { _ = operator.promote(Default::default()).await });
    let mut copied = 0;
    for _ in 0..16 {
        case.run_for(5000);
        let state = observer.state();
        assert!(state.copied_requests > copied, "{state:?}");
        assert!(!case.source.lock().store.is_fenced());
        copied = state.copied_requests;
    }
    case.until(|_| (observer.state().phase() == Phase::Primary).then_some(()));
    assert_eq!(observer.state().copied_requests, 0);
}
