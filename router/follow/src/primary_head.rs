//! The part of a source's head that depends on its own follower mode.

use caucus_api::standby::PrimaryHead;
use caucus_ring::ClusterMap;

use crate::{FollowState, Follower, Phase, SourceKind};

const UNSETTLED: &str = "the primary's groups are starting or exchanging keys: wait for them, or run `caucus rebalance \
     abort` there";

impl Follower {
    /// Completes this cluster's head for a standby, or returns the reason why that standby cannot follow it.
    pub fn complete_head(
        &self,
        head: PrimaryHead,
        standby: u64,
    ) -> Result<PrimaryHead, &'static str> {
        let state = self.state();
        let mut head = with_state(head, &state, standby)?;
        head.standing = self.encoded_standing(&state);
        if state.phase() == Phase::Primary
            && self.router.map().is_some_and(|map| is_unsettled(&map))
        {
            head.blockers.push(UNSETTLED.to_owned());
        }
        Ok(head)
    }
}

/// Whether the catalog would refuse a demotion, because keys may still change their group.
fn is_unsettled(map: &ClusterMap) -> bool {
    let is_starting = map.groups().iter().any(|group| !group.state.can_serve());
    is_starting || !map.pending().moves.is_empty() || map.pending().rules.change.is_some()
}

/// Adds the state of follower mode to a head, or refuses a standby that would follow its own data.
fn with_state(
    mut head: PrimaryHead,
    state: &FollowState,
    standby: u64,
) -> Result<PrimaryHead, &'static str> {
    let (phase, digits) = (state.phase(), format!("{standby:016x}"));
    if head.id.starts_with(&digits) {
        return Err("a cluster cannot follow itself: give the addresses of the primary");
    }
    let follows = phase.replicates() && state.source_kind() == Some(SourceKind::Caucus);
    if follows && state.source_id.starts_with(&digits) {
        return Err("the source is a standby of this cluster: promote it to reverse the roles");
    }
    let is_handing_over = matches!(phase, Phase::Demoting | Phase::Demoted);
    let successor = state.successor.as_ref();
    match successor.filter(|ticket| is_handing_over && ticket.follower == standby) {
        Some(ticket) => head.fences.push(ticket.attempt),
        None if phase == Phase::Primary => {}
        None => head.blockers.push(format!(
            "the source is not a primary, but {}: see `caucus follow status` there",
            phase.name()
        )),
    }
    head.promotions = state.promotions;
    Ok(head)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SourceOptions, Ticket};

    /// Returns the fences and the number of blockers that cluster 1 reports in a phase. Its source and successor is cluster 2.
    fn reported(phase: Phase, standby: u64) -> Result<(Vec<u64>, usize), &'static str> {
        let head = PrimaryHead {
            id: "0000000000000001ff-0".to_owned(),
            ..PrimaryHead::default()
        };
        let state = FollowState {
            phase: phase.into(),
            source: Some(SourceOptions {
                kind: SourceKind::Caucus.into(),
                ..SourceOptions::default()
            }),
            source_id: "0000000000000002ff-0".to_owned(),
            successor: Some(Ticket {
                follower: 2,
                attempt: 7,
                ..Ticket::default()
            }),
            ..FollowState::default()
        };
        with_state(head, &state, standby).map(|head| (head.fences, head.blockers.len()))
    }

    #[test]
    fn cycles_are_refused_except_during_a_hand_over() {
        assert!(reported(Phase::Primary, 1).unwrap_err().contains("itself"));
        assert!(
            reported(Phase::Following, 2)
                .unwrap_err()
                .contains("promote")
        );
        assert_eq!(reported(Phase::Primary, 2), Ok((vec![], 0)));
        assert_eq!(reported(Phase::Following, 3), Ok((vec![], 1)));
    }

    #[test]
    fn a_demotion_fences_for_its_standby_and_blocks_the_others() {
        for phase in [Phase::Demoting, Phase::Demoted] {
            assert_eq!(reported(phase, 2), Ok((vec![7], 0)));
            assert_eq!(reported(phase, 3), Ok((vec![], 1)));
        }
        assert_eq!(reported(Phase::Deposed, 2), Ok((vec![], 1)));
    }
}
