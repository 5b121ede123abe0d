//! The commands and settings of the Compose file, with processes on loopback in place of its containers.

use std::path::Path;
use std::process::Command;

use caucus_tests::http::Client;
use caucus_tests::ports;
use caucus_tests::process::{ChildProcess, command, finish, run_at};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use serde_json::Value;

use super::manifests::{items, read, word};
use super::plain;

const NODES: [u16; 3] = [1, 2, 3];

struct Project<'a> {
    compose: Value,
    dir: &'a Path,
    base: u16,
}

impl Project<'_> {
    /// Returns the address that stands for the container's port 7400 + `offset`.
    fn address(&self, node: u16, offset: u16) -> String {
        format!("127.0.0.1:{}", self.base + 10 * (node - 1) + offset)
    }

    fn localized(&self, node: u16, text: &str) -> String {
        let text = text.replace("/var/lib/caucus-secret", plain(self.dir));
        let text = text.replace("localhost:7400", &self.address(node, 0));
        let text = text.replace("0.0.0.0:7402", &self.address(node, 2));
        let host =
            |text: String, node| text.replace(&format!("caucus-{node}"), &self.address(node, 0));
        NODES.into_iter().fold(text, host)
    }

    fn init(&self) -> Vec<u8> {
        let words = items(&self.compose["services"]["init"]["command"]).into_iter();
        let words = Vec::from_iter(words.map(|text| self.localized(1, word(text))));
        finish(command("").args(words)).succeeds();
        std::fs::read(self.dir.join("cluster.secret")).expect("the container writes the file")
    }

    /// Returns a command with the environment of a node's container.
    fn command(&self, node: u16, line: &str) -> Command {
        let mut command = command(line);
        let settings = &self.compose["services"][format!("caucus-{node}")]["environment"];
        for (name, value) in settings.as_object().expect("settings") {
            if let Some(value) = value.as_str() {
                command.env(name, self.localized(node, value));
            }
        }
        command.env(
            "CAUCUS_NODE_DATA_DIR",
            self.dir.join(format!("data-{node}")),
        );
        command
    }

    fn start(&self, node: u16) -> ChildProcess {
        let server = self.command(node, "server --set node.threads=1");
        ChildProcess::start_nodes(server, self.dir, &format!("node-{node}"))
    }
}

#[test]
fn compose_starts_a_secure_cluster_that_empty_volumes_do_not_replace() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let project = Project {
        compose: read("docker/compose.yml"),
        dir: dir.path(),
        base: ports::free_base(3),
    };
    let secret = project.init();
    let nodes = NODES.map(|node| project.start(node));
    let health_check = word(&project.compose["x-node"]["healthcheck"]["test"][2]);
    let scraped = read("docker/prometheus.yml")["scrape_configs"][0]["static_configs"][0].take();
    for node in NODES {
        let is_healthy = || finish(&mut project.command(node, health_check)).code == Some(0);
        wait_until("the health check to pass", LIMIT, is_healthy);
        assert_eq!(
            scraped["targets"][usize::from(node) - 1],
            format!("caucus-{node}:7402")
        );
        let metrics = Client::new(&project.address(node, 2)).request("GET", "/metrics", &[], b"");
        assert_eq!(metrics.expect("the probe port has no TLS").status, 200);
        assert_ne!(
            run_at(&project.address(node, 0), "kv put /a 1").code,
            Some(0)
        );
    }
    let status = finish(&mut project.command(1, "auth status -o json")).json();
    assert_eq!(
        (&status["enabled"], &status["user"]),
        (&true.into(), &"root".into())
    );

    drop(nodes);
    for node in NODES {
        std::fs::remove_dir_all(dir.path().join(format!("data-{node}")))
            .expect("the node has data");
    }
    assert!(project.init() == secret, "the secret has changed");
    let mut nodes = NODES.map(|node| project.start(node));
    for node in &mut nodes {
        node.allow_exit("already belonged to a cluster");
    }
    let has_exited = |node: &mut ChildProcess| Some((node.ended()?.code(), node.stderr()));
    let (code, log) = wait_for("a node to exit", LIMIT, || {
        nodes.iter_mut().find_map(has_exited)
    });
    assert!(
        code == Some(2) && log.contains("already belonged to a cluster"),
        "{log}"
    );
}
