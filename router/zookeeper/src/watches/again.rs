//! Restores a client's watches after a reconnect, and reports the changes that it missed.

use caucus_zookeeper::{Answer, Code, EventType, Read, Request, SetWatches, Stat};
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use tokio::time::Instant;

use super::{Kind, Told};
use crate::client::Client;
use crate::failure::Failure;

/// The maximum number of znodes checked concurrently.
const LOOKS_MAX: usize = 64;

/// The state that a client had read when it set a watch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Of {
    Data,
    /// The znode did not exist.
    Absence,
    Children,
}

impl Of {
    fn kind(self) -> Kind {
        match self {
            Of::Data | Of::Absence => Kind::Data,
            Of::Children => Kind::Child,
        }
    }

    /// Returns the event that the client missed since revision `seen`, given the znode's current stat.
    fn since(self, seen: i64, now: Option<&Stat>) -> Option<EventType> {
        match (self, now) {
            (Of::Absence, Some(_)) => Some(EventType::NodeCreated),
            (Of::Absence, None) => None,
            (Of::Data | Of::Children, None) => Some(EventType::NodeDeleted),
            (Of::Data, Some(now)) => (now.mzxid > seen).then_some(EventType::NodeDataChanged),
            (Of::Children, Some(now)) => {
                (now.pzxid > seen).then_some(EventType::NodeChildrenChanged)
            }
        }
    }
}

impl Client {
    /// Restores the watches, and returns the events to send before the response.
    pub(in super::super) async fn watch_again(
        &self,
        set: SetWatches,
        deadline: Instant,
    ) -> Result<Vec<Told>, Failure> {
        self.tree.lane.stand(deadline).await?;
        let seen = set.seen;
        let all = [
            (Of::Data, set.data),
            (Of::Absence, set.exist),
            (Of::Children, set.child),
        ];
        let all = all
            .into_iter()
            .flat_map(|(of, paths)| paths.into_iter().map(move |path| (of, path)));
        let looks = all.map(|(of, path)| self.look_again(of, path, seen, deadline));
        let looks: Vec<_> = looks.collect();
        let told = iter(looks).buffered(LOOKS_MAX);
        let told: Vec<Option<Told>> = told.try_collect().await?;
        Ok(told.into_iter().flatten().collect())
    }

    async fn look_again(
        &self,
        of: Of,
        path: String,
        seen: i64,
        deadline: Instant,
    ) -> Result<Option<Told>, Failure> {
        let lane = &self.tree.lane;
        lane.expect(&self.reader, &path, of.kind());
        let exists = Request::Exists(Read { path, watch: false });
        let found = self.look(&exists, seen.cast_unsigned(), deadline).await?;
        let Request::Exists(Read { path, .. }) = exists else {
            return Ok(None);
        };
        let now = match &found.answer {
            Ok(Answer::Stat(stat)) => Some(stat),
            Err(Code::NoNode) | Ok(_) => None,
            Err(_) => {
                lane.give_up(&self.reader, &path, of.kind());
                return Ok(None);
            }
        };
        match of.since(seen, now) {
            Some(what) => {
                lane.give_up(&self.reader, &path, of.kind());
                Ok(Some(Told {
                    revision: found.shown,
                    what,
                    path: path.into(),
                }))
            }
            None => Ok(lane.settle(&self.reader, &path, of.kind(), found.at)),
        }
    }
}
