//! The verdict of a consistency check, as a pure function of the replicas' digests.

use bytes::Bytes;

use crate::placement::ConsistencyCheck;
use crate::placement::consistency_check::Outcome;

impl ConsistencyCheck {
    /// Returns the result in the API, the log and the metric. The outage of another group appears only in the detail, so
    /// that a healthy group passes its check.
    pub fn result(&self) -> String {
        match self.is_unreconciled {
            true => "unreconciled".to_owned(),
            false => self.outcome().as_str_name().to_lowercase(),
        }
    }
}

/// One voter's part in a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterDigest {
    /// The node of the voter.
    pub node: u32,
    /// The method and scope of the digest. Digests with different bases are not comparable.
    pub basis: String,
    /// The digest; `None` if the voter has not provided one.
    pub digest: Option<Bytes>,
}

/// The result of comparing the digests of all voters of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Comparison {
    /// All voters agree.
    Equal,
    /// The voters that responded agree, and those on these nodes did not respond.
    Missing(Vec<u32>),
    /// The digests have different bases.
    Incomparable,
    /// A quorum agrees, and the voters on these nodes differ from it.
    Outvoted(Vec<u32>),
    /// The voters on these nodes do not all agree, and no quorum does.
    Split(Vec<u32>),
}

impl Comparison {
    /// Compares the digests. `voters` must list every voter, because it determines the quorum.
    pub fn of(voters: &[VoterDigest]) -> Comparison {
        let (present, missing): (Vec<&VoterDigest>, Vec<&VoterDigest>) =
            voters.iter().partition(|it| it.digest.is_some());
        let nodes = |voters: &[&VoterDigest]| voters.iter().map(|voter| voter.node).collect();
        if present.windows(2).any(|two| two[0].basis != two[1].basis) {
            return Comparison::Incomparable;
        }
        let others = |voter: &VoterDigest| -> Vec<&VoterDigest> {
            let others = present.iter().filter(|other| other.digest != voter.digest);
            others.copied().collect()
        };
        let dissent = present.iter().map(|voter| others(voter));
        let dissent = dissent.min_by_key(Vec::len).unwrap_or_default();
        if dissent.is_empty() && missing.is_empty() {
            Comparison::Equal
        } else if dissent.is_empty() {
            Comparison::Missing(nodes(&missing))
        } else if 2 * (present.len() - dissent.len()) > voters.len() {
            Comparison::Outvoted(nodes(&dissent))
        } else {
            Comparison::Split(nodes(&present))
        }
    }

    /// Whether some digests differ. Such a result counts only after a second comparison.
    pub fn differs(&self) -> bool {
        matches!(self, Comparison::Outvoted(_) | Comparison::Split(_))
    }

    /// Combines a result that differs with that of a second comparison. A voter is outvoted only if both agree on that.
    #[must_use]
    pub fn confirmed_by(self, second: Comparison) -> Comparison {
        match second {
            Comparison::Outvoted(nodes) if self != Comparison::Outvoted(nodes.clone()) => {
                Comparison::Split(nodes)
            }
            second => second,
        }
    }

    /// Returns the outcome, and its description for operators.
    pub fn outcome(&self) -> (Outcome, String) {
        let on = |nodes: &[u32]| crate::health::listed("node", nodes.iter().copied());
        match self {
            Comparison::Equal => (Outcome::Consistent, String::new()),
            Comparison::Missing(nodes) => (
                Outcome::Incomplete,
                format!("no hash was received from {}", on(nodes)),
            ),
            Comparison::Incomparable => (
                Outcome::Incomplete,
                "the replicas run different releases or own different vnodes".to_owned(),
            ),
            Comparison::Outvoted(nodes) => (
                Outcome::Quarantined,
                format!("the data on {} differs from that of a quorum", on(nodes)),
            ),
            Comparison::Split(nodes) => (
                Outcome::Mismatch,
                format!("the data on {} differs, and no quorum agrees", on(nodes)),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Comparison::{Equal, Incomparable, Missing, Outvoted, Split};
    use super::*;

    /// One letter for each voter: its digest, in upper case for another basis, or `-` for none.
    fn compare(digests: &str) -> Comparison {
        let voter = |(node, letter): (u32, u8)| VoterDigest {
            node,
            basis: letter.is_ascii_uppercase().to_string(),
            digest: (letter != b'-').then(|| vec![letter].into()),
        };
        Comparison::of(&(1..).zip(digests.bytes()).map(voter).collect::<Vec<_>>())
    }

    #[test]
    fn only_an_agreeing_quorum_of_all_voters_outvotes_a_replica() {
        for (digests, expected) in [
            ("a", Equal),
            ("aaa", Equal),
            ("aa-", Missing(vec![3])),
            ("---", Missing(vec![1, 2, 3])),
            ("aaB", Incomparable),
            ("baa", Outvoted(vec![1])),
            ("abaca", Outvoted(vec![2, 4])),
            ("aab-a", Outvoted(vec![3])),
            ("ab", Split(vec![1, 2])),
            ("abc", Split(vec![1, 2, 3])),
            ("a-b", Split(vec![1, 3])),
            ("aabb", Split(vec![1, 2, 3, 4])),
            ("aab--", Split(vec![1, 2, 3])),
        ] {
            assert_eq!(compare(digests), expected, "{digests}");
        }
    }

    #[test]
    fn a_quarantine_needs_the_same_result_twice() {
        let twice = |first, second| compare(first).confirmed_by(compare(second));
        assert_eq!(twice("aab", "ccd"), Outvoted(vec![3]));
        assert_eq!(twice("aab", "aaa"), Equal);
        assert_eq!(twice("aab", "aa-"), Missing(vec![3]));
        assert_eq!(twice("aab", "aba"), Split(vec![2]));
        assert_eq!(twice("abc", "aba"), Split(vec![2]));
    }
}
