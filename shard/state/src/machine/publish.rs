//! Publishes the state after an apply round, at startup, and after the installation of a snapshot.

use std::sync::Arc;

use caucus_planted as planted;
use caucus_raft::Position;

use super::GroupState;
use crate::engine_view::EngineView;
use crate::replica_view::{Hashed, ReplicaView};
use crate::scope::Scope;

impl GroupState {
    /// Isolates the readers of the published view. Must be called before the stored state changes.
    pub(super) fn freeze_view(&mut self) {
        self.is_cached |= self.published.view().engine.freeze();
    }

    /// Releases the snapshot of a view that gets no successor. On a full disk, it would keep deleted data from being reclaimed.
    pub(super) fn thaw_view(&self) {
        self.published.publish(|_, view| ReplicaView {
            engine: EngineView::new(self.engine.clone()),
            ..view.clone()
        });
    }

    /// Publishes the state, all of whose changes have reached the engine.
    pub(super) fn publish(&mut self, at: Position) {
        let has_ingested = self.ingest.has_changed;
        self.update_ingest_lock();
        let view = self.next_view(at);
        let (resolved, highest) = (view.resolved, view.highest);
        let resets_feed = std::mem::take(&mut self.resets_feed);
        if resets_feed {
            // An installed snapshot has replaced the state without a write.
            self.freeze_view();
            self.publish_torn_view(&view);
        }
        self.published.publish(|feed, _| {
            // After a recovery, a staged batch can repeat resolved revisions: a leader of 0.4.0 accepts it, and any
            // leader may have resolved less than this replica. Watchers then read the history.
            let position = feed.position();
            let repeats = has_ingested && self.changes.iter().any(|it| it.revision <= position);
            if repeats {
                self.changes.clear();
            }
            feed.push(self.changes.drain(..), resolved);
            if resets_feed || repeats {
                feed.begin(resolved, highest);
            }
            view
        });
        self.attempts.publish(self.published.prepared());
    }

    fn next_view(&mut self, at: Position) -> ReplicaView {
        let old = self.published.view();
        let (scope, moves, cache) = if std::mem::take(&mut self.rescoped) {
            let (routing, owned) = (self.routing.clone(), self.vnodes.owned().clone());
            let scope = Arc::new(Scope { routing, owned });
            (scope, Arc::new(self.pending()), old.cache.cleared())
        } else {
            let stale = if self.is_cached {
                &self.changes[..]
            } else {
                &[]
            };
            (old.scope.clone(), old.moves.clone(), old.cache.after(stale))
        };
        let blockers = self.attempts.blockers().chain(self.ingest.lock.clone());
        ReplicaView {
            engine: EngineView::new(self.engine.clone()),
            storage: self.storage,
            scope,
            occupied: self.occupied.clone(),
            key_counts: self.vnodes.key_counts(),
            applied: Hashed {
                index: at.index,
                term: at.term,
                hash: self.vnodes.total(),
            },
            highest: self.highest,
            resolved: self.attempts.resolved(self.highest),
            compacted: self.compacted,
            history_floor: self.history_floor,
            pins_broken_below: self.pins_broken_below,
            locks: old.locks.successor(blockers),
            moves,
            taken: self.arrivals.taken,
            idempotency: self.idempotent.summary(),
            is_following: self.ingest.is_following(),
            last_ingest: self.ingest.last_step(),
            separates_values: self.separates_values,
            cache,
        }
    }

    /// Planted bugs: publishes a part of the next view ahead of the rest.
    fn publish_torn_view(&self, next: &ReplicaView) {
        if planted::is(planted::SCOPE_BEFORE_FEED) {
            self.published.publish(|_, _| next.clone());
        } else if planted::is(planted::REVISION_OF_EARLIER_VIEW) {
            self.published.publish(|feed, old| {
                feed.begin(old.resolved, next.highest);
                ReplicaView {
                    highest: old.highest,
                    ..next.clone()
                }
            });
        }
    }
}
