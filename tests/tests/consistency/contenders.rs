//! The refusal workload: clients contend for a mutex, a semaphore and an election with short waits, and enter barriers
//! that never fill. Each response is followed by a listing through another node.

use std::sync::Arc;

use caucus_history::history::Type;
use caucus_tests::http::Client;
use caucus_tests::random::Random;
use caucus_tests::wait::{pause, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

use crate::scene::RunContext;
use crate::{HistorySaver, LIMIT, join, judge, spawn};

/// The number of clients, which exceeds the permits of the semaphore.
pub(super) const CLIENTS: u64 = 3;

/// A recipe's directory under `/v1/`, with the actions that enter and leave it.
struct Recipe {
    path: &'static str,
    enter: &'static str,
    leave: &'static str,
    permits: Option<u64>,
}

const fn recipe(path: &'static str, actions: [&'static str; 2], permits: Option<u64>) -> Recipe {
    Recipe {
        path,
        enter: actions[0],
        leave: actions[1],
        permits,
    }
}

const RECIPES: [Recipe; 4] = [
    recipe("locks/mutex", ["acquire", "release"], Some(1)),
    recipe("locks/semaphore", ["acquire", "release"], Some(2)),
    recipe("elections/leader", ["campaign", "resign"], Some(1)),
    recipe("barriers/", ["enter", "leave"], None),
];

/// The number of attempts, by all clients together, after which they move on to the next recipe.
const ATTEMPTS_PER_RECIPE: u64 = 30;

struct Contender<'s> {
    scene: &'s RunContext,
    nodes: Vec<Client>,
    random: Random,
}

pub(super) fn play(scene: &RunContext, number: u64) {
    let mut contender = Contender {
        scene,
        nodes: scene.nodes(),
        random: Random::nth(scene.seed, 700 + number),
    };
    while !scene.recorder.is_over() {
        let turn = scene.next_attempt();
        let recipe = &RECIPES[(turn / ATTEMPTS_PER_RECIPE) as usize % RECIPES.len()];
        contender.attempt(recipe, &format!("contender-{turn}"));
        pause();
    }
}

impl Contender<'_> {
    fn attempt(&mut self, recipe: &Recipe, name: &str) {
        let wait = [0.0, 0.02][self.random.below(2) as usize];
        let (mut path, mut body) = (recipe.path.to_owned(), json!({"ttl": 3, "wait": wait}));
        match recipe.enter {
            "acquire" => body["owner"] = name.into(),
            "campaign" => body["value"] = name.into(),
            // A barrier shows only the number of its parties, so each attempt has its own barrier.
            _ => (path, body["parties"]) = (format!("{path}{name}"), json!(2)),
        }
        if recipe.permits > Some(1) {
            (body["kind"], body["permits"]) = (json!("semaphore"), json!(recipe.permits));
        }
        let recorder = &self.scene.recorder;
        let queue = json!({"queue": recipe.path, "permits": recipe.permits});
        recorder.record_event(Type::Invoke, name, "attempt", queue.clone());
        let (kind, held) = match self.send("POST", &format!("{path}/{}", recipe.enter), &body) {
            Some((200, held)) => (Type::Ok, Some(held)),
            Some((_, problem)) if problem["code"] == "not_acquired" => (Type::Fail, None),
            _ => (Type::Info, None),
        };
        recorder.record_event(kind, name, "attempt", queue.clone());
        self.list(&path, name);
        if let Some(held) = held
            && let Some((200, _)) = self.send("POST", &format!("{path}/{}", recipe.leave), &held)
        {
            recorder.record_event(Type::Ok, name, "release", queue);
        }
    }

    fn list(&mut self, path: &str, name: &str) {
        let recorder = &self.scene.recorder;
        recorder.record_event(Type::Invoke, name, "queue", json!({}));
        let Some((200, shown)) = self.send("GET", path, &Value::Null) else {
            return recorder.record_event(Type::Info, name, "queue", json!({}));
        };
        let names = |list: &str, field: &str| -> Vec<Value> {
            let entries = shown[list].as_array().expect("a list").iter();
            entries.map(|entry| entry[field].clone()).collect()
        };
        let listed = if let Some(parties) = shown["parties"].as_u64() {
            json!({"waiters": vec![name; parties as usize]})
        } else if shown["candidates"].is_array() {
            let all = names("candidates", "value");
            let (leader, others) = all.split_at(all.len().min(1));
            json!({"holders": leader, "waiters": others})
        } else {
            json!({"holders": names("holders", "owner"), "waiters": names("waiters", "owner")})
        };
        recorder.record_event(Type::Ok, name, "queue", listed);
    }

    /// Sends a request to a random node, and returns the status and the body of its response.
    fn send(&mut self, method: &str, path: &str, body: &Value) -> Option<(u16, Value)> {
        let node = &mut self.nodes[self.scene.member(self.random.below(60) as usize)];
        let sent = node.try_send(method, &format!("/v1/{path}?timeout=3"), body);
        sent.ok().map(|response| (response.status, response.json()))
    }
}

/// Without faults, every outcome is known, so the checker can explain each refusal exactly.
#[test]
fn refusals_leave_nothing_behind() {
    const REFUSALS_MIN: usize = 20;
    let cluster = DevCluster::start(Options::nodes(3));
    let addresses = cluster.nodes().map(|node| cluster.address(node));
    let scene = Arc::new(RunContext::new(65, addresses.collect(), 1..=3));
    let saver = HistorySaver(Arc::clone(&scene));
    let actors = (0..2 * CLIENTS).map(|n| spawn(&scene, move |scene| play(scene, n)));
    let actors: Vec<_> = actors.collect();
    for recipe in &RECIPES {
        wait_until(&format!("refusals of {}", recipe.path), LIMIT, || {
            let history = scene.recorder.history();
            let refused = history.of("attempt").filter(|line| line.kind == Type::Fail);
            let refused = refused.filter(|line| line.value["queue"] == recipe.path);
            refused.count() >= REFUSALS_MIN
        });
    }
    scene.recorder.end();
    actors.into_iter().for_each(join);
    assert!(scene.recorder.count("queue", Type::Ok) >= RECIPES.len() * REFUSALS_MIN);
    judge(&saver);
}
