//! The listing of the directory. A rejected listing has no successor, because its retry equals a listing that starts
//! later.

use super::{
    Action, CREATED, DIRECTORY, GROUPS, MISSING_KEY, NO_SNAPSHOT, SplitModel, State, WriteSets,
    indexes,
};

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct SplitListing {
    has_begun: bool,
    /// The last granted revision when the listing began.
    began_at: u8,
    /// Whether the groups are read at `began_at`, rather than at their current state.
    is_at_revision: bool,
    /// The keys that the request to each group names, until that group responds.
    unread: [u8; GROUPS],
    page: WriteSets,
}

impl SplitModel {
    pub(super) fn listing_steps(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.listing.has_begun {
            out.extend((0..GROUPS).filter_map(|group| self.list(s, group)));
            return;
        }
        for epoch in 0..=s.epoch {
            let unread = s.maps[epoch].map(|keys| keys & DIRECTORY);
            let listing = SplitListing {
                has_begun: true,
                began_at: s.revision,
                is_at_revision: self.lists_at_revision && !unread.contains(&DIRECTORY),
                unread,
                page: WriteSets::default(),
            };
            out.push((Action::BeginListing { epoch }, State { listing, ..*s }));
        }
    }

    /// Reads the part of one group. The read waits for a prepared transaction on its keys.
    fn list(&self, s: &State, group: usize) -> Option<(Action, State)> {
        let (named, local) = (s.listing.unread[group], &s.groups[group]);
        let is_served = match self.checks_ranges {
            true => local.owns(named),
            false => local.owned != 0,
        };
        if named == 0 || !is_served || local.locked & named != 0 {
            return None;
        }
        let revision = match s.listing.is_at_revision {
            true => s.listing.began_at,
            false => s.revision,
        };
        let mut n = *s;
        n.listing.unread[group] = 0;
        for index in indexes(named) {
            n.listing.page[index] = local.histories[index] & (CREATED | s.committed(revision));
        }
        if n.listing.unread == [0; GROUPS] {
            n.violation = self.check_page(&n);
            // The page has no further effect, so states that differ only in it are merged.
            n.listing = SplitListing {
                has_begun: true,
                ..SplitListing::default()
            };
        }
        Some((Action::List { group }, n))
    }

    /// Checks that the page shows the directory at some revision between the start and the end of the listing.
    fn check_page(&self, s: &State) -> Option<&'static str> {
        let page = s.listing.page;
        if indexes(DIRECTORY).any(|index| page[index] == 0) {
            return Some(MISSING_KEY);
        }
        let is_snapshot = (s.listing.began_at..=s.revision).any(|revision| {
            let expected = self.expected(s, revision);
            indexes(DIRECTORY).all(|index| page[index] == expected[index])
        });
        (!is_snapshot).then_some(NO_SNAPSHOT)
    }
}
