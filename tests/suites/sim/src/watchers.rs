//! The watch workload. A watcher reconnects whenever its watch ends or its router is killed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caucus_api::txn::below;
use caucus_history::history::Type;
use caucus_ring::Revision;
use caucus_router::Router;
use caucus_router::watch::{End, Event, WatchSpec, WatchUpdate};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::calm::CurrentWatch;
use crate::clients::{is_list, read_value};
use crate::scene::{Scene, deadline};

/// The idle timeout after which a watch is reopened.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The maximum time for which a watcher disconnects, in ms. History may be compacted in the meantime.
const AWAY_MAX: u64 = 40_000;

/// The state of a watch, which survives restarts of its router.
#[derive(Debug)]
pub(crate) struct SimWatchState {
    pub(crate) number: u64,
    pub(crate) prefix: &'static str,
    /// The number of times that the watch restarted because of compaction.
    begun: u64,
    /// The start revision since the last such restart.
    from: u64,
    /// The revision up to which the watch has received all events.
    through: u64,
}

impl SimWatchState {
    pub(crate) fn new(number: u64, prefix: &'static str) -> SimWatchState {
        SimWatchState {
            number,
            prefix,
            begun: 0,
            from: 1,
            through: 0,
        }
    }

    fn name(&self) -> String {
        format!("watcher-{}-{}", self.number, self.begun)
    }
}

/// Records the watch's events until it reaches the run's final revision.
pub(crate) async fn play(
    scene: Arc<Scene>,
    router: Router,
    watch: Arc<std::sync::Mutex<SimWatchState>>,
) {
    let mut leaving = Leaving::new(&scene, &watch);
    loop {
        let (prefix, through) = {
            let watch = watch.lock().expect("the mutex is not poisoned");
            (watch.prefix, watch.through)
        };
        let until = scene.until.load(Ordering::Relaxed);
        if until > 0 && through >= until {
            scene.arrived.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let span = below(&prefix.into());
        let spec = WatchSpec {
            start: span.start,
            end: Some(span.end),
            from: Some(Revision(through + 1)),
            ..WatchSpec::default()
        };
        let mut watches = router.watches();
        if watches.open(1, &spec, deadline()).await.is_ok() {
            if until > 0 {
                watches.reach(1, Revision(until));
            }
            let mut current = CurrentWatch::default();
            while let Ok(message) = timeout(SILENCE_MAX, watches.next()).await {
                current.check(&scene, router.highest(), &message.update);
                let mut watch = watch.lock().expect("the mutex is not poisoned");
                if !take(&scene, &mut watch, message.update) {
                    break;
                }
                let until = scene.until.load(Ordering::Relaxed);
                if until == 0 && leaving.decides() {
                    break;
                }
                if until > 0 {
                    if watch.through >= until {
                        break;
                    }
                    watches.reach(1, Revision(until));
                }
            }
        }
        drop(watches);
        sleep(leaving.pause()).await;
    }
}

/// Decides when a watcher disconnects, to resume from the same revision later.
struct Leaving {
    random: Option<fastrand::Rng>,
    leaves: bool,
}

impl Leaving {
    fn new(scene: &Scene, watch: &std::sync::Mutex<SimWatchState>) -> Leaving {
        let number = watch.lock().expect("the mutex is not poisoned").number;
        let seed = scene.plan.seed.rotate_left(11) ^ number;
        let random = scene.plan.has_odd.then(|| fastrand::Rng::with_seed(seed));
        Leaving {
            random,
            leaves: false,
        }
    }

    fn decides(&mut self) -> bool {
        let random = self.random.as_mut();
        self.leaves = random.is_some_and(|random| random.u8(0..40) == 0);
        self.leaves
    }

    /// Returns the delay before the watch is reopened.
    fn pause(&mut self) -> Duration {
        let leaves = std::mem::take(&mut self.leaves);
        let away = self.random.as_mut().filter(|_| leaves);
        Duration::from_millis(away.map_or(100, |random| random.u64(100..AWAY_MAX)))
    }
}

/// Records a watch update. Returns `false` if the watch has ended.
fn take(scene: &Scene, watch: &mut SimWatchState, received: WatchUpdate) -> bool {
    match received {
        WatchUpdate::Events { events, through } => {
            let events = events.iter().filter_map(|event| shown(event));
            let received = json!({
                "watch": watch.name(), "prefix": watch.prefix, "from": watch.from,
                "events": events.collect::<Vec<Value>>(), "through": through,
            });
            scene
                .recorder
                .record_event(Type::Ok, &watch.name(), "watch", received);
            watch.through = through;
            true
        }
        WatchUpdate::Ended(End::Compacted { revision }) => {
            scene.check_compacted_watch(&watch.name(), watch.through, revision);
            watch.begun += 1;
            watch.from = revision + 1;
            watch.through = revision;
            false
        }
        WatchUpdate::Ended(
            End::Lagging { .. } | End::Stalled | End::Refused(_) | End::Denied(_),
        ) => false,
    }
}

/// Converts an event to the history format. Lists are skipped, because their readers check them.
pub(crate) fn shown(event: &Event) -> Option<Value> {
    let key = std::str::from_utf8(&event.key).expect("ours");
    let value = read_value(key, event.record.as_ref());
    (!is_list(key)).then(|| json!([event.revision, key, value]))
}
