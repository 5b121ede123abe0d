//! Information about this node for etcd's API.

use std::path::PathBuf;
use std::sync::Arc;

use caucus_engine::{Engine, SpaceState, Stats, run_in_place};
use caucus_frontend::etcd::{Database, NodeFacts};
use caucus_ring::NodeId;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;

/// The node and its engine.
pub(super) struct Facts {
    node: NodeId,
    engine: Arc<dyn Engine>,
    data_dir: PathBuf,
    /// Allows one defragmentation at a time, because concurrent ones would only slow each other down.
    defragmenting: Arc<Semaphore>,
}

impl Facts {
    pub(super) fn new(node: NodeId, engine: Arc<dyn Engine>, data_dir: PathBuf) -> Facts {
        Facts {
            node,
            engine,
            data_dir,
            defragmenting: Arc::new(Semaphore::new(1)),
        }
    }
}

/// Returns the size of the database. `is_full` is always false, because the statistics do not include it.
pub(super) fn database(stats: &Stats) -> Database {
    let (bytes, data_bytes) = match stats.disk_bytes + stats.wal_bytes {
        // The memory engine has no files. The size is never 0, because clients divide by it.
        0 => (stats.memtable_bytes.max(1), stats.memtable_bytes.max(1)),
        // The WAL is in use as far as it holds the records of the memtables. A young store has no other data.
        files => (
            files,
            stats.disk_bytes + stats.wal_bytes.min(stats.memtable_bytes),
        ),
    };
    Database {
        bytes,
        data_bytes,
        is_full: false,
        is_corrupt: stats.corruption.is_some(),
    }
}

impl NodeFacts for Facts {
    fn node(&self) -> NodeId {
        self.node
    }

    fn database(&self) -> Database {
        Database {
            is_full: self.engine.space() != SpaceState::Ok,
            ..database(&run_in_place(|| self.engine.stats()))
        }
    }

    fn scratch(&self) -> PathBuf {
        self.data_dir.clone()
    }

    fn defragment(&self) -> BoxFuture<'static, Result<(), String>> {
        let engine = self.engine.clone();
        let turn = self.defragmenting.clone().try_acquire_owned();
        Box::pin(async move {
            let Ok(turn) = turn else {
                return Err("the database is already being defragmented".to_owned());
            };
            let compacted = tokio::task::spawn_blocking(move || {
                let done = engine.compact();
                drop(turn);
                done
            });
            match compacted.await {
                // A skipped log is no failure, because purges free its space.
                Ok(Ok(_)) => Ok(()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("the database could not be defragmented".to_owned()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_size_is_never_zero() {
        let size = |stats: Stats| {
            let database = database(&stats);
            (database.bytes, database.data_bytes)
        };
        assert_eq!(size(Stats::default()), (1, 1));
        let memory = Stats {
            memtable_bytes: 7,
            ..Stats::default()
        };
        assert_eq!(size(memory.clone()), (7, 7));
        let files = Stats {
            disk_bytes: 20,
            wal_bytes: 3,
            ..memory
        };
        assert_eq!(size(files.clone()), (23, 23));
        let young = Stats {
            disk_bytes: 0,
            wal_bytes: 30,
            ..files
        };
        assert_eq!(size(young), (30, 7));
    }
}
