//! The split and pinned directories in the cluster metadata. Groups are left out, because a restore can go to a cluster
//! of any size.

use bytes::Bytes;
use caucus_ring::{ClusterMap, GroupId, SplitDirectory, SplitMode};
use prost::{Enumeration, Message};

/// The split and pinned directories of a cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SavedSplits {
    /// Whether automatic splits are enabled.
    #[prost(bool, tag = "1")]
    pub is_auto: bool,
    /// The directories, in the order of the cluster map.
    #[prost(message, repeated, tag = "2")]
    pub directories: Vec<SavedDirectory>,
}

/// A split or pinned directory.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SavedDirectory {
    /// The routing key of the directory.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The party that decides the split points.
    #[prost(enumeration = "SavedMode", tag = "2")]
    pub mode: i32,
    /// The keys at which the owner changes, in ascending order. Only a pinned directory has none.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub points: Vec<Bytes>,
}

/// The stored form of [`SplitMode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum SavedMode {
    /// The planner has chosen the split points.
    Auto = 0,
    /// An operator has chosen the split points.
    Manual = 1,
    /// An operator has required a single group.
    Pinned = 2,
}

impl SavedSplits {
    /// Extracts the splits of a map.
    pub fn of(map: &ClusterMap) -> SavedSplits {
        let directories = map.splits().directories.iter();
        let saved = directories.filter_map(|one| SavedDirectory::of(one, map.owner(one.vnode)));
        SavedSplits {
            is_auto: map.splits().is_auto,
            directories: saved.collect(),
        }
    }

    /// Returns the part that operators have decided, which excludes the directories that the planner has split.
    #[must_use]
    pub fn decisions(&self) -> SavedSplits {
        let directories = self.directories.iter();
        let decided = directories.filter(|one| one.mode() != SavedMode::Auto);
        SavedSplits {
            is_auto: self.is_auto,
            directories: decided.cloned().collect(),
        }
    }
}

impl SavedDirectory {
    /// Describes a directory as it will be after its running moves; `None` if it will be neither split nor pinned.
    /// `owner` is the owner of its vnode.
    fn of(directory: &SplitDirectory, owner: GroupId) -> Option<SavedDirectory> {
        let (mut points, mut previous) = (Vec::new(), owner);
        for range in directory.target.as_ref().unwrap_or(&directory.ranges) {
            if range.group != previous && range.start != directory.prefix {
                points.push(Bytes::copy_from_slice(&range.start));
            }
            previous = range.group;
        }
        let mode = match directory.mode {
            SplitMode::Auto => SavedMode::Auto,
            SplitMode::Manual => SavedMode::Manual,
            SplitMode::Pinned => SavedMode::Pinned,
        };
        (mode == SavedMode::Pinned || !points.is_empty()).then(|| SavedDirectory {
            prefix: Bytes::copy_from_slice(&directory.prefix),
            mode: mode.into(),
            points,
        })
    }
}

#[cfg(test)]
mod tests {
    use caucus_ring::{SplitRange, Vnode};
    use data_encoding::HEXLOWER;

    use super::*;
    use crate::backup::ClusterMetadata;

    fn ranges(all: &[(&str, u32)]) -> Vec<SplitRange> {
        let range = |(start, group): &(&str, u32)| SplitRange {
            start: start.as_bytes().to_vec(),
            group: GroupId(*group),
        };
        all.iter().map(range).collect()
    }

    /// Saves a directory of group 1 whose keys from `/a/m` are in group 2.
    fn saved(mode: SplitMode, target: Option<Vec<SplitRange>>) -> Option<SavedDirectory> {
        let directory = SplitDirectory {
            prefix: b"/a/".to_vec(),
            vnode: Vnode(0),
            mode,
            ranges: ranges(&[("/a/m", 2)]),
            target,
        };
        SavedDirectory::of(&directory, GroupId(1))
    }

    #[test]
    fn directory_is_saved_as_it_will_be_after_its_moves() {
        assert_eq!(saved(SplitMode::Auto, None).unwrap().points, ["/a/m"]);
        let target = ranges(&[("/a/", 3), ("/a/c", 1), ("/a/d", 1), ("/a/x", 2)]);
        let manual = saved(SplitMode::Manual, Some(target)).unwrap();
        assert_eq!(manual.points, ["/a/c", "/a/x"]);
        assert_eq!(saved(SplitMode::Auto, Some(Vec::new())), None);
        let pinned = saved(SplitMode::Pinned, Some(Vec::new())).unwrap();
        assert_eq!((pinned.mode(), pinned.points.len()), (SavedMode::Pinned, 0));
    }

    #[test]
    fn encoding_is_stable() {
        let metadata = ClusterMetadata {
            splits: Some(SavedSplits {
                is_auto: true,
                directories: vec![saved(SplitMode::Manual, None).unwrap()],
            }),
            ..ClusterMetadata::default()
        };
        let expected = "52110801120d0a032f612f10011a042f612f6d";
        assert_eq!(HEXLOWER.encode(&metadata.encode_to_vec()), expected);
    }
}
