//! Counts the source's secrets that have left the state, which each node then erases from its disk.

use crate::FollowState;

impl FollowState {
    fn secrets(&self) -> impl Iterator<Item = &[u8]> {
        let rivals = self.rivals.iter().map(|it| &it.options);
        let stores = self.source.iter().chain(rivals);
        let secrets = stores.flat_map(|it| [it.password.as_bytes(), &it.key[..]]);
        secrets.filter(|it| !it.is_empty())
    }

    /// Records whether this state has removed or replaced a secret of its predecessor.
    pub(crate) fn count_retired_secrets(&mut self, before: &FollowState) {
        let is_retired = before
            .secrets()
            .any(|old| self.secrets().all(|new| new != old));
        self.retired_secrets = before.retired_secrets + u64::from(is_retired);
    }
}

#[cfg(test)]
mod tests {
    use caucus_accounts::Following;

    use super::*;
    use crate::SourceOptions;

    fn epoch(state: &FollowState) -> u64 {
        state.record(&Following::default()).facts().erasure_epoch()
    }

    #[test]
    fn each_retired_secret_starts_an_erasure() {
        let mut state = FollowState::default();
        for (secrets, erases) in [
            (Some(("", "")), false),
            (Some(("p", "k")), false),
            (Some(("p", "k")), false),
            (Some(("q", "k")), true),
            (Some(("q", "l")), true),
            (None, true),
            (None, false),
        ] {
            let before = state.clone();
            state.source = secrets.map(|(password, key)| SourceOptions {
                password: password.to_owned(),
                key: key.into(),
                ..SourceOptions::default()
            });
            state.count_retired_secrets(&before);
            assert_eq!(epoch(&state) > epoch(&before), erases, "{secrets:?}");
        }
    }

    #[test]
    fn a_promotion_by_release_0_4_causes_one_erasure() {
        let mut state = FollowState {
            attempt: 1,
            source: Some(SourceOptions::default()),
            ..FollowState::default()
        };
        assert_eq!(epoch(&state), 0);
        state.source = None;
        assert_eq!(epoch(&state), 1);
        state.record_promotion(Default::default(), 5);
        assert_eq!(epoch(&state), 0);
    }
}
