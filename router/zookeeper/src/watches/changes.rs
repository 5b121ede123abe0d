//! Converts the record changes of one revision to ZooKeeper's events, in ZooKeeper's order.
//!
//! A `multi` with several changes lists them in the tree's journal record. Any other revision changes each znode at most
//! once, so its records show all events.
//!
//! A restore can store any record under a key that its user may write, so the key alone determines the role of a record.

use std::collections::BTreeMap;
use std::sync::Arc;

use caucus_api::shard::{ZnodeAcl, ZnodeJournal};
use caucus_api::{ZnodeStepKind, znode};
use caucus_router::watch::Event;
use caucus_zookeeper_wire::EventType;

use super::table::ZnodeChange;

/// Receives the events of one revision of a tree.
struct Emitter<'a> {
    root: &'a [u8],
    revision: u64,
    deliver: &'a mut dyn FnMut(&ZnodeChange<'_>),
}

/// Calls `deliver` for each event that the changes of one revision cause.
pub(super) fn each(root: &[u8], events: &[Arc<Event>], deliver: &mut dyn FnMut(&ZnodeChange<'_>)) {
    let Some(first) = events.first() else {
        return;
    };
    let mut emitter = Emitter {
        root,
        revision: first.revision,
        deliver,
    };
    let journal = events.iter().find(|event| znode::is_journal(&event.key));
    match journal.and_then(|event| event.record.as_ref()?.directory.as_ref()?.journal.as_ref()) {
        Some(journal) => emitter.emit_journal(journal),
        None => emitter.emit_records(events),
    }
}

impl Emitter<'_> {
    fn emit(&mut self, what: EventType, path: &[u8], acl: &[ZnodeAcl]) {
        let Ok(text) = std::str::from_utf8(path) else {
            return;
        };
        (self.deliver)(&ZnodeChange {
            key: &znode::key(self.root, path),
            directory: &znode::directory(self.root, path),
            path: text.into(),
            what,
            revision: self.revision,
            acl,
        });
    }

    fn emit_journal(&mut self, journal: &ZnodeJournal) {
        for change in &journal.changes {
            let acls = [change.acl, change.parent_acl].map(|at| journal.acls.get(at as usize));
            let [Some(acl), Some(parent_acl)] = acls else {
                continue;
            };
            let what = match change.kind() {
                ZnodeStepKind::Create => EventType::NodeCreated,
                ZnodeStepKind::Delete => EventType::NodeDeleted,
                _ => EventType::NodeDataChanged,
            };
            self.emit(what, &change.path, &acl.entries);
            if what != EventType::NodeDataChanged {
                let parent = znode::parent(&change.path);
                self.emit(EventType::NodeChildrenChanged, parent, &parent_acl.entries);
            }
        }
    }

    fn emit_records(&mut self, events: &[Arc<Event>]) {
        // The znodes whose children changed, each with its ACL and whether it has had an event.
        let mut parents = BTreeMap::new();
        for event in events.iter().filter(|event| event.key.ends_with(b"/")) {
            let directory = event.record.as_ref().and_then(|it| it.directory.as_ref());
            if let Some(directory) = directory.filter(|it| it.child_revision == self.revision)
                && let Some(path) = znode::path(self.root, &event.key)
            {
                parents.insert(path, (&directory.acl, false));
            }
        }
        for event in events.iter().filter(|event| !event.key.ends_with(b"/")) {
            let shown = event.record.as_ref().or(event.previous.as_ref());
            let shown = shown.and_then(|record| record.znode.as_ref());
            let Some((shown, path)) = shown.zip(znode::path(self.root, &event.key)) else {
                continue;
            };
            for what in kinds(event) {
                self.emit(*what, &path, &shown.acl);
                let parent = znode::parent(&path);
                if *what != EventType::NodeDataChanged
                    && let Some((acl, has_event)) = parents.get_mut(parent)
                {
                    *has_event = true;
                    self.emit(EventType::NodeChildrenChanged, parent, acl);
                }
            }
        }
        // In the history of earlier releases, a child can be created and deleted in one revision without a trace of its own.
        for (path, (acl, has_event)) in parents {
            if !has_event {
                self.emit(EventType::NodeChildrenChanged, &path, acl);
            }
        }
    }
}

/// Returns the events that a change of a znode's record causes for the znode itself.
fn kinds(event: &Event) -> &'static [EventType] {
    let Some(record) = &event.record else {
        return &[EventType::NodeDeleted];
    };
    let data_revision = record.znode.as_ref().map(|znode| znode.data_revision);
    match record.create_revision == event.revision {
        true if event.previous.is_some() => &[EventType::NodeDeleted, EventType::NodeCreated],
        true => &[EventType::NodeCreated],
        false if data_revision == Some(event.revision) => &[EventType::NodeDataChanged],
        // Only the ACL changed.
        false => &[],
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Directory, Record, Znode};

    use super::*;

    #[test]
    fn the_key_determines_the_role_of_a_record() {
        let directory = Directory {
            child_revision: 7,
            journal: Some(ZnodeJournal::default().into()),
            ..Directory::default()
        };
        let record = Record {
            create_revision: 7,
            znode: Some(Znode::default().into()),
            directory: Some(directory.into()),
            ..Record::default()
        };
        for (key, expected) in [
            ("/@zk/t/a", EventType::NodeCreated),
            ("/@zk/t/a/", EventType::NodeChildrenChanged),
        ] {
            let event = Arc::new(Event {
                revision: 7,
                key: key.into(),
                record: Some(record.clone()),
                previous: None,
                event_order: 0,
            });
            let mut emitted = Vec::new();
            each(b"/@zk/t/", &[event], &mut |change| {
                emitted.push(change.what)
            });
            assert_eq!(emitted, [expected], "{key}");
        }
    }
}
