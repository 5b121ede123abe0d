//! Follower mode in the view. The tests of `caucus_follow` cover each state.

use caucus_accounts::Following;

use super::{Reports, map};
use crate::health::{FollowerHealth, Status, View};

#[test]
fn the_summary_agrees_with_the_problem_of_each_phase() {
    let (map, reports) = (map(3), Reports::healthy(3));
    for phase in 0..=10 {
        // The fields are the phase and the problem.
        let follower = FollowerHealth::of(&Following {
            state: vec![0x08, phase, 0x4a, 1, b'x'].into(),
            ..Following::default()
        });
        let view = View::new(&map, Some(&reports.0)).with_follower(follower);
        let expected = match phase {
            0 => Status::Healthy,
            1..=7 => Status::Degraded,
            _ => Status::Unavailable,
        };
        assert_eq!(Status::of(&view.problems()), expected);
        assert_eq!(view.summary().status(), expected);
        let has_warning = view
            .warnings()
            .iter()
            .any(|it| it.kind == "promotion_unfinished");
        assert_eq!(has_warning, phase == 0);
    }
}
