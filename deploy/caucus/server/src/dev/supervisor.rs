//! Starts the nodes of a development cluster, reports their exits, and stops them.

use std::time::Duration;

use caucus_process::fatal::Fatal;
use caucus_process::log_queue::STDERR;
use caucus_process::stdout::print_bytes;
use caucus_sdk::{ApiRequest, ClientFiles, Endpoints, Identity};
use caucus_sync::watch;
use http::Method;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::add_node::{AddNodeRequests, READY_TIMEOUT};
use super::child::{self, StopOrder};
use super::layout::{self, DevNode, NODES_MAX};
use super::{Args, hints};
use crate::rejoin::{ID_REFUSALS, REMOVED};

/// The interval between readiness probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which ready nodes wait for their remaining groups. A cluster must also start with a lost group.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that nodes get for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The owner of the child processes.
pub(super) struct DevSupervisor {
    args: Args,
    running: Vec<DevNode>,
    stop: watch::Sender<StopOrder>,
    ended: mpsc::Sender<(u32, Fatal)>,
    ends: mpsc::Receiver<(u32, Fatal)>,
}

impl DevSupervisor {
    pub(super) fn new(args: Args) -> DevSupervisor {
        let (ended, ends) = mpsc::channel(NODES_MAX as usize);
        DevSupervisor {
            args,
            running: Vec::new(),
            stop: watch::channel(StopOrder::No).0,
            ended,
            ends,
        }
    }

    /// Runs the cluster. Returns if a member exits during startup, or when all nodes have exited.
    pub(super) async fn run(
        &mut self,
        places: Vec<DevNode>,
        requests: &AddNodeRequests,
    ) -> Result<(), Fatal> {
        let added = places.iter().filter(|place| place.is_added);
        let added = Vec::from_iter(added.map(|place| place.id));
        places.into_iter().try_for_each(|place| self.start(place))?;
        while let Some((id, error)) = self.await_ready(None).await? {
            // An interrupted `add_node` can leave the directory of a refused node.
            let is_leftover = added.contains(&id) && is_id_refusal(&error);
            let is_member = !is_leftover && !error.message.contains(REMOVED);
            if is_member || self.running.is_empty() {
                return Err(error);
            }
            STDERR.urgent_line(&error.message);
        }
        let url = self.running[0].url();
        let next_steps = hints::next_steps(&self.args, &url);
        let (sender, mut announced) = mpsc::channel(1);
        // The receiver is gone if this process is exiting.
        std::thread::spawn(move || _ = sender.try_send(announce(&url, &next_steps)));
        while !self.running.is_empty() {
            tokio::select! {
                (_, end) = self.next_exit() => STDERR.urgent_line(&end.message),
                Some(printed) = announced.recv() => printed?,
                () = requests.receive() => requests.respond(self.add_node().await),
            }
        }
        Err(Fatal::failed("all nodes have exited"))
    }

    fn start(&mut self, place: DevNode) -> Result<(), Fatal> {
        let pid = child::start(&place, self.stop.subscribe(), self.ended.clone())?;
        STDERR.line(&format!("node {} pid {pid} {}", place.id, place.url()));
        self.running.push(place);
        Ok(())
    }

    async fn next_exit(&mut self) -> (u32, Fatal) {
        let (id, end) = self.ends.recv().await.expect("the supervisor has a sender");
        self.running.retain(|place| place.id != id);
        (id, end)
    }

    /// Waits until one node or all running nodes are ready. If such a node exits first, returns that exit.
    async fn await_ready(&mut self, only: Option<u32>) -> Result<Option<(u32, Fatal)>, Fatal> {
        let is_awaited = |id: u32| only.is_none_or(|only| only == id);
        let awaited = self.running.iter().filter(|place| is_awaited(place.id));
        let urls = Vec::from_iter(awaited.map(DevNode::url));
        let files = client_files(&self.args);
        let endpoints = Endpoints::with_tls(&urls, PROBE_TIMEOUT, &files).map_err(Fatal::setup)?;
        loop {
            let (id, end) = tokio::select! {
                () = all_ready(&endpoints) => return Ok(None),
                exit = self.next_exit() => exit,
            };
            if is_awaited(id) {
                return Ok(Some((id, end)));
            }
            STDERR.urgent_line(&end.message);
        }
    }

    /// Starts a node under the first ID whose directory and ports are free, and which the cluster accepts.
    async fn add_node(&mut self) -> Result<String, Fatal> {
        for id in 1..=NODES_MAX {
            let Some(place) = layout::vacant_place(&self.args, id)? else {
                continue;
            };
            let (url, dir) = (place.url(), place.dir.clone());
            // The creation is exclusive, so the removal below never deletes an existing directory.
            caucus_process::private::directories()
                .create(&dir)
                .map_err(|error| Fatal::failed(format!("{}: {error}", dir.display())))?;
            place.write()?;
            self.start(place)?;
            let started = timeout(READY_TIMEOUT, self.await_ready(Some(id))).await;
            if let Ok(Ok(Some((_, end)))) = &started {
                STDERR.urgent_line(&end.message);
            }
            match started {
                Ok(Ok(None)) => return Ok(format!("Node {id} is ready at {url}.")),
                // The ID belongs to a removed node, or to one that `caucus join` has started.
                Ok(Ok(Some((_, end)))) if is_id_refusal(&end) => {
                    std::fs::remove_dir_all(dir).map_err(Fatal::failed)?;
                }
                Ok(Ok(Some((_, end))) | Err(end)) => return Err(end),
                Err(_) => {
                    return Err(Fatal::failed(format!(
                        "node {id} is running but not ready; check `caucus cluster status`"
                    )));
                }
            }
        }
        Err(Fatal::failed(format!(
            "no node ID up to {NODES_MAX} is unused and has free ports"
        )))
    }

    /// Signals all nodes to stop, reports those that crash, and kills those that exceed the timeout.
    pub(super) async fn take_down(mut self) {
        self.stop.send_replace(StopOrder::Interrupt);
        if timeout(STOP_TIMEOUT, self.all_exited()).await.is_err() {
            self.stop.send_replace(StopOrder::Kill);
            self.all_exited().await;
        }
    }

    async fn all_exited(&mut self) {
        while !self.running.is_empty() {
            let (_, end) = self.next_exit().await;
            if child::is_crash(&end) {
                STDERR.urgent_line(&end.message);
            }
        }
    }
}

/// Prints the ready line after the lines that precede it. Standard output may block like standard error.
fn announce(url: &str, next_steps: &str) -> Result<(), Fatal> {
    STDERR.settle();
    print_bytes(format!("ready {url}\n").as_bytes())?;
    STDERR.line(next_steps.trim_end());
    Ok(())
}

fn is_id_refusal(exit: &Fatal) -> bool {
    ID_REFUSALS.iter().any(|part| exit.message.contains(part))
}

fn client_files(args: &Args) -> ClientFiles {
    ClientFiles {
        ca: args.tls.then(|| args.data_dir.join("ca.crt")),
        revoked: None,
        issued: None,
        identity: args.tls.then(|| Identity {
            cert: args.data_dir.join("client.crt"),
            key: args.data_dir.join("client.key"),
        }),
    }
}

async fn all_ready(endpoints: &Endpoints) {
    for index in 0..endpoints.len() {
        while !endpoints.is_ready(index).await {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
    // A node is ready as soon as one group serves, but a script that starts at once may need all of them.
    let request = ApiRequest::new(Method::GET, "/readyz/linearizable_read".to_owned());
    let all_groups = async {
        for index in 0..endpoints.len() {
            while endpoints.attempt(index, &request).await.is_err() {
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        }
    };
    _ = timeout(GROUPS_TIMEOUT, all_groups).await;
}
