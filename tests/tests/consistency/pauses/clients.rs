//! The clients of the directory that moves and splits. Each takes its number and the resident directories.

use std::time::Duration;

use caucus_history::history::{Line, Type};
use caucus_tests::layout::LayoutChanger;
use caucus_tests::random::Random;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{Stopwatch, pause};
use serde_json::json;

use crate::client::Client;
use crate::readers::RecordingReader;
use crate::scene::RunContext;
use crate::watchers::registers;

pub(super) const DIRECTORY: &str = "/p/moving/";

/// Returns a directory of each group.
pub(super) fn resident_directories(layout: &mut LayoutChanger<'_>) -> Vec<String> {
    let groups = 1..=layout.groups();
    let find = |group| {
        let mut all = (0..1000).map(|number| format!("/p/resident{number}/"));
        all.find(|it| layout.owner(it) == group)
            .expect("every group has vnodes")
    };
    groups.map(find).collect()
}

pub(super) fn write(scene: &RunContext, client: &mut Client<'_>, keys: &[String]) {
    let value = scene.recorder.value();
    client.run(
        Vec::new(),
        keys.iter().map(|key| json!(["w", key, value])).collect(),
    );
}

/// Repeats the transactions, each of which writes its keys, until the run is over. `rests` pauses follow each one.
fn write_repeatedly(scene: &RunContext, number: u64, transactions: &[Vec<String>], rests: u32) {
    let mut client = Client::new(scene, number as usize);
    for keys in transactions
        .iter()
        .cycle()
        .take_while(|_| !scene.recorder.is_over())
    {
        write(scene, &mut client, keys);
        (0..rests).for_each(|_| pause());
    }
}

pub(super) fn put(scene: &RunContext, number: u64, _: &[String]) {
    write_repeatedly(scene, number, &[vec![format!("{DIRECTORY}w{number}")]], 1);
}

/// Advances the revisions of all groups with keys that have no watch.
pub(super) fn put_elsewhere(scene: &RunContext, number: u64, residents: &[String]) {
    let puts = residents.iter().map(|it| vec![format!("{it}w{number}")]);
    write_repeatedly(scene, number, &Vec::from_iter(puts), 1);
}

/// Writes to the directory and to every group in one transaction.
pub(super) fn transact(scene: &RunContext, number: u64, residents: &[String]) {
    let directories = residents.iter().map(String::as_str).chain([DIRECTORY]);
    let keys = directories.map(|it| format!("{it}t{number}"));
    write_repeatedly(scene, number, &[keys.collect()], 1);
}

/// Writes, lists and locks directories at a high rate, so that a whole transaction fits into a short pause.
pub(super) fn contend(scene: &RunContext, _: u64, residents: &[String]) {
    // The group of the smallest key coordinates a transaction.
    let first = residents.iter().min().expect("the cluster has groups");
    std::thread::scope(|scope| {
        for (number, directory) in (0..).zip(residents).filter(|(_, it)| *it != first) {
            let both = vec![format!("{first}t{number}"), format!("{directory}t")];
            for keys in [
                both,
                vec![format!("{directory}v")],
                vec![format!("{directory}w")],
            ] {
                scope.spawn(move || write_repeatedly(scene, number, &[keys], 0));
            }
            for reader in [2 * number, 2 * number + 1] {
                scope.spawn(move || list_repeatedly(scene, reader, directory, 0));
            }
        }
    });
}

/// Whether a transaction writes to several resident directories.
pub(super) fn spans_groups(line: &Line) -> bool {
    line.value[1][1]
        .as_str()
        .is_some_and(|key| key.starts_with("/p/resident"))
}

pub(super) fn list(scene: &RunContext, number: u64, _: &[String]) {
    list_repeatedly(scene, number, DIRECTORY, 1);
}

fn list_repeatedly(scene: &RunContext, number: u64, directory: &str, rests: u32) {
    let mut reader = RecordingReader::new(scene, 900 + number);
    while !scene.recorder.is_over() {
        reader.list(json!({"prefix": directory, "directory": true}), "");
        (0..rests).for_each(|_| pause());
    }
}

/// Writes at intervals in which the followers catch up with their leaders.
pub(super) fn put_slowly(scene: &RunContext, number: u64, residents: &[String]) {
    let puts = residents.iter().map(|it| vec![format!("{it}w{number}")]);
    write_repeatedly(scene, number, &Vec::from_iter(puts), 10);
}

/// Reads from the replicas of a random node.
pub(super) fn list_serializably(scene: &RunContext, number: u64, _: &[String]) {
    let mut reader = RecordingReader::new(scene, 930 + number);
    while !scene.recorder.is_over() {
        let listing = json!({"prefix": "/p/resident", "near": true});
        reader.list(listing, "&consistency=serializable");
        pause();
    }
}

/// Receives a few messages, disconnects for up to 200 ms, and resumes with `from` on a random node.
pub(super) fn resume_watch(scene: &RunContext, number: u64, _: &[String]) {
    let mut random = Random::nth(scene.seed, 910 + number);
    let (name, mut last) = (format!("resumer-{number}"), 0);
    while !scene.recorder.is_over() {
        (0..=random.below(20)).for_each(|_| pause());
        let (query, resumed) = (format!("prefix={DIRECTORY}&from={}", last + 1), last > 0);
        let Some(mut stream) = open_watch(scene, random.below(60), &query) else {
            continue;
        };
        // A message has one revision, so a fixed number of messages would let the watcher fall behind.
        let connected = Stopwatch::start();
        let stay = Duration::from_millis(20 + random.below(60));
        let mut first = None;
        while let Ok(Some(message)) = stream.message() {
            if message["event"] == "end" {
                assert_ne!(message["code"], "compacted", "{message}");
                break;
            }
            last = message["revision"].as_u64().expect("a revision");
            let received = json!({
                "watch": name, "prefix": DIRECTORY, "from": 1, "events": registers(&message), "through": last,
                "resumed": resumed,
            });
            scene
                .recorder
                .record_event(Type::Ok, &name, "watch", received);
            if first.is_some_and(|first| connected.elapsed() > first + stay) {
                break;
            }
            if message["changes"][0].is_object() {
                first.get_or_insert(connected.elapsed());
            }
        }
    }
}

/// Makes every router follow a group from which it receives no events.
pub(super) fn watch_idle_key(scene: &RunContext, number: u64, residents: &[String]) {
    let query = format!("key={}idle", residents[number as usize]);
    let nodes = 0..scene.addresses.len() as u64;
    let _streams = Vec::from_iter(nodes.map(|node| open_watch(scene, node, &query)));
    while !scene.recorder.is_over() {
        pause();
    }
}

fn open_watch(scene: &RunContext, at: u64, query: &str) -> Option<NdjsonMessages> {
    let address = &scene.addresses[scene.member(at as usize)];
    let opened = NdjsonMessages::try_open(address, &format!("/v1/watch?{query}"), None);
    let mut stream = opened.ok()?.ok()?;
    stream.set_response_timeout(Duration::from_secs(2));
    Some(stream)
}
