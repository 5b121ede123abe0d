//! The decisions of a cluster about the promotion of another one. `own` is the cluster's current lineage, if it has one.

use caucus_lineage::{Fork, ForkKind};

use crate::{DataLineage, FollowState, Phase, SourceHead, Ticket};

/// The effect of a completed promotion on the cluster that learns of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Succession {
    /// The cluster has already yielded to the promotion, or descends from it.
    Known,
    /// The cluster becomes a standby of the new primary.
    Follows,
    /// The cluster stops, and the new primary lacks its writes after this revision.
    Deposed(u64),
    /// The cluster has a later forced promotion, or has yielded to a third cluster.
    Contested,
}

impl Ticket {
    /// Returns the ticket without its lineage, as a former primary stores it.
    pub(crate) fn stored(&self) -> Ticket {
        Ticket {
            lineage: None,
            accounts: None,
            ..self.clone()
        }
    }

    pub(crate) fn valid_lineage(&self) -> Option<&DataLineage> {
        self.lineage.as_ref().filter(|it| it.is_valid())
    }

    /// Returns the forks that only `own` has, and those that only the ticket has.
    pub(crate) fn branches<'a>(&'a self, own: Option<&'a DataLineage>) -> Option<[&'a [Fork]; 2]> {
        own?.forks.branches(&self.valid_lineage()?.forks)
    }
}

impl FollowState {
    /// Whether this primary has stopped its writes for the ticket's attempt.
    pub(crate) fn is_demoted_by(&self, ticket: &Ticket) -> bool {
        let is_handing_over = matches!(self.phase(), Phase::Demoting | Phase::Demoted);
        is_handing_over && self.successor.as_ref().is_some_and(|it| it.is(ticket))
    }

    /// Whether this cluster's history has forked since a standby began its attempt.
    pub(crate) fn has_outlived(&self, own: Option<&DataLineage>, ticket: &Ticket) -> bool {
        match ticket.branches(own) {
            Some([later, _]) => !later.is_empty(),
            None => ticket.promotions <= self.promotions,
        }
    }

    /// Whether this cluster accepts writes, or would do so after its standby's abort.
    fn is_in_charge(&self) -> bool {
        self.phase().accepts_writes() || matches!(self.phase(), Phase::Demoting | Phase::Demoted)
    }

    pub(crate) fn succession(&self, own: Option<&DataLineage>, ticket: &Ticket) -> Succession {
        let (Some(own), Some(other)) = (own, ticket.valid_lineage()) else {
            return self.succession_by_counters(ticket);
        };
        let branches = ticket.branches(Some(own));
        let is_counted =
            self.replaced_by == ticket.follower && ticket.promotions <= self.promotions;
        // A standby that has never learned of a lineage starts its own, and its counter may be outdated too.
        let is_uninformed = other.forks.generation() == 1 && !is_counted;
        if branches.is_none() && !is_uninformed {
            return self.succession_by_counters(ticket);
        }
        let [ours, theirs] = branches.unwrap_or([&[], other.forks.forks()]);
        let has_yielded = self.phase() == Phase::Deposed
            && self.successor.as_ref().is_some_and(|it| it.is(ticket));
        if ticket.diverged_at == 0 && self.is_demoted_by(ticket) && ours.is_empty() {
            Succession::Follows
        } else if self.is_in_charge() && own.forced_to > other.forced_to {
            Succession::Contested
        } else if theirs.is_empty() || has_yielded {
            Succession::Known
        } else if self.is_in_charge() {
            let is_forced = |it: &&Fork| it.kind() == ForkKind::ForcedPromotion;
            let forced = ours.iter().chain(theirs).filter(is_forced);
            let last = theirs.last().map_or(0, |it| it.revision);
            let shared = forced.map(|it| it.revision).min();
            Succession::Deposed(shared.unwrap_or(last.max(ticket.diverged_at)))
        } else {
            Succession::Contested
        }
    }

    /// The rule for clusters without a common lineage, such as those whose states release 0.4.0 has stored.
    fn succession_by_counters(&self, ticket: &Ticket) -> Succession {
        let is_follower = !self.phase().accepts_writes() && self.successor.is_none();
        if ticket.promotions <= self.promotions || is_follower {
            match self.replaced_by == ticket.follower {
                true => Succession::Known,
                false => Succession::Contested,
            }
        } else if ticket.diverged_at == 0 && self.is_demoted_by(ticket) {
            Succession::Follows
        } else {
            Succession::Deposed(ticket.diverged_at)
        }
    }

    /// Returns the ticket with which a former source deposes this new primary, if it has a later forced promotion.
    pub(crate) fn ticket_of_rival(&self, own: &DataLineage, head: &SourceHead) -> Option<Ticket> {
        let other = head.standing.lineage.as_ref()?;
        own.forks.branches(&other.forks)?;
        let urls = self.source.as_ref()?.endpoints.iter();
        let addresses = urls.filter_map(|url| url.rsplit("://").next());
        let ticket = Ticket {
            follower: u64::from_str_radix(head.id.get(..16)?, 16).ok()?,
            promotions: head.promotions,
            addresses: addresses.map(str::to_owned).collect(),
            lineage: Some(other.clone()),
            ..Ticket::default()
        };
        let prevails = head.standing.phase().accepts_writes() && other.forced_to > own.forced_to;
        prevails.then_some(ticket)
    }
}
