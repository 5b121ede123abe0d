//! The node's copy of the timeline, in its data directory.
//!
//! The file is a cache, and therefore needs no format level and no sync: earlier releases ignore it, and a node that cannot
//! read it copies the timeline from the other nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use caucus_activity::Activity;
use caucus_activity::events::ClusterEvent;
use caucus_metrics::BackgroundTask;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const SAVE_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct StoredEvents {
    cluster: String,
    events: Vec<ClusterEvent>,
}

#[derive(Clone)]
pub(super) struct EventFile {
    path: PathBuf,
    cluster: String,
}

impl EventFile {
    pub(super) fn new(data_dir: &Path, cluster: &str) -> EventFile {
        EventFile {
            path: data_dir.join("events.json"),
            cluster: cluster.to_owned(),
        }
    }

    /// Returns no events if the file is missing, is corrupt or belongs to another cluster.
    pub(super) fn load(&self) -> Vec<ClusterEvent> {
        let parse = |bytes: Vec<u8>| Ok(serde_json::from_slice::<StoredEvents>(&bytes)?);
        match fs::read(&self.path).and_then(parse) {
            Ok(stored) if stored.cluster == self.cluster => stored.events,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, file = %self.path.display(), "cannot read the event timeline; copying it from the other nodes");
                Vec::new()
            }
            Ok(_) | Err(_) => Vec::new(),
        }
    }

    fn save(self, events: Vec<ClusterEvent>) -> io::Result<()> {
        let bytes = serde_json::to_vec(&StoredEvents {
            cluster: self.cluster,
            events,
        })?;
        let temporary = self.path.with_extension("new");
        let saved = fs::write(&temporary, bytes).and_then(|()| fs::rename(&temporary, &self.path));
        saved.inspect_err(|_| _ = fs::remove_file(&temporary))
    }

    /// Saves the timeline whenever it has changed, and a last time at shutdown.
    pub(super) async fn keep_current(&self, activity: &Activity, shutdown: &CancellationToken) {
        let (mut saved, mut interval, mut is_last) = (0, SAVE_INTERVAL, false);
        while !is_last {
            is_last = timeout(interval, shutdown.cancelled()).await.is_ok();
            let version = activity.events_version();
            if version == saved {
                continue;
            }
            let (file, events) = (self.clone(), activity.events(usize::MAX, |_| true));
            let result = tokio::task::spawn_blocking(move || file.save(events));
            // A hung disk must not keep the node from reaching its shutdown timeout.
            let abandoned = async {
                shutdown.cancelled().await;
                tokio::time::sleep(SAVE_INTERVAL).await;
            };
            let result = tokio::select! {
                result = result => result.unwrap_or_else(|error| Err(error.into())),
                () = abandoned => return,
            };
            match result {
                Ok(()) => (saved, interval) = (version, SAVE_INTERVAL),
                Err(error) => {
                    let file = self.path.display();
                    BackgroundTask::NodeState.failed(format_args!("{file}: {error}"));
                    interval = RETRY_INTERVAL;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_ring::NodeId;

    use super::*;

    #[test]
    fn only_an_intact_file_of_the_same_cluster_is_loaded() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = EventFile::new(dir.path(), "a");
        assert_eq!(file.load(), []);
        let events = vec![ClusterEvent::node_started(NodeId(1), "first", "1.0")];
        file.clone()
            .save(events.clone())
            .expect("the file is saved");
        assert_eq!(file.load(), events);
        assert_eq!(EventFile::new(dir.path(), "b").load(), []);
        fs::write(&file.path, r#"{"cluster":"a","events":[{"#).expect("the file is written");
        assert_eq!(file.load(), []);
    }
}
