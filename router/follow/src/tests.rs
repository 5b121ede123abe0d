//! The transitions of the follower's state, and its encoding.

use caucus_accounts::Following;
use prost::Message;

use crate::control::{check_revisions, phase_for, request_promotion, request_stop};
use crate::{
    FollowState, Phase, PrimaryLayout, PromotionOptions, SkippedKey, SkippedKeys, SourceHead,
    SourceKind, SourceOptions, Ticket,
};

fn state(phase: Phase, is_complete: bool) -> FollowState {
    FollowState {
        phase: phase as i32,
        source_id: "a".to_owned(),
        is_complete,
        ..FollowState::default()
    }
}

fn head(id: &str) -> SourceHead {
    SourceHead {
        id: id.to_owned(),
        revision: 5,
        ..SourceHead::default()
    }
}

#[test]
fn the_refusal_of_a_lagging_follower_advises_a_retry() {
    for (phase, may_catch_up) in [(Phase::Following, true), (Phase::Primary, false)] {
        let mut source = head("a");
        source.standing.set_phase(phase);
        let refusal = check_revisions(6, &source).unwrap_err().to_string();
        assert_eq!(refusal.contains("repeat the command"), may_catch_up);
    }
}

#[test]
fn a_source_must_have_passed_the_revisions_of_its_follower() {
    assert_eq!(check_revisions(5, &head("a")), Ok(()));
    assert!(check_revisions(6, &head("a")).is_err());
}

#[test]
fn a_complete_copy_is_replaced_only_on_request() {
    let (copying, following) = (Some(Phase::Copying), Some(Phase::Following));
    for phase in Phase::ALL {
        // The results for the same source, for another one, and for another one with `--discard`.
        let expected = match phase {
            Phase::Primary | Phase::Copying => [copying; 3],
            Phase::Following | Phase::Stopped => [following, None, copying],
            Phase::Deposed => [None, None, copying],
            Phase::Aborting => [Some(Phase::Aborting), None, None],
            Phase::Promoting | Phase::Forcing | Phase::Opening => [None; 3],
            Phase::Demoting | Phase::Demoted => [None; 3],
        };
        let known = state(phase, phase != Phase::Copying);
        let start = |(id, discards)| phase_for(&known, &head(id), discards).ok();
        let found = [("a", false), ("b", false), ("b", true)].map(start);
        assert_eq!(found, expected, "{phase:?}");
    }
    let incomplete = state(Phase::Stopped, false);
    assert_eq!(phase_for(&incomplete, &head("a"), false).ok(), copying);
}

#[test]
fn a_former_primary_follows_only_its_successor() {
    let known = FollowState {
        source_id: String::new(),
        replaced_by: 0xab,
        ..state(Phase::Stopped, true)
    };
    let start = |id| phase_for(&known, &head(id), false).ok();
    assert_eq!(start("00000000000000ab01"), Some(Phase::Following));
    assert_eq!(start("00000000000000ac01"), None);
}

/// Returns the phase and the attempt after a request, or `None` if the request is refused.
fn promoted(mut state: FollowState, is_forced: bool) -> Option<(Phase, u64)> {
    let options = PromotionOptions {
        is_forced,
        ..PromotionOptions::default()
    };
    request_promotion(&mut state, options).ok()?;
    Some((state.phase(), state.attempt))
}

#[test]
fn a_promotion_starts_one_attempt_and_needs_a_complete_copy() {
    let forced = Some((Phase::Forcing, 1));
    for phase in Phase::ALL {
        let joined = Some((phase, 0));
        let expected = match phase {
            Phase::Primary | Phase::Copying => [None, None],
            Phase::Following => [Some((Phase::Promoting, 1)), forced],
            Phase::Promoting => [joined, forced],
            Phase::Forcing | Phase::Opening => [joined, joined],
            Phase::Aborting | Phase::Stopped | Phase::Deposed => [None, forced],
            Phase::Demoting | Phase::Demoted => [None, forced],
        };
        let known = state(phase, phase != Phase::Copying);
        let found = [false, true].map(|is_forced| promoted(known.clone(), is_forced));
        assert_eq!(found, expected, "{phase:?}");
    }
    assert_eq!(promoted(state(Phase::Stopped, false), true), None);
}

#[test]
fn a_stop_fails_if_a_demotion_has_kept_its_source_as_a_rival() {
    let mut before = state(Phase::Primary, true);
    before.source = Some(SourceOptions::default());
    let (mut demoted, mut stopped) = (before.clone(), before.clone());
    demoted.begin_demotion(&Ticket::default());
    assert!(request_stop(&mut demoted, &before).is_err());
    for _ in 0..2 {
        assert_eq!(request_stop(&mut stopped, &before), Ok(()));
        assert!(!stopped.has_hand_over());
    }
}

/// No driver would clear the problem that a late failure records.
#[test]
fn a_stop_supersedes_the_adoption_of_a_layout() {
    let mut task = state(Phase::Primary, true);
    task.layout = Some(PrimaryLayout::default());
    let mut stopped = task.clone();
    assert_eq!(request_stop(&mut stopped, &task), Ok(()));
    assert!(!stopped.has_task_of(&task));
}

#[test]
fn incomplete_and_abandoned_copies_are_hidden() {
    let record = |phase, kind: SourceKind| {
        let mut known = state(Phase::Following, true);
        known.source = Some(SourceOptions {
            kind: kind as i32,
            ..SourceOptions::default()
        });
        known.enter(phase);
        let record = known.record(&Following::default());
        assert_eq!(record.refusal.is_empty(), !record.is_active);
        (record.is_active, record.hides_data)
    };
    for kind in [SourceKind::Etcd, SourceKind::Caucus] {
        assert_eq!(record(Phase::Copying, kind), (true, true));
        assert_eq!(record(Phase::Promoting, kind), (true, false));
        assert_eq!(record(Phase::Forcing, kind), (true, true));
        assert_eq!(record(Phase::Opening, kind), (false, false));
    }
    assert_eq!(record(Phase::Stopped, SourceKind::Etcd), (true, true));
    assert_eq!(record(Phase::Stopped, SourceKind::Caucus), (true, false));
}

#[test]
fn the_state_keeps_its_bytes() {
    let text = str::to_owned;
    let state = FollowState {
        phase: Phase::Deposed as i32,
        source: Some(SourceOptions {
            kind: SourceKind::Caucus as i32,
            endpoints: vec![text("e")],
            ca: "a".into(),
            certificate: "c".into(),
            key: "k".into(),
            user: text("u"),
            password: text("p"),
        }),
        source_id: text("s"),
        is_complete: true,
        promotions: 5,
        attempt: 6,
        ignores_clients: true,
        abort_reason: text("r"),
        problem: text("q"),
        problem_since_ms: 10,
        skipped: SkippedKeys {
            listed: vec![SkippedKey {
                hash: 1,
                start: "k".into(),
                is_key_too_long: true,
            }],
            has_more: true,
        },
        lost_nodes: 12,
        diverged_at: 13,
        skips_to: 14,
        successor: Some(Ticket {
            follower: 1,
            attempt: 2,
            promotions: 3,
            diverged_at: 4,
            source_id: text("s"),
            addresses: vec![text("h")],
            lineage: None,
            accounts: None,
        }),
        withdrawn: vec![Ticket::default()],
        driver_node: 17,
        may_have_keys: true,
        replaced_by: 19,
        layout: Some(PrimaryLayout {
            rules: vec![Default::default()],
            splits: Some(Default::default()),
        }),
        ..FollowState::default()
    };
    let bytes = b"\x08\x0a\
        \x12\x14\x08\x01\x12\x01e\x1a\x01a\x22\x01c\x2a\x01k\x32\x01u\x3a\x01p\
        \x1a\x01s\x20\x01\x28\x05\x30\x06\x38\x01\x42\x01r\x4a\x01q\x50\x0a\
        \x5a\x12\x0a\x0e\x09\x01\0\0\0\0\0\0\0\x12\x01k\x18\x01\x10\x01\
        \x60\x0c\x68\x0d\x70\x0e\
        \x7a\x15\x09\x01\0\0\0\0\0\0\0\x10\x02\x18\x03\x20\x04\x2a\x01s\x32\x01h\
        \x82\x01\x00\x88\x01\x11\x90\x01\x01\x99\x01\x13\0\0\0\0\0\0\0\
        \xa2\x01\x04\x0a\x00\x12\x00";
    assert_eq!(state.encode_to_vec(), bytes);
    assert_eq!(FollowState::decode(&bytes[..]).unwrap(), state);
    let numbers = Phase::ALL.map(|phase| phase as i32);
    assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
}

#[test]
fn only_a_new_copy_of_the_followed_source_keeps_its_accounts() {
    for phase in Phase::ALL {
        let mut known = state(phase, true);
        for _ in 0..2 {
            known.enter(Phase::Copying);
            assert_eq!(known.copies_again(), phase == Phase::Following);
        }
        let old = known.stored_by_release_0_4();
        known.source_id = "b".to_owned();
        assert!(!known.copies_again() && !old.copies_again());
    }
}

#[test]
fn the_access_layer_decodes_the_phase_and_the_gaps() {
    for phase in Phase::ALL {
        let mut known = state(phase, true);
        known.gaps.push(Default::default());
        let facts = known.record(&Following::default()).facts();
        let is_abandoned = phase == Phase::Deposed;
        assert_eq!(facts.is_abandoned(), is_abandoned);
        assert_eq!(facts.is_outdated(), is_abandoned || phase == Phase::Demoted);
        assert_eq!(facts.gaps, known.gaps);
    }
}

impl FollowState {
    /// Returns this state with only the fields that release 0.4.0 has stored.
    pub(crate) fn stored_by_release_0_4(&self) -> FollowState {
        FollowState {
            successor: self.successor.as_ref().map(Ticket::stored),
            lineage: None,
            lineage_generation: 0,
            divergence_reason: String::new(),
            rival_revision: 0,
            rivals: Vec::new(),
            is_detached: false,
            retired_secrets: 0,
            gaps: Vec::new(),
            previous_source_id: String::new(),
            omissions: Vec::new(),
            fenced_attempt: 0,
            precedes_fence: false,
            has_new_source: false,
            current_at_ms: 0,
            copied_requests: 0,
            ..self.clone()
        }
    }
}
