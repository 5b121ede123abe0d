//! The interpreter of an operation's steps.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::client::{ScriptConnection, split_word};
use crate::cluster::{ClusterDimensions, MeteredCluster};
use crate::freeze::FreezeRecorder;
use crate::work::WorkCounts;

/// The number of concurrent requests of the step `many`.
const CONCURRENCY: usize = 50;
/// The length of a tick while no client waits for a response.
const IDLE_TICK_MS: u64 = 10;

struct ScriptRunner {
    cluster: MeteredCluster,
    variables: BTreeMap<String, String>,
    /// The connections of the step `open`.
    streams: Vec<ScriptConnection>,
    session: Option<ScriptConnection>,
    last_response: String,
}

/// Runs the steps on a new cluster, and returns the work of those after `measure`.
pub(crate) fn run(
    steps: &[String],
    variables: BTreeMap<String, String>,
    pause_ms: u64,
) -> WorkCounts {
    let freezes = FreezeRecorder::default();
    let _recording = metrics::set_default_local_recorder(&freezes);
    let mut runner = ScriptRunner::start(variables);
    let start = steps.iter().position(|it| split_word(it).0 == "measure");
    let (setup, measured) = steps.split_at(start.expect("the script has the step `measure`"));
    setup.iter().for_each(|line| runner.run_line(line));
    // The followers apply the setup meanwhile.
    runner.sleep(pause_ms);
    runner.cluster.timeline.clear();
    measured[1..].iter().for_each(|line| runner.run_line(line));
    runner.cluster.tick(1);
    let timeline = &runner.cluster.timeline;
    match split_word(&measured[0]).1 {
        "" => WorkCounts::now().since(timeline[0].1),
        "peak" => {
            let ticks = timeline.windows(2).map(|pair| pair[1].1.since(pair[0].1));
            ticks.reduce(WorkCounts::max).unwrap()
        }
        "freeze" => {
            let period = freezes.last_period_ms();
            assert!(!period.is_empty(), "the freeze took no time");
            let before = |ms| timeline.iter().find(|it| it.0 >= ms).unwrap().1;
            before(period.end() + 1).since(before(*period.start()))
        }
        other => panic!("unknown measurement: {other}"),
    }
}

impl ScriptRunner {
    fn start(variables: BTreeMap<String, String>) -> Self {
        let number = |name: &str| variables[name].parse::<u32>().unwrap();
        let cluster = MeteredCluster::start(ClusterDimensions {
            nodes: number("nodes"),
            groups: number("groups"),
            vnodes: number("vnodes"),
            has_gateway: number("gateway") != 0,
            is_balanced: number("balance") != 0,
            log_bytes_max: u64::from(number("log_kib")) << 10,
        });
        let mut runner = Self {
            cluster,
            variables,
            streams: Vec::new(),
            session: None,
            last_response: String::new(),
        };
        // The traffic of the bootstrap ends meanwhile.
        runner.sleep(1000);
        runner
    }

    fn expand(&self, text: &str) -> String {
        let mut parts = text.split('{');
        let mut expanded = parts.next().unwrap().to_owned();
        for part in parts {
            match part
                .split_once('}')
                .filter(|_| part.starts_with(char::is_alphabetic))
            {
                Some((name, rest)) => {
                    expanded.extend([self.variables.get(name).expect(name), rest])
                }
                None => expanded.extend(["{", part]),
            }
        }
        expanded
    }

    /// Runs steps that are separated by semicolons. The body of a loop extends to the end of the line.
    fn run_line(&mut self, line: &str) {
        if let (verb @ ("for" | "many" | "together"), rest) = split_word(line) {
            let (head, body) = rest.split_once(": ").expect(line);
            let (variable, count) = split_word(head);
            let mut requests = Vec::new();
            for index in 0..self.expand(count).parse::<u64>().expect(line) {
                self.variables
                    .insert(variable.to_owned(), format!("{index:05}"));
                match verb {
                    "for" => self.run_line(body),
                    _ => requests.push(self.expand(body)),
                }
            }
            let concurrency = match verb {
                "together" => usize::MAX,
                _ => CONCURRENCY,
            };
            requests
                .chunks(concurrency)
                .for_each(|it| self.call_http(it));
        } else if let Some((first, rest)) = line.split_once("; ") {
            self.run_line(first);
            self.run_line(rest);
        } else {
            self.run_step(&self.expand(line));
        }
    }

    fn run_step(&mut self, step: &str) {
        let (verb, rest) = split_word(step);
        match verb {
            "GET" | "PUT" | "POST" | "DELETE" => self.call_http(&[step.to_owned()]),
            "zk" => self.call_zookeeper(step),
            "save" => self.save(rest),
            "open" => self
                .streams
                .push(ScriptConnection::open(&self.cluster, rest)),
            "send" => self.streams.iter_mut().for_each(|it| it.send(rest)),
            "await" => self.await_all(rest),
            "next" => {
                let mut stream = self.streams.remove(0);
                self.cluster.run_until(rest, |_| stream.consume(rest));
            }
            "take" => {
                let mut stream = self.streams.remove(0);
                self.cluster.run_until(step, |_| stream.receive());
                self.last_response = stream.text;
            }
            "sleep" => self.sleep(rest.parse().expect(step)),
            "tick" => (0..rest.parse().expect(step)).for_each(|_: u64| self.cluster.tick(1)),
            "suspend" => self.cluster.suspend(rest.parse().expect(step)),
            "join" => self.cluster.add_nodes(rest.parse().expect(step)),
            "restart" => self.cluster.restart(),
            "move" => self.move_vnode(rest),
            _ => panic!("unknown step: {step}"),
        }
    }

    fn sleep(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(IDLE_TICK_MS) {
            self.cluster.tick(IDLE_TICK_MS);
        }
        self.streams.iter_mut().for_each(|it| _ = it.receive());
    }

    fn call_http(&mut self, steps: &[String]) {
        let calls = Vec::from_iter(steps.iter().map(|step| {
            let (request, expected) = step.split_once(" => ").unwrap_or((step, ""));
            (
                step,
                expected,
                ScriptConnection::open(&self.cluster, request),
            )
        }));
        for (step, expected, mut connection) in calls {
            self.cluster.run_until(step, |_| connection.receive());
            let text = connection.text;
            assert!(
                text.starts_with("HTTP/1.1 2") && text.contains(expected),
                "`{step}` received {text}"
            );
            self.last_response = text;
        }
    }

    fn call_zookeeper(&mut self, step: &str) {
        match &mut self.session {
            Some(session) => session.send(step),
            None => self.session = Some(ScriptConnection::open(&self.cluster, step)),
        }
        let session = self.session.as_mut().unwrap();
        self.cluster.run_until(step, |_| session.consume("reply"));
        self.session.take_if(|_| step == "zk close");
    }

    fn save(&mut self, arguments: &str) {
        let (name, pointer) = split_word(arguments);
        let (_, text) = self.last_response.split_once("\r\n\r\n").unwrap();
        let body: Value = serde_json::from_str(text).expect(text);
        let value = body.pointer(pointer).expect(text);
        let value = value.as_str().map_or(value.to_string(), str::to_owned);
        self.variables.insert(name.to_owned(), value);
    }

    fn await_all(&mut self, expected: &str) {
        assert!(!self.streams.is_empty(), "no connection is open");
        for stream in &mut self.streams {
            self.cluster
                .run_until(expected, |_| stream.consume(expected));
        }
    }

    /// Moves a key's vnode to a group, unless that group has it.
    fn move_vnode(&mut self, arguments: &str) {
        let (key, to) = split_word(arguments);
        let to: u32 = to.parse().expect(arguments);
        let (vnode, from) = self.cluster.map().locate(key.as_bytes());
        if from.0 != to {
            self.run_step(&format!(
                r#"POST /v1/vnodes/move {{"vnodes": [{}], "to": {to}}}"#,
                vnode.0
            ));
        }
        self.cluster.run_until("the move", |cluster| {
            let map = cluster.map();
            map.owner(vnode).0 == to && map.pending().moves.is_empty()
        });
    }
}
