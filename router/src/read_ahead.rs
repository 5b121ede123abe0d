//! Keeps the items that groups returned beyond the end of a merged page.
//!
//! A page ends where the first group's part ends. Without this buffer, a group whose keys come later would read and send the same
//! part again for every page before them.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_api::ReplyBody;
use caucus_api::shard::Reply;
use caucus_ring::{Epoch, GroupId};
use caucus_sync::Mutex;

/// The buffer of one listing at a fixed revision. It holds the last reply of each group, at most one page in total.
/// Between pages, the listing may only advance its start, change its limit or stop counting.
#[derive(Debug, Clone, Default)]
pub struct ReadAhead(Arc<Mutex<Replies>>);

#[derive(Debug, Default)]
struct Replies {
    /// The map that assigned the vnodes of these replies.
    epoch: Option<Epoch>,
    groups: BTreeMap<GroupId, Reply>,
}

impl PartialEq for ReadAhead {
    fn eq(&self, other: &ReadAhead) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ReadAhead {}

impl ReadAhead {
    /// Returns the remainder of a group's last reply, or `None` if the group must be queried.
    pub(crate) fn rest(&self, epoch: Epoch, group: GroupId, start: &Bytes) -> Option<Reply> {
        let mut replies = self.of(epoch);
        let reply = replies.groups.get_mut(&group)?;
        let Some(ReplyBody::Listed(listed)) = &mut reply.body else {
            return None;
        };
        // The page that fetched the reply has reported its cost.
        reply.scanned_bytes = 0;
        listed.items.retain(|item| item.key >= *start);
        (!listed.items.is_empty() || !listed.more).then(|| reply.clone())
    }

    pub(crate) fn keep(&self, epoch: Epoch, group: GroupId, reply: &Reply) {
        self.of(epoch).groups.insert(group, reply.clone());
    }

    fn of(&self, epoch: Epoch) -> MutexGuard<'_, Replies> {
        let mut replies = self.0.lock().expect("the mutex is not poisoned");
        if replies.epoch.replace(epoch) != Some(epoch) {
            replies.groups.clear();
        }
        replies
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Item, Listed};

    use super::*;
    use crate::merge::merge;

    const PART_KEYS: usize = 10;

    /// Lists 900 keys of three groups, and returns the number of keys that the groups sent.
    fn keys_sent(owner: fn(usize) -> usize, epoch_of_page: fn(u64) -> u64) -> usize {
        let key = |number: usize| Bytes::from(format!("{number:04}"));
        let (ahead, mut next) = (ReadAhead::default(), Some(Bytes::new()));
        let (mut sent, mut found, mut pages) = (0, Vec::new(), 0);
        while let Some(start) = next {
            let epoch = Epoch(epoch_of_page(pages));
            pages += 1;
            let parts = [0, 1, 2].map(|group: u32| {
                let reply = ahead
                    .rest(epoch, GroupId(group), &start)
                    .unwrap_or_else(|| {
                        let owned = (0..900)
                            .filter(|n| (owner(*n) + epoch.0 as usize) % 3 == group as usize);
                        let mut keys = owned.map(key).filter(|key| *key >= start);
                        let part = keys.by_ref().take(PART_KEYS);
                        let listed = Listed {
                            items: part.map(|key| Item { key, record: None }).collect(),
                            more: keys.next().is_some(),
                            ..Listed::default()
                        };
                        sent += listed.items.len();
                        let body = Some(ReplyBody::Listed(listed));
                        let reply = Reply {
                            body,
                            ..Reply::default()
                        };
                        ahead.keep(epoch, GroupId(group), &reply);
                        reply
                    });
                match reply.body {
                    Some(ReplyBody::Listed(listed)) => listed,
                    other => panic!("{other:?}"),
                }
            });
            let merged = merge(parts.into(), 25).unwrap();
            found.extend(merged.items.into_iter().map(|item| item.key));
            next = merged.next;
        }
        assert_eq!(found, (0..900).map(key).collect::<Vec<_>>());
        sent
    }

    #[test]
    fn groups_send_each_key_once() {
        assert_eq!(keys_sent(|key| key / 300, |_| 1), 900);
        assert_eq!(keys_sent(|key| key * key % 7, |_| 1), 900);
    }

    #[test]
    fn a_new_map_discards_the_buffer() {
        assert!(keys_sent(|key| key / 300, |page| page / 7) > 900);
    }
}
