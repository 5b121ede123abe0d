//! The check of one instance: a task that runs a round whenever one is due.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_metrics::BackgroundTask;
use caucus_ring::{Node, NodeId};
use caucus_sync::{Backoff, Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::CheckContext;
use super::executor::ProbeRequest;
use super::mirror::{CheckSpec, InstanceName};
use super::probers::{BUSY, Contradiction, ProbeOutcome, Probers};
use super::schedule::{ProbePhase, seconds, stable_hash};
use super::verdict::{CheckHistory, Evidence, is_critical};
use crate::metrics::SERVICES_CONTRADICTED_PROBES;
use crate::services::health::{CheckReport, record_check};
use crate::services::{Error, instance_key};

/// The minimum time between two rounds of an instance, however often it registers.
const ROUND_GAP_MIN: Duration = Duration::from_secs(1);
/// A round without a recorded result is repeated within this time, even if the interval is longer.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(20);
/// After this wait for a slot, the instance lacks evidence.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(10);
/// A wait of this length shows that the owner has more probes than slots.
const QUEUED_AFTER: Duration = Duration::from_secs(1);
/// A node is reported after this many consecutive failed retests, which an instance that fails at random rarely causes.
const RETESTS_REPORTED: u32 = 3;

/// The state of a check that its owner needs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CheckState {
    /// Whether the latest round has found no failure, so that even a critical instance must not expire.
    pub(super) keeps_lease: bool,
    /// Whether the latest round must make the instance critical. The write can fail, for example on a full disk.
    pub(super) is_down: bool,
    /// Whether the latest round has found no evidence.
    pub(super) is_unverified: bool,
    /// A node that repeatedly fails to probe the instance, while another one succeeds.
    pub(super) faulty_prober: Option<NodeId>,
}

/// The handle of a check. Dropping it stops the check.
pub(super) struct RunningCheck {
    spec: watch::Sender<Arc<CheckSpec>>,
    state: Arc<Mutex<CheckState>>,
    _task: AbortOnDropHandle<()>,
}

impl RunningCheck {
    pub(super) fn start(context: &Arc<CheckContext>, name: &InstanceName, spec: CheckSpec) -> Self {
        let spec = Arc::new(spec);
        let ((sender, specs), state) = (watch::channel(spec.clone()), Arc::default());
        let task = CheckTask {
            context: context.clone(),
            name: name.clone(),
            seed: stable_hash(name),
            specs,
            state: Arc::clone(&state),
            memory: TargetMemory::new(&spec),
        };
        RunningCheck {
            spec: sender,
            state,
            _task: AbortOnDropHandle::new(tokio::spawn(task.run())),
        }
    }

    pub(super) fn update(&self, spec: CheckSpec) {
        self.spec.send_replace(Arc::new(spec));
    }

    pub(super) fn state(&self) -> CheckState {
        *lock(&self.state)
    }
}

fn lock(state: &Mutex<CheckState>) -> MutexGuard<'_, CheckState> {
    state.lock().expect("the mutex is not poisoned")
}

/// What the earlier rounds have found out about a target.
struct TargetMemory {
    request: ProbeRequest,
    history: CheckHistory,
    /// The position of the first prober in the ranking. Each failure advances it, so that no single node can keep an
    /// instance critical.
    turn: usize,
    /// The latest contradiction. The successful node replaces the other one, until that succeeds too.
    doubt: Option<Contradiction>,
    /// The number of failed retests since that contradiction.
    failed_retests: u32,
    /// Whether the latest round has used at least half of the timeout.
    was_slow: bool,
    /// Whether the latest round has waited for a slot.
    was_queued: bool,
}

impl TargetMemory {
    fn new(spec: &CheckSpec) -> TargetMemory {
        TargetMemory {
            request: ProbeRequest {
                target: spec.target.clone(),
                timeout_s: spec.timeout_s,
                addresses: Vec::new(),
                is_unresponsive: false,
            },
            history: CheckHistory::default(),
            turn: 0,
            doubt: None,
            failed_retests: 0,
            was_slow: !spec.awaits_first_probe,
            was_queued: false,
        }
    }

    fn order(&mut self, nodes: &mut [&Node]) {
        if !nodes.is_empty() {
            nodes.rotate_left(self.turn % nodes.len());
        }
        let is_listed = |doubt: &Contradiction| nodes.iter().any(|node| node.id == doubt.failed);
        match self.doubt.filter(is_listed) {
            Some(it) => nodes.sort_by_key(|node| (node.id == it.failed, node.id != it.succeeded)),
            None => self.set_doubt(None),
        }
    }

    fn set_doubt(&mut self, doubt: Option<Contradiction>) {
        (self.doubt, self.failed_retests) = (doubt, 0);
    }

    fn faulty_prober(&self) -> Option<NodeId> {
        let doubt = self
            .doubt
            .filter(|_| self.failed_retests >= RETESTS_REPORTED);
        doubt.map(|doubt| doubt.failed)
    }
}

struct CheckTask {
    context: Arc<CheckContext>,
    name: InstanceName,
    seed: u64,
    specs: watch::Receiver<Arc<CheckSpec>>,
    state: Arc<Mutex<CheckState>>,
    memory: TargetMemory,
}

/// Waits until the check satisfies a condition.
async fn until(specs: &mut watch::Receiver<Arc<CheckSpec>>, holds: impl Fn(&CheckSpec) -> bool) {
    if specs.wait_for(|spec| holds(spec)).await.is_err() {
        // The handle is dropped, which aborts this task.
        std::future::pending::<()>().await;
    }
}

impl CheckTask {
    fn spec(&self) -> Arc<CheckSpec> {
        self.specs.borrow().clone()
    }

    async fn run(mut self) {
        let (mut specs, mut spec, now) = (self.specs.clone(), self.spec(), Instant::now());
        let phase = ProbePhase::new(self.seed, now, (self.context.system.options().unix_ms)());
        let mut due = match spec.is_new {
            true => now,
            false => phase.next_after(now, spec.interval),
        };
        let (mut earliest, mut was_interrupted) = (now, false);
        loop {
            tokio::select! {
                biased;
                () = until(&mut specs, |it| it.revision != spec.revision) => {}
                () = sleep_until(due) => {}
            }
            sleep_until(earliest).await;
            spec = self.spec();
            if spec.target != self.memory.request.target {
                self.memory = TargetMemory::new(&spec);
                *lock(&self.state) = CheckState::default();
            }
            let begun = Instant::now();
            earliest = begun + ROUND_GAP_MIN;
            // A critical instance that registers again must not wait for a probe of its predecessor. Every second round
            // completes regardless, so that frequent registrations cannot discard all results.
            let is_outdated = |it: &CheckSpec| {
                let has_restarted = it.revision != spec.revision && is_critical(&it.health);
                it.target != spec.target || (has_restarted && !was_interrupted)
            };
            let is_settled = tokio::select! {
                biased;
                () = until(&mut specs, is_outdated) => None,
                is_settled = Box::pin(self.round(&spec)) => Some(is_settled),
            };
            was_interrupted = is_settled.is_none();
            due = phase.next_after(begun, spec.interval);
            if is_settled != Some(true) {
                due = due.min(begun + Backoff::jitter(RETRY_DELAY_MAX));
            }
        }
    }

    /// Probes the instance, and retests a doubted node meanwhile. Returns whether the store has a current result.
    async fn round(&mut self, spec: &CheckSpec) -> bool {
        let context = self.context.clone();
        let Some(map) = context.system.map() else {
            return false;
        };
        let mut nodes = Probers::ranking(&map, self.seed);
        let memory = &mut self.memory;
        memory.order(&mut nodes);
        memory.request.timeout_s = spec.timeout_s;
        memory.request.is_unresponsive = memory.was_slow && is_critical(&spec.health);
        let doubt = memory.doubt;
        let retest = retest(&context, doubt, memory.request.clone());
        let (is_settled, retested) = tokio::join!(self.examine(nodes), retest);
        let (memory, (service, id)) = (&mut self.memory, &self.name);
        match retested.filter(|_| memory.doubt == doubt) {
            None => {}
            Some(Ok(())) => memory.set_doubt(None),
            Some(Err(reason)) => {
                memory.failed_retests = memory.failed_retests.saturating_add(1);
                if let Some(node) = memory.faulty_prober() {
                    BackgroundTask::HealthCheck.failed(format_args!(
                        "node {node} cannot probe instance {id:?} of service {service:?}: {reason}"
                    ));
                }
            }
        }
        lock(&self.state).faulty_prober = memory.faulty_prober();
        is_settled
    }

    /// Collects evidence and records it. Returns whether the store has a current result.
    async fn examine(&mut self, nodes: Vec<&Node>) -> bool {
        let (context, queued_at) = (self.context.clone(), Instant::now());
        let mut acquiring =
            std::pin::pin!(context.probers.slots.of(&self.memory.request).acquire());
        // The last evidence against an unresponsive instance stands, so that a crowd of them can expire.
        let slot = tokio::select! {
            biased;
            slot = &mut acquiring => slot,
            () = sleep(SLOT_WAIT_MAX), if !self.memory.request.is_unresponsive => {
                // The wait continues during the write, so the instance keeps its place.
                let evidence = Evidence::Lacking(BUSY.to_owned());
                self.publish(&evidence);
                // Under a lasting overload, each round would otherwise write the note and remove it again.
                let is_sudden = !self.memory.was_queued;
                tokio::select! {
                    biased;
                    slot = &mut acquiring => slot,
                    _ = self.record(evidence), if is_sudden => acquiring.await,
                }
            }
        };
        let (begun, spec, memory) = (Instant::now(), self.spec(), &mut self.memory);
        memory.was_queued = begun - queued_at >= QUEUED_AFTER;
        let is_known_down = memory.history.is_known_down(&spec.health);
        let examining = context
            .probers
            .examine(&mut memory.request, nodes, is_known_down);
        let (evidence, contradiction) = examining.await;
        drop(slot);
        memory.was_slow = begun.elapsed() >= seconds(spec.timeout_s) / 2;
        let is_up = matches!(&evidence, Evidence::Found(health) if !is_critical(health));
        let is_found = matches!(evidence, Evidence::Found(_));
        if contradiction.is_some() || !is_up {
            memory.set_doubt(contradiction);
        }
        if contradiction.is_some() {
            metrics::counter!(SERVICES_CONTRADICTED_PROBES).increment(1);
        }
        memory.turn += usize::from(!is_up);
        self.publish(&evidence);
        self.record(evidence).await && is_found
    }

    fn publish(&self, evidence: &Evidence) {
        let mut state = lock(&self.state);
        (state.keeps_lease, state.is_unverified) = match evidence {
            Evidence::Found(health) => (!is_critical(health), false),
            Evidence::Lacking(reason) => {
                let (service, id) = &self.name;
                BackgroundTask::HealthCheck.retries(format_args!(
                    "no evidence about instance {id:?} of service {service:?}: {reason}"
                ));
                (true, true)
            }
        };
    }

    /// Returns whether the store needs no further write.
    async fn record(&mut self, evidence: Evidence) -> bool {
        let (spec, system, (service, id)) = (self.spec(), &self.context.system, &self.name);
        let history = &mut self.memory.history;
        let report = history.judge(evidence, &spec.health, spec.thresholds);
        lock(&self.state).is_down =
            matches!(&report, Some(CheckReport::Health(health)) if is_critical(health));
        let Some(report) = report else {
            return true;
        };
        // A restore would take the recorded health for the write of another client, and fail.
        if system.is_restoring(&instance_key(service, id)) {
            return false;
        }
        // A result that cannot be written in time is outdated.
        let deadline = Instant::now() + system.options().timeout;
        let Ok(_permit) = timeout_at(deadline, self.context.writes.acquire()).await else {
            BackgroundTask::HealthCheck.retries("too many results are waiting to be recorded");
            return false;
        };
        let target = &self.memory.request.target;
        match Box::pin(record_check(system, service, id, target, report, deadline)).await {
            // The mirror will show that the instance was removed or replaced.
            Ok(_) | Err(Error::NotFound) => true,
            Err(error) => {
                BackgroundTask::HealthCheck.retries(error);
                false
            }
        }
    }
}

/// Returns whether a doubted node can probe the instance again, or `None` if it has not tried.
async fn retest(
    context: &CheckContext,
    doubt: Option<Contradiction>,
    request: ProbeRequest,
) -> Option<Result<(), String>> {
    match context.probers.ask_if_idle(doubt?.failed, request).await {
        ProbeOutcome::Answered(health) if is_critical(&health) => Some(Err(health.note)),
        ProbeOutcome::Answered(_) => Some(Ok(())),
        ProbeOutcome::Unreachable(reason) | ProbeOutcome::Inconclusive(reason) => Some(Err(reason)),
        ProbeOutcome::Busy | ProbeOutcome::Silent(_) => None,
    }
}
