//! etcd under load and fault injection: its keys pass all checks, and its watches do not.

use caucus_history::Recorder;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use caucus_history::history::Type;
use caucus_tests::random::Random;
use caucus_tests::wait::{Stopwatch, pause, wait_for, wait_until};
use serde_json::{Value, json};

use crate::clients::{Client, play, read_last};
use crate::gateway::{EtcdGatewayClient, revision};
use crate::members::{COUNT, Members};
use crate::scene::{EndRunOnDrop, failing_checkers, judge, turn};
use crate::watchers::{WatcherOptions, watch};

const LIMIT: Duration = Duration::from_secs(120);
const CLIENTS: u64 = 6;

#[derive(Debug, Clone, Copy)]
enum MemberFault {
    Kill,
    Pause,
}

/// The workload of one client thread.
type ClientWorkload = Box<dyn FnOnce(&Recorder, &[String]) + Send>;

/// The parameters of a run against etcd.
struct EtcdRun {
    seed: u64,
    watchers: WatcherOptions,
    compacts: bool,
}

impl EtcdRun {
    /// Executes the run, cycling through all faults for at least `least`.
    fn play(&self, members: &mut Members, least: Duration) -> Arc<Recorder> {
        let recorder = Arc::new(Recorder::new());
        let ends = EndRunOnDrop(&recorder);
        let header = json!({
            "seed": self.seed, "nemesis": ["kill", "pause"],
            "least": {"all": 500, "during": 1, "after": 50},
        });
        recorder.record_event(Type::Info, "harness", "header", header);
        let addresses = members.addresses();
        let until = Arc::new(AtomicU64::new(0));
        let spawn = |work: ClientWorkload| {
            let (recorder, addresses) = (Arc::clone(&recorder), addresses.clone());
            std::thread::spawn(move || work(&recorder, &addresses))
        };
        let (seed, manner) = (self.seed, self.watchers);
        let mut actors: Vec<JoinHandle<()>> = Vec::new();
        for client in 0..CLIENTS {
            actors.push(spawn(Box::new(move |recorder, to| {
                play(recorder, to, seed, client)
            })));
        }
        if self.compacts {
            actors.push(spawn(Box::new(compact)));
        }
        let watchers: Vec<JoinHandle<()>> = (0..3)
            .map(|n| {
                let until = Arc::clone(&until);
                spawn(Box::new(move |recorder, to| {
                    watch(recorder, to, seed + n, manner, &until);
                }))
            })
            .collect();
        let clock = Stopwatch::start();
        let mut random = Random::nth(seed, 1000);
        for fault in [MemberFault::Kill, MemberFault::Pause].into_iter().cycle() {
            self.inject(
                &recorder,
                members,
                fault,
                random.below(COUNT as u64) as usize,
            );
            if clock.elapsed() > least && matches!(fault, MemberFault::Pause) {
                break;
            }
        }
        drop(ends);
        actors.into_iter().for_each(join);
        let mut closing = Client::new(&recorder, &addresses, 0);
        let last = wait_for("the final write", LIMIT, || {
            closing.write("/r/0", Value::from(recorder.value()))
        });
        until.store(last, Ordering::Release);
        watchers.into_iter().for_each(join);
        read_last(&recorder, &mut EtcdGatewayClient::new(&addresses[0]));
        recorder
    }

    fn inject(
        &self,
        recorder: &Recorder,
        members: &mut Members,
        fault: MemberFault,
        member: usize,
    ) {
        let proceed = |what: &str, more: usize| {
            let goal = recorder.count("txn", Type::Ok) + more;
            wait_until(what, LIMIT, || recorder.count("txn", Type::Ok) >= goal);
        };
        let name = match fault {
            MemberFault::Kill => "kill",
            MemberFault::Pause => "pause",
        };
        let record_step = |step: &str| {
            let value = json!({"step": step, "member": member});
            recorder.record_event(Type::Info, "nemesis", name, value);
        };
        proceed("progress before a fault", 200);
        record_step("begin");
        match fault {
            MemberFault::Kill => members.kill(member),
            MemberFault::Pause => members.pause(member),
        }
        proceed("progress with a member down", 200);
        match fault {
            MemberFault::Kill => members.revive(member),
            MemberFault::Pause => members.proceed(member),
        }
        record_step("end");
        proceed("progress after a fault", 200);
    }
}

#[track_caller]
fn join(actor: JoinHandle<()>) {
    if let Err(panic) = actor.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Compacts up to the current revision several times per second.
fn compact(recorder: &Recorder, addresses: &[String]) {
    let mut members: Vec<EtcdGatewayClient> = addresses
        .iter()
        .map(|to| EtcdGatewayClient::with_short_timeout(to))
        .collect();
    let mut at = 0;
    while !recorder.is_over() {
        let clock = Stopwatch::start();
        at = (at + 1) % members.len();
        if let Ok(now) = members[at].call("kv/range", &json!({"key": "YQ=="})) {
            let body = json!({"revision": revision(&now).to_string(), "physical": true});
            // The request may fail because this revision is already compacted.
            let _ = members[at].call("kv/compaction", &body);
        }
        while clock.elapsed() < Duration::from_millis(200) && !recorder.is_over() {
            pause();
        }
    }
}

/// Returns the minimum duration of fault injection. `SUBJECTS_SECONDS` overrides it.
fn least() -> Duration {
    let configured = std::env::var("SUBJECTS_SECONDS").ok();
    let configured = configured.and_then(|seconds| seconds.parse().ok());
    Duration::from_secs(configured.unwrap_or(5))
}

#[test]
fn etcd_keys_pass_all_checks() {
    let _turn = turn();
    let Some(mut members) = Members::start(&[]) else {
        return;
    };
    let run = EtcdRun {
        seed: 1,
        watchers: WatcherOptions {
            progress: false,
            messages: 0,
        },
        compacts: false,
    };
    let recorder = run.play(&mut members, least());
    assert_eq!(judge("etcd keys", &recorder.history()), []);
}

#[test]
fn etcd_watches_fail_the_checks() {
    let _turn = turn();
    let Some(mut members) = Members::start(&[]) else {
        return;
    };
    let run = EtcdRun {
        seed: 2,
        watchers: WatcherOptions {
            progress: true,
            messages: 40,
        },
        compacts: true,
    };
    let recorder = run.play(&mut members, least());
    let found = judge("etcd watches", &recorder.history());
    assert_eq!(
        failing_checkers(&found),
        ["watched"],
        "only the watch checker reports violations"
    );
}
