use caucus_api::forks::clock_revision;

use super::Succession::{Contested, Deposed, Follows, Known};
use super::*;
use crate::control::phase_for;
use crate::{SourceOptions, Ticket};

const RECOVERED: u64 = 1 << 32;

#[derive(Clone)]
struct LineageSite {
    state: FollowState,
    own: OwnHistory,
}

fn origin(cluster: u64) -> LineageSite {
    let (state, generation) = (FollowState::default(), 0);
    let own = OwnHistory {
        cluster,
        generation,
    };
    LineageSite { state, own }
}

impl LineageSite {
    fn head(&self) -> SourceHead {
        SourceHead {
            id: format!("{:016x}-{}", self.own.cluster, self.own.generation),
            revision: 5000,
            promotions: self.state.promotions,
            standing: SourceStanding {
                lineage: self.state.current_lineage(self.own),
                phase: self.state.phase,
                ..SourceStanding::default()
            },
            ..SourceHead::default()
        }
    }

    fn standby(&self, cluster: u64) -> LineageSite {
        let mut site = origin(cluster);
        site.state.enter(Phase::Following);
        (site.state.source, site.state.is_complete) = (Some(SourceOptions::default()), true);
        site.state.adopt_lineage(&self.head(), site.own);
        site
    }

    /// Promotes the cluster, by force unless `skips_to` is 0.
    fn promoted(mut self, frontier: u64, skips_to: u64) -> LineageSite {
        let state = &mut self.state;
        state.enter(Phase::Promoting);
        if skips_to > 0 {
            state.enter(Phase::Forcing);
            (state.diverged_at, state.skips_to) = (frontier, skips_to);
        }
        state.record_promotion(self.own, frontier);
        state.enter(Phase::Primary);
        state.promotions += 1;
        self
    }

    /// Returns the cluster as release 0.4.0 would have left it.
    fn upgraded(mut self) -> LineageSite {
        self.state = self.state.stored_by_release_0_4();
        self
    }

    fn ticket(&self) -> Ticket {
        Ticket {
            follower: self.own.cluster,
            promotions: self.state.promotions,
            diverged_at: self.state.diverged_at,
            lineage: self.state.recorded_lineage(self.own.cluster),
            ..Ticket::default()
        }
    }

    fn learns_of(&self, other: &LineageSite) -> Succession {
        let own = self.state.current_lineage(self.own);
        self.state.succession(own.as_ref(), &other.ticket())
    }

    fn resumes_from(&self, source: &LineageSite, frontier: u64) -> bool {
        let (mut state, head) = (self.state.clone(), source.head());
        state.accept_relative(&head, frontier);
        phase_for(&state, &head, false) == Ok(Phase::Following)
            && state.find_divergence(&head, frontier).is_none()
    }
}

#[test]
fn only_a_new_source_that_follows_may_be_behind_the_frontier() {
    let (mut site, sibling) = (origin(1).standby(2), origin(1).standby(3).head());
    let (checked, frontier) = (sibling.revision, sibling.revision + 1);
    for _ in 0..2 {
        site.state.accept_relative(&sibling, checked);
        assert!(site.state.awaits_source(&sibling, frontier));
    }
    assert!(!site.state.awaits_source(&sibling, checked));
    assert!(!site.state.awaits_source(&origin(4).head(), frontier));

    site.state.adopt_lineage(&sibling, site.own);
    for head in [sibling, origin(1).head()] {
        site.state.accept_relative(&head, checked);
        assert!(!site.state.awaits_source(&head, frontier));
    }
}

#[test]
fn a_standby_that_has_missed_promotions_deposes_its_source() {
    let second = origin(1).standby(2).promoted(10, 0);
    let rehearsed = second.standby(1).promoted(20, 0);
    let third = origin(1).standby(3);
    assert!(third.resumes_from(&rehearsed, 30));
    assert_eq!(rehearsed.learns_of(&third.promoted(30, 1000)), Deposed(30));

    // A follower of etcd has no lineage to pass on.
    let migrating = origin(9).standby(1).upgraded();
    let forced = migrating.standby(2).promoted(30, 1000);
    assert_eq!(migrating.promoted(10, 0).learns_of(&forced), Deposed(30));
}

#[test]
fn late_requests_do_not_affect_a_descendant() {
    let standby = origin(1).standby(2);
    let forced = standby.clone().promoted(10, 1000);
    let back = forced.standby(1).promoted(1010, 0);
    assert_eq!(back.learns_of(&forced), Known);
    let (state, own) = (&back.state, back.state.lineage.as_ref());
    assert!(state.has_outlived(own, &standby.ticket()));
    assert!(!state.has_outlived(own, &back.standby(2).ticket()));
}

#[test]
fn the_later_of_two_forced_promotions_prevails_in_both_directions() {
    let early = origin(1).standby(2).promoted(12, 1000);
    let late = origin(1).standby(3).promoted(10, 2000);
    assert_eq!(late.learns_of(&early), Contested);
    assert_eq!(early.learns_of(&late), Deposed(10));
    let rival = |site: &LineageSite, source: &LineageSite| {
        let own = site.state.lineage.as_ref()?;
        let ticket = site.state.ticket_of_rival(own, &source.head())?;
        Some(site.state.succession(Some(own), &ticket))
    };
    assert_eq!(rival(&early, &late), Some(Deposed(10)));
    assert_eq!(rival(&late, &early), None);
    assert_eq!(rival(&early, &origin(7).promoted(10, 2000)), None);
}

#[test]
fn a_copy_continues_from_any_cluster_that_has_its_history() {
    let copy = origin(1).standby(3);
    let promoted = |skips_to| origin(1).standby(2).promoted(10, skips_to);
    assert!(copy.resumes_from(&promoted(0), 15));
    assert!(copy.resumes_from(&promoted(1000), 10));
    assert!(!copy.resumes_from(&promoted(1000), 11));
    assert!(!copy.resumes_from(&origin(7), 10));
    // The source has kept its ID, and has replaced its data.
    assert!(!copy.resumes_from(&promoted(1000).standby(1), 11));
}

#[test]
fn restores_and_recoveries_are_forks() {
    for (generation, kind) in [(1, ForkKind::Restore), (RECOVERED, ForkKind::Recovery)] {
        let (mut source, copy) = (origin(1), origin(1).standby(3));
        source.own.generation = generation;
        let heir = source.standby(2).promoted(20, 0);
        let forks = heir.state.lineage.as_ref().unwrap().forks.forks();
        let kinds = Vec::from_iter(forks.iter().map(Fork::kind));
        assert_eq!(kinds, [ForkKind::Origin, kind, ForkKind::Promotion]);
        assert!(!copy.resumes_from(&source, 10) && !copy.resumes_from(&heir, 10));

        let planned = copy.clone().promoted(10, 0);
        assert_eq!(source.learns_of(&copy.promoted(10, 1000)), Deposed(10));
        source.state.enter(Phase::Demoted);
        source.state.successor = Some(planned.ticket());
        assert_eq!(source.learns_of(&planned), Deposed(10));
    }
}

#[test]
fn a_hand_over_that_release_0_4_has_begun_completes() {
    for (phase, skips_to, expected) in [
        (Phase::Demoting, 0, Follows),
        (Phase::Demoted, 0, Follows),
        (Phase::Demoted, 1000, Deposed(10)),
        (Phase::Opening, 1000, Deposed(10)),
        (Phase::Primary, 1000, Deposed(10)),
        (Phase::Deposed, 1000, Known),
        (Phase::Copying, 1000, Known),
        (Phase::Following, 0, Known),
        (Phase::Stopped, 0, Known),
    ] {
        let new = origin(1).standby(2).promoted(10, skips_to).upgraded();
        let LineageSite { mut state, own } = origin(1);
        state.enter(phase);
        let has_successor = matches!(phase, Phase::Demoting | Phase::Demoted | Phase::Deposed);
        state.successor = has_successor.then(|| new.ticket().stored());
        if expected == Known {
            (state.replaced_by, state.promotions) = (2, 1);
        }
        for lineage in [None, state.current_lineage(own)] {
            for ticket in [new.ticket().stored(), new.ticket()] {
                let found = state.succession(lineage.as_ref(), &ticket);
                assert_eq!(found, expected, "{phase:?}");
            }
        }
    }
}

#[test]
fn a_follower_that_release_0_4_has_stored_continues_in_every_phase() {
    let source = origin(9).standby(1).promoted(5, 0);
    for phase in Phase::ALL {
        let mut state = source.standby(2).upgraded().state;
        state.enter(phase);
        assert_eq!(state.find_divergence(&source.head(), 10), None);
        assert_eq!(state.divergence(), None);
    }
    let mut copy = source.standby(2).upgraded();
    assert!(copy.resumes_from(&source, 10));
    copy.state.adopt_lineage(&source.head(), copy.own);
    assert_eq!(copy.state, source.standby(2).state);
    let mut without_lineage = source.head();
    without_lineage.standing = SourceStanding::default();
    assert_eq!(copy.state.find_divergence(&without_lineage, 10), None);
    // An upgrade also separates two primaries that the counters have left.
    let stuck = origin(1).standby(2).promoted(10, 1000).upgraded();
    assert_eq!(source.upgraded().learns_of(&stuck), Deposed(10));
}

#[test]
fn a_divergence_stays_until_the_copy_is_discarded() {
    let source = origin(1);
    for phase in [Phase::Following, Phase::Promoting] {
        let mut copy = source.standby(2);
        let why = copy.state.find_divergence(&source.head(), 5001).unwrap();
        copy.state.enter(phase);
        copy.state.diverge(&why, 1);
        for mut copy in [copy.clone().upgraded(), copy] {
            if phase == Phase::Promoting {
                assert_eq!(copy.state.phase(), Phase::Aborting);
                copy.state.end_abort(2);
            }
            assert_eq!(copy.state.divergence(), Some(why.as_str()));
            assert!(!copy.resumes_from(&source, 10));
            assert!(!copy.resumes_from(&source.standby(3), 10));
            let discarded = phase_for(&copy.state, &source.head(), true);
            assert_eq!(discarded, Ok(Phase::Copying));
            assert_eq!(copy.promoted(10, 1000).state.divergence(), None);
        }
    }
}

#[test]
fn a_forced_promotion_exceeds_every_known_branch() {
    let mut state = FollowState::default();
    assert_eq!(state.forced_revision(7, 0), clock_revision(0));
    assert_eq!(state.forced_revision(u64::MAX - 1, 0), u64::MAX);
    state.rival_revision = 30 * REVISIONS_SKIPPED;
    assert_eq!(state.forced_revision(7, 0), 31 * REVISIONS_SKIPPED);

    let now_ms = 1_900_000_000_000;
    let recent = clock_revision(now_ms - 5000);
    assert_eq!(
        state.forced_revision(recent, now_ms),
        clock_revision(now_ms)
    );
    state.source = Some(SourceOptions::default());
    assert_eq!(
        state.forced_revision(recent, now_ms),
        recent + REVISIONS_SKIPPED
    );
}

#[test]
fn a_deposed_or_cut_off_source_is_stale() {
    let is_stale = |head: &PrimaryHead| Some(SourceStanding::of(head)?.staleness().is_some());
    let mut head = PrimaryHead::default();
    assert_eq!(is_stale(&head), Some(false));
    for (standing, expected) in [
        (b"\x10\x0a", Some(true)),
        (b"\x20\x01", Some(true)),
        (b"\x10\x02", Some(false)),
        (b"\x0a\x00", None),
    ] {
        head.standing = standing.to_vec();
        assert_eq!(is_stale(&head), expected);
    }
}

#[test]
fn the_lineage_keeps_its_bytes() {
    let state = FollowState {
        lineage: Some(DataLineage {
            forks: Lineage::default().forked(1, ForkKind::Origin, 2),
            forced_to: 3,
        }),
        lineage_generation: 4,
        divergence_reason: "d".to_owned(),
        rival_revision: 5,
        ..FollowState::default()
    };
    let bytes = b"\x5a\0\xaa\x01\x13\x0a\x0f\x0a\x0d\x09\x01\0\0\0\0\0\0\0\x10\x04\x18\x02\x10\x03\
        \xb0\x01\x04\xba\x01\x01d\xc0\x01\x05";
    assert_eq!(state.encode_to_vec(), bytes);
}

fn options_of(host: &str) -> SourceOptions {
    SourceOptions {
        kind: SourceKind::Caucus.into(),
        endpoints: vec![format!("http://{host}")],
        password: host.to_owned(),
        ..SourceOptions::default()
    }
}

#[test]
fn a_deposed_cluster_that_is_forced_deposes_its_successor() {
    let (mut first, mut second) = (origin(1), origin(1).standby(2).promoted(10, 1000));
    first.state.depose(&second.ticket(), &options_of("b"), 10);
    let mut ended = [(); 2].map(|()| first.state.clone());
    ended[0].enter(Phase::Copying);
    ended[0].count_retired_secrets(&first.state);
    ended[1].leave_lineage(first.own);
    assert!(ended[0].retired_secrets == 1 && !ended.iter().any(FollowState::has_hand_over));

    let mut first = first.promoted(12, 2000);
    first.state.resume_hand_over();
    assert_eq!(first.state.source, Some(options_of("b")));
    assert_eq!(first.state.known_source_id(), "0000000000000002");
    assert_eq!(second.learns_of(&first), Deposed(10));
    second.state.depose(&first.ticket(), &options_of("a"), 10);
    assert_eq!(
        (second.state.diverged_at, second.state.rivals.len()),
        (1000, 1)
    );
}

#[test]
fn a_demotion_only_suspends_the_hand_over_to_an_unreached_source() {
    let forced = origin(1).standby(2).promoted(10, 1000);
    let mut state = forced.state.clone();
    state.begin_demotion(&forced.standby(3).ticket());
    assert_eq!(state.source, None);
    (state.source_id, state.diverged_at) = Default::default();
    state.resume_hand_over();
    assert!(state.source.is_some() && state.has_source_id(&origin(1).head().id));
    assert_eq!(state.diverged_at, 10);
    // A source that has become a standby needs no hand-over.
    state.begin_demotion(&forced.standby(1).ticket());
    assert!(!state.has_hand_over());
}

#[test]
fn a_restored_cluster_is_a_branch_of_its_backup() {
    for lost in [origin(1), origin(9).standby(1).promoted(5, 0)] {
        let record = lost.state.record(&caucus_accounts::Following::default());
        let saved = SavedLineage {
            cluster: 1,
            forks: record.facts().lineage,
        };
        let (mut restored, copy) = (origin(3), lost.standby(2));
        restored.state.join_lineage(&saved, restored.own);
        assert!(!copy.resumes_from(&restored, 10));
        let forced = copy.promoted(10, 1000);
        assert!(
            forced
                .ticket()
                .branches(restored.state.lineage.as_ref())
                .is_some()
        );
        assert_eq!(restored.learns_of(&forced), Deposed(10));
    }
}
