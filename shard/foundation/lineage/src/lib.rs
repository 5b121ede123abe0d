//! The history of a cluster's forks: the recoveries, promotions and restores after which it continued from one copy of its
//! state. The crate does no I/O and draws no random numbers.

/// The number of forks that a lineage retains.
pub const FORKS_MAX: usize = 64;

/// The cause of a fork. The values are persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum ForkKind {
    /// Groups without a quorum continued from their surviving replicas.
    Recovery = 0,
    /// A follower took over after its source had stopped accepting writes.
    Promotion = 1,
    /// A follower took over without the cooperation of its source.
    ForcedPromotion = 2,
    /// The cluster continued from a backup.
    Restore = 3,
    /// The first known history of a cluster's data, which distinguishes it from the data of unrelated clusters.
    Origin = 4,
}

/// The start of a new generation.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Fork {
    /// A random number that identifies the fork, and thus all forks before it.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The cause.
    #[prost(enumeration = "ForkKind", tag = "2")]
    pub kind: i32,
    /// The last revision that the new generation shares with the previous one.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// A bounded history of forks. The default is generation 0, from which every lineage descends.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Lineage {
    /// The retained forks, oldest first.
    #[prost(message, repeated, tag = "1")]
    forks: Vec<Fork>,
    /// The number of older forks.
    #[prost(uint32, tag = "2")]
    forgotten: u32,
}

/// The end of the history that two lineages are known to share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForkPoint {
    /// The last shared generation.
    pub generation: u64,
    /// The lowest revision of all later forks on either side, or 0 if one of them is forgotten.
    pub revision: u64,
}

/// What one lineage is to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kinship {
    /// Both have the same forks.
    Same,
    /// The other lineage continues this one.
    Ancestor(ForkPoint),
    /// This lineage continues the other one.
    Descendant(ForkPoint),
    /// Each has a fork that the other lacks, or the forks that could disprove that are forgotten.
    Diverged(ForkPoint),
}

impl Lineage {
    /// Returns the lineage that continues this one after `revision`. `id` must be random.
    #[must_use]
    pub fn forked(&self, id: u64, kind: ForkKind, revision: u64) -> Lineage {
        let excess = self.forks.len().saturating_sub(FORKS_MAX - 1);
        let mut forks = self.forks[excess..].to_vec();
        let kind = kind.into();
        forks.push(Fork { id, kind, revision });
        let forgotten = self.forgotten.saturating_add(excess as u32);
        Lineage { forks, forgotten }
    }

    /// Returns the number of forks, including the forgotten ones.
    pub fn generation(&self) -> u64 {
        u64::from(self.forgotten) + self.forks.len() as u64
    }

    /// Returns the key of a total order: the generation, then the last fork's revision and ID. A descendant ranks above its
    /// ancestors.
    pub fn rank(&self) -> (u64, u64, u64) {
        let last = self.forks.last().copied().unwrap_or_default();
        (self.generation(), last.revision, last.id)
    }

    /// Returns the retained forks, oldest first.
    pub fn forks(&self) -> &[Fork] {
        &self.forks
    }

    /// Returns the fork that started `generation`, if it is retained.
    pub fn fork(&self, generation: u64) -> Option<&Fork> {
        let index = generation.checked_sub(u64::from(self.forgotten) + 1)?;
        self.forks.get(usize::try_from(index).ok()?)
    }

    /// Returns the forks of this lineage and of `other` after the last one that both retain, or `None` without such a fork.
    pub fn branches<'a>(&'a self, other: &'a Lineage) -> Option<[&'a [Fork]; 2]> {
        let shared = match self.compare(other) {
            Kinship::Same => self.generation(),
            Kinship::Ancestor(at) | Kinship::Descendant(at) | Kinship::Diverged(at) => {
                at.generation
            }
        };
        self.fork(shared).and(other.fork(shared))?;
        Some([self, other].map(|it| &it.forks[(shared - u64::from(it.forgotten)) as usize..]))
    }

    /// Returns what this lineage is to `other`.
    pub fn compare(&self, other: &Lineage) -> Kinship {
        let id = |side: &Lineage, generation| side.fork(generation).map(|fork| fork.id);
        let mut retained = u64::from(self.forgotten) + 1..=self.generation();
        let shared = retained.rfind(|it| id(self, *it) == id(other, *it));
        let generation = shared.unwrap_or(0);
        let point = ForkPoint {
            generation,
            revision: self.kept_of(generation).min(other.kept_of(generation)),
        };
        match [self, other].map(|side| side.generation() > generation) {
            [false, false] => Kinship::Same,
            [false, true] => Kinship::Ancestor(point),
            [true, false] => Kinship::Descendant(point),
            [true, true] => Kinship::Diverged(point),
        }
    }

    /// Returns the last revision of `generation` that all later forks are known to have kept.
    fn kept_of(&self, generation: u64) -> u64 {
        let Some(skipped) = generation.checked_sub(u64::from(self.forgotten)) else {
            return 0;
        };
        let later = self.forks.iter().skip(skipped as usize);
        later.map(|fork| fork.revision).min().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(generation: u64, revision: u64) -> ForkPoint {
        ForkPoint {
            generation,
            revision,
        }
    }

    #[test]
    fn comparison_finds_the_fork_point() {
        let root = Lineage::default();
        let parent = root.forked(1, ForkKind::Promotion, 10);
        let left = parent.forked(2, ForkKind::ForcedPromotion, 30);
        let right = parent.forked(3, ForkKind::Recovery, 20);
        assert_eq!(root.compare(&root), Kinship::Same);
        assert_eq!(left.compare(&left), Kinship::Same);
        assert_eq!(root.compare(&left), Kinship::Ancestor(at(0, 10)));
        assert_eq!(left.compare(&parent), Kinship::Descendant(at(1, 30)));
        assert_eq!(left.compare(&right), Kinship::Diverged(at(1, 20)));
        let restored = left.forked(4, ForkKind::Restore, 15);
        assert_eq!(parent.compare(&restored), Kinship::Ancestor(at(1, 15)));
    }

    #[test]
    fn forgotten_forks_prove_no_descent() {
        let after = |count: u64| {
            let fork = |it: Lineage, id| it.forked(id, ForkKind::Promotion, id);
            (1..=count).fold(Lineage::default(), fork)
        };
        let long = after(100);
        assert_eq!((long.generation(), long.forks().len()), (100, FORKS_MAX));
        assert_eq!(after(37).compare(&long), Kinship::Ancestor(at(37, 38)));
        assert_eq!(after(36).compare(&long), Kinship::Diverged(at(0, 0)));
        assert_eq!(after(0).compare(&long), Kinship::Ancestor(at(0, 0)));
    }
}
