//! The follower's state in the health model (`caucus_api::health`).

use caucus_accounts::Following;
use caucus_api::health::FollowerHealth;

use crate::FollowState;

impl FollowState {
    /// Returns the kind and the remedy of the problem or the warning that `caucus cluster status` shows for this state.
    pub fn diagnosis(&self) -> Option<(&'static str, String)> {
        let health = FollowerHealth::of(&self.record(&Following::default()));
        let problem = health.problem().map(|it| (it.kind.name(), it.advice));
        problem.or_else(|| health.warning().map(|it| (it.kind, it.advice)))
    }
}

#[cfg(test)]
mod tests {
    use caucus_accounts::Following;
    use caucus_api::health::FollowerHealth;
    use caucus_api::standby::{RESTORED_SOURCE, SOURCE_RESTORES, STALE_SOURCE};

    use crate::{FollowState, Phase, SourceError};

    fn state(phase: Phase, problem: &str) -> FollowState {
        FollowState {
            phase: phase.into(),
            problem: problem.to_owned(),
            is_complete: phase != Phase::Copying,
            ..FollowState::default()
        }
    }

    /// These states have only the fields that release 0.4.0 has stored.
    #[test]
    fn each_state_has_its_kind_and_remedy() {
        use Phase::{
            Aborting, Copying, Demoted, Demoting, Deposed, Following, Forcing, Opening, Primary,
            Promoting, Stopped,
        };
        for phase in [Primary, Following, Promoting, Aborting, Forcing, Opening] {
            assert_eq!(state(phase, "").diagnosis(), None);
        }
        for (phase, problem, kind, remedy) in [
            (Primary, "x", "promotion_unfinished", "follow stop"),
            (Copying, "", "follower_copying", "wait"),
            (Following, "x", "follower_stalled", "credentials"),
            (Following, SOURCE_RESTORES, "follower_stalled", "--abandon"),
            (Following, STALE_SOURCE, "follower_stalled", "repair"),
            (Aborting, "x", "follower_stalled", "--force"),
            (Forcing, "x", "follower_stalled", "groups"),
            (Stopped, "", "follower_stopped", "resume"),
            (Stopped, "x", "follower_stopped", "--discard"),
            (Stopped, RESTORED_SOURCE, "follower_diverged", "keep"),
            (Demoting, "", "primary_demoted", "start the standby"),
            (Demoted, "", "primary_demoted", "--force"),
            (Deposed, "", "primary_deposed", "lost-writes"),
        ] {
            let (found, advice) = state(phase, problem).diagnosis().unwrap();
            assert!(
                found == kind && advice.contains(remedy),
                "{found}: {advice}"
            );
        }
    }

    #[test]
    fn an_incomplete_copy_gets_no_remedy_that_it_refuses() {
        for problem in ["", RESTORED_SOURCE] {
            let mut known = state(Phase::Stopped, problem);
            known.is_complete = false;
            let (_, advice) = known.diagnosis().unwrap();
            assert!(advice.contains("--discard") && advice.contains("new cluster"));
            assert!(!advice.contains("detach") && !advice.contains("promote"));
        }
    }

    #[test]
    fn a_stopped_follower_names_the_remedy_for_a_lower_revision() {
        let compacted = SourceError::Compacted.to_string();
        for problem in [compacted.as_str(), RESTORED_SOURCE] {
            let (_, advice) = state(Phase::Stopped, problem).diagnosis().unwrap();
            for part in ["--discard", "lower revision", "new cluster"] {
                assert!(advice.contains(part), "{advice}");
            }
        }
    }

    #[test]
    fn a_stored_divergence_shows_its_cause_without_key_names() {
        let mut known = state(Phase::Following, "");
        known.diverge("the key \"/secret\" is older", 1);
        let found = FollowerHealth::of(&known.record(&Following::default()))
            .problem()
            .unwrap();
        assert_eq!(found.kind.name(), "follower_diverged");
        assert!(found.problem.ends_with("the key (hidden) is older"));
    }
}
