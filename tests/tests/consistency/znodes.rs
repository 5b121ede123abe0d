//! The znode workload: sessions pipeline writes and reads of a few znodes, set all kinds of watches, and move between
//! the nodes.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use caucus_history::history::{History, Type};
use caucus_tests::random::Random;
use caucus_tests::wait::pause;
use serde_json::{Value, json};

use crate::nodes::port;
use crate::readers::repeat_during;
use crate::scene::RunContext;
use crate::znode_connection::{RecordedConnection, ResumableSession};

/// The number of sessions. The odd ones only read, so they continue while a move blocks the writes.
const SESSIONS: u64 = 4;
const CHILDREN: u64 = 4;
const PIPELINE_REQUESTS_MAX: u64 = 6;
/// The number of pipelines after which a session moves to the next node.
const PIPELINES_PER_CONNECTION: u64 = 50;
const EVENTS_MIN: usize = 10;

/// Runs all sessions of the workload until the run is over.
pub(super) fn play(scene: &RunContext) {
    let directory = &AtomicU64::new(scene.recorder.value());
    std::thread::scope(|scope| {
        for number in 0..SESSIONS {
            scope.spawn(move || play_session(scene, number, directory));
        }
    });
}

/// Whether enough watches fired for the history to be meaningful.
pub(super) fn made_progress(history: &History) -> bool {
    let events = history.of("znode").filter(|line| line.kind == Type::Info);
    events.count() >= EVENTS_MIN
}

/// Creates a znode, calls `write_to_target`, deletes the znode, and reads it throughout `move_tree`. The last revision
/// of an otherwise idle target group then lies within the lifetime of the znode.
pub(super) fn around_move(
    scene: &RunContext,
    write_to_target: impl FnOnce(),
    move_tree: impl FnOnce(),
) {
    let path = format!("/x{}", scene.recorder.value());
    let call = |op: &str| [json!({"op": op, "path": path})];
    let mut session = ResumableSession::default();
    // The checker accounts for a failed request.
    _ = connect(scene, 0, &mut session).and_then(|mut connection| {
        connection.pipeline(&call("create"))?;
        write_to_target();
        connection.pipeline(&call("delete"))
    });
    let read = |number, is_running: &dyn Fn() -> bool| {
        let mut session = ResumableSession::default();
        if let Ok(mut connection) = connect(scene, number, &mut session) {
            while is_running() && connection.pipeline(&call("exists")).is_ok() {
                pause();
            }
        }
    };
    repeat_during(read, move_tree);
}

fn connect<'a>(
    scene: &'a RunContext,
    at: u64,
    session: &'a mut ResumableSession,
) -> io::Result<RecordedConnection<'a>> {
    let address = port(&scene.addresses[scene.member(at as usize)]);
    RecordedConnection::open(&scene.recorder, &address, session)
}

fn play_session(scene: &RunContext, number: u64, directory: &AtomicU64) {
    let mut random = Random::nth(scene.seed, 700 + number);
    let mut session = ResumableSession::default();
    let writes = number.is_multiple_of(2);
    let is_running = |_: &u64| !scene.recorder.is_over();
    for at in (number..).take_while(is_running) {
        (0..5).for_each(|_| pause());
        let Ok(mut connection) = connect(scene, at, &mut session) else {
            continue;
        };
        let mut entered = String::new();
        for _ in (0..PIPELINES_PER_CONNECTION).take_while(is_running) {
            let path = format!("/w{}", directory.load(Ordering::Relaxed));
            let mut calls = Vec::new();
            if path != entered {
                calls.extend(writes.then(|| json!({"op": "create", "path": path})));
                calls.extend(persistent_watch(&path, &mut random));
                entered = path;
            }
            for _ in 0..=random.below(PIPELINE_REQUESTS_MAX) {
                calls.push(draw(scene, &entered, writes, &mut random));
            }
            if connection.pipeline(&calls).is_err() {
                if writes {
                    // A write with an unknown outcome could excuse later anomalies of its znode.
                    directory.store(scene.recorder.value(), Ordering::Relaxed);
                }
                break;
            }
            (0..3).for_each(|_| pause());
        }
    }
}

/// Half of the connections have no persistent watch, because its events would conceal a lost one-shot watch.
fn persistent_watch(directory: &str, random: &mut Random) -> Option<Value> {
    match random.below(6) {
        0 => Some(json!({"op": "recursive", "path": directory})),
        1 => Some(json!({"op": "persistent", "path": directory})),
        2 => Some(json!({"op": "persistent", "path": format!("{directory}/0")})),
        _ => None,
    }
}

fn draw(scene: &RunContext, directory: &str, writes: bool, random: &mut Random) -> Value {
    let path = format!("{directory}/{}", random.below(CHILDREN));
    let watch = random.below(2) == 0;
    let data = || scene.recorder.value().to_string();
    match random.below(if writes { 11 } else { 5 }) {
        0..=2 => json!({"op": "exists", "path": path, "watch": watch}),
        3 => json!({"op": "get", "path": path, "watch": watch}),
        4 => json!({"op": "children", "path": directory, "watch": watch}),
        5 | 6 => json!({"op": "create", "path": path, "data": data()}),
        7 | 8 => json!({"op": "set", "path": path, "data": data()}),
        _ => json!({"op": "delete", "path": path}),
    }
}
