//! Tests of the merge with simulated groups. The tests count the items and the rounds of requests.

use std::collections::BTreeMap;

use caucus_api::ReplyBody;
use caucus_api::shard::{Listed, Record, Reply};
use caucus_ring::{Epoch, GroupId, Revision};

use super::*;
use crate::ReadAhead;

/// The sorted items of each group, and the work that a listing has caused.
#[derive(Default)]
struct SimulatedGroups {
    items: Vec<Vec<Item>>,
    sent: usize,
    rounds: usize,
    pages: usize,
}

impl SimulatedGroups {
    /// Assigns directories of equal size to pseudorandom groups.
    fn new(groups: usize, keys: usize, directory_keys: usize, value_bytes: usize) -> Self {
        let value = Bytes::from(vec![0_u8; value_bytes]);
        let (mut items, mut random) = (vec![Vec::new(); groups], 1_u64);
        for number in 0..keys {
            if number.is_multiple_of(directory_keys) {
                random = random.wrapping_mul(6364136223846793005).wrapping_add(1);
            }
            let record = Record {
                value: value.clone(),
                ..Record::default()
            };
            items[(random >> 33) as usize % groups].push(Item {
                key: Bytes::from(format!("{number:06}")),
                record: Some(record),
            });
        }
        SimulatedGroups {
            items,
            ..SimulatedGroups::default()
        }
    }

    fn read(&mut self, group: usize, start: &Bytes, size: PageSize) -> GroupBuffer {
        let items = &self.items[group];
        let (mut listed, mut bytes) = (Listed::default(), 0);
        for item in &items[items.partition_point(|item| item.key < *start)..] {
            listed.more = listed.items.len() >= size.keys || bytes >= size.bytes;
            if listed.more {
                break;
            }
            bytes += item_bytes(item);
            listed.items.push(item.clone());
        }
        self.sent += listed.items.len();
        GroupBuffer::new(reply(listed)).unwrap()
    }

    /// Reads a page as the router does, and returns it with the start of the next one.
    fn page(&mut self, listing: &Listing) -> (Vec<Item>, Option<Bytes>) {
        let (start, origin) = (&listing.start, (Epoch(1), Revision(1)));
        let (groups, ahead) = (self.items.len(), listing.read_ahead.as_ref());
        let limits = MergeLimits::new(listing, groups);
        let mut kept = ahead.map_or_else(BTreeMap::new, |ahead| ahead.take(origin, start));
        self.pages += 1;
        self.rounds += usize::from(kept.len() < groups);
        let mut buffers = Vec::from_iter((0..groups).map(|group| {
            let buffer = kept.remove(&GroupId(group as u32));
            buffer.unwrap_or_else(|| self.read(group, start, limits.share))
        }));
        let mut planned = plan(&buffers, &limits);
        while !planned.refills.is_empty() {
            self.rounds += 1;
            for (group, size) in planned.refills {
                let buffer = &mut buffers[group];
                if listing.revision.is_some() {
                    let start = buffer.next_key().unwrap();
                    buffer.append(self.read(group, &start, size));
                } else {
                    let size = limits.replacement(buffer, size);
                    buffer.replace(self.read(group, start, size));
                }
            }
            planned = plan(&buffers, &limits);
        }
        let (items, next) = take(&mut buffers, &planned.order);
        if let (Some(ahead), Some(next)) = (ahead, &next) {
            let buffers = (0..).map(GroupId).zip(buffers).collect();
            ahead.keep(origin, next.clone(), buffers, limits.share.bytes);
        }
        (items, next)
    }

    /// Reads all pages, and checks their keys and their limits.
    fn list(mut self, mut listing: Listing) -> Self {
        let mut expected = Vec::from_iter(self.items.iter().flatten().map(|it| it.key.clone()));
        expected.sort();
        expected.dedup();
        let mut found = Vec::new();
        loop {
            let (items, next) = self.page(&listing);
            let bytes: usize = items.iter().map(item_bytes).sum();
            assert!(items.len() <= listing.limit);
            assert!(bytes - items.last().map_or(0, item_bytes) < PAGE_BYTES_MAX);
            let is_full = items.len() == listing.limit || bytes >= PAGE_BYTES_MAX / FEW_GROUPS;
            found.extend(items.into_iter().map(|item| item.key));
            assert_eq!(next.is_some(), found.len() < expected.len());
            let Some(next) = next else { break };
            assert!(is_full);
            listing.start = next;
        }
        assert_eq!(found, expected);
        self
    }
}

fn reply(listed: Listed) -> Reply {
    Reply {
        body: Some(ReplyBody::Listed(listed)),
        ..Reply::default()
    }
}

fn snapshot(limit: usize) -> Listing {
    Listing {
        limit,
        revision: Some(Revision(1)),
        ..Listing::default()
    }
}

fn current(limit: usize) -> Listing {
    Listing {
        revision: None,
        ..snapshot(limit)
    }
}

fn backup() -> Listing {
    Listing {
        read_ahead: Some(ReadAhead::default()),
        ..snapshot(PAGE_KEYS_MAX)
    }
}

#[test]
fn pages_are_exact_for_any_distribution_of_the_keys() {
    for groups in [1, 2, 4, 30] {
        for (directory_keys, value_bytes) in [(1, 0), (7, 0), (300, 0), (7, 300_000)] {
            for limit in [1, 2, 25, 300, 301] {
                let buffered = Listing { limit, ..backup() };
                for listing in [snapshot(limit), current(limit), buffered] {
                    SimulatedGroups::new(groups, 300, directory_keys, value_bytes).list(listing);
                }
            }
        }
    }
}

#[test]
fn a_page_of_three_groups_takes_one_round() {
    for (directory_keys, value_bytes) in [(1, 10), (2000, 10), (1, 50_000), (2000, 50_000)] {
        for listing in [snapshot(500), current(500)] {
            let work = SimulatedGroups::new(3, 6000, directory_keys, value_bytes).list(listing);
            assert_eq!(work.rounds, work.pages);
        }
    }
}

#[test]
fn a_page_of_many_groups_fetches_a_small_multiple_of_its_keys() {
    for (directory_keys, factor) in [(1, 2), (10, 3), (1000, 4)] {
        let work = SimulatedGroups::new(60, 20_000, directory_keys, 100).list(snapshot(500));
        assert!(work.sent <= factor * 20_000, "{}", work.sent);
        assert!(work.rounds <= 8 * work.pages, "{}", work.rounds);
    }
}

#[test]
fn a_backup_fetches_each_key_once() {
    for (groups, directory_keys) in [(3, 1), (3, 5000), (100, 1), (100, 5000)] {
        let work = SimulatedGroups::new(groups, 30_000, directory_keys, 100).list(backup());
        assert_eq!(work.sent, 30_000);
    }
}

#[test]
fn a_large_directory_fills_the_pages_of_a_backup() {
    // The directory has 30 MB, which is more than 700 shares.
    let work = SimulatedGroups::new(100, 30_000, 30_000, 1000).list(backup());
    assert!(work.pages <= 15, "{}", work.pages);
    assert!(work.rounds <= 60, "{}", work.rounds);
}

#[test]
fn a_prefix_that_all_groups_fold_appears_once() {
    let prefixes = (0..1000).map(|number| Item {
        key: Bytes::from(format!("{number:04}/")),
        record: None,
    });
    let groups = SimulatedGroups {
        items: vec![prefixes.collect(); 30],
        ..SimulatedGroups::default()
    };
    let work = groups.list(Listing {
        delimiter: Bytes::from_static(b"/"),
        ..snapshot(100)
    });
    assert_eq!((work.pages, work.rounds), (10, 40));
}

#[test]
fn an_empty_reply_with_more_keys_is_rejected() {
    let listed = Listed {
        more: true,
        ..Listed::default()
    };
    assert!(GroupBuffer::new(reply(listed)).is_none());
    assert!(GroupBuffer::new(Reply::default()).is_none());
}
