//! The ACL checks of watch events.

use std::collections::BTreeSet;
use std::sync::Arc;

use caucus_router::Error;
use caucus_router::watch::{End, Event, WatchMessage, WatchSpec, WatchUpdate};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{AclReader, has_znode_data};
use crate::Accessor;

/// Removes the data of protected znodes from the messages of one consumer.
#[derive(Default)]
pub(crate) struct EventFilter {
    /// The events up to this revision may be older than their watch, so the current ACLs apply to them too.
    replayed_through: u64,
    pending: Option<PendingMessage>,
}

/// A message that waits for the current ACLs of its znodes. A task reads them, so that the wait is cancel safe.
struct PendingMessage {
    message: WatchMessage,
    /// The reader with those ACLs, and the last granted revision at the start of the lookup.
    lookup: AbortOnDropHandle<Result<(AclReader, u64), Error>>,
    /// Whether the lookup has started after all watches were opened.
    follows_all_watches: bool,
}

fn reveals_znode(event: &Event) -> bool {
    let mut records = event.record.iter().chain(&event.previous);
    records.any(has_znode_data)
}

impl EventFilter {
    pub(crate) fn open(&mut self, spec: &WatchSpec) {
        if spec.from.is_some() {
            self.replayed_through = u64::MAX;
            if let Some(pending) = &mut self.pending {
                pending.follows_all_watches = false;
            }
        }
    }

    pub(crate) fn close(&mut self, watch: u64) {
        self.pending
            .take_if(|pending| pending.message.watch == watch);
    }

    /// Returns the message as the principal may see it, or `None` if it is now pending.
    #[inline]
    pub(crate) fn filter(
        &mut self,
        accessor: &Accessor,
        message: WatchMessage,
    ) -> Option<WatchMessage> {
        match &message.update {
            WatchUpdate::Events { events, .. }
                if events.iter().any(|event| reveals_znode(event)) =>
            {
                self.filter_znodes(accessor, message)
            }
            WatchUpdate::Events { .. } | WatchUpdate::Ended(_) => Some(message),
        }
    }

    #[cold]
    fn filter_znodes(
        &mut self,
        accessor: &Accessor,
        message: WatchMessage,
    ) -> Option<WatchMessage> {
        let (Some(mut reader), WatchUpdate::Events { events, .. }) =
            (accessor.acl_reader(), &message.update)
        else {
            return Some(message);
        };
        let is_replayed = |event: &&Arc<Event>| event.revision <= self.replayed_through;
        let replayed = events.iter().filter(is_replayed);
        let replayed = replayed.filter(|event| reveals_znode(event));
        let keys: BTreeSet<_> = replayed.map(|event| event.key.clone()).collect();
        if keys.is_empty() {
            return Some(conceal(accessor, &reader, message));
        }
        let accessor = accessor.clone();
        let lookup = tokio::spawn(async move {
            let deadline = Instant::now() + accessor.options().timeout_max;
            let granted = accessor.granted(deadline).await?;
            accessor.find_protected(&mut reader, keys, deadline).await?;
            Ok((reader, granted.0))
        });
        self.pending = Some(PendingMessage {
            message,
            lookup: AbortOnDropHandle::new(lookup),
            follows_all_watches: true,
        });
        None
    }

    /// Returns the pending message, if there is one. Cancel safe.
    pub(crate) async fn resume(&mut self, accessor: &Accessor) -> Option<WatchMessage> {
        let found = (&mut self.pending.as_mut()?.lookup).await;
        let pending = self.pending.take()?;
        let why = match found {
            Ok(Ok((reader, granted))) => {
                if pending.follows_all_watches {
                    self.replayed_through = self.replayed_through.min(granted);
                }
                return Some(conceal(accessor, &reader, pending.message));
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        let end = End::Refused(format!("cannot read the ACLs of the watched znodes: {why}"));
        Some(WatchMessage::ended(pending.message.watch, end))
    }
}

/// Omits the events and the previous versions that are protected, or ends a watch that requires all of them.
fn conceal(accessor: &Accessor, reader: &AclReader, mut message: WatchMessage) -> WatchMessage {
    let WatchUpdate::Events { events, .. } = &mut message.update else {
        return message;
    };
    let is_protected = |event: &Event| reader.conceals(&event.key, event.record.as_ref());
    if accessor.caller.acl_options.requires_all
        && let Some(event) = events.iter().find(|event| is_protected(event))
    {
        let denial = accessor.acl_denial("reading its data", Some(&event.key));
        return WatchMessage::ended(message.watch, End::Denied(denial));
    }
    events.retain(|event| !is_protected(event));
    for event in events {
        if reader.conceals(&event.key, event.previous.as_ref()) {
            Arc::make_mut(event).previous = None;
        }
    }
    message
}
