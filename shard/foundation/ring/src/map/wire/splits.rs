//! The encoding of split directories, shared by the map and the catalog.

use prost::Message;

use super::{DecodeError, unknown};
use crate::{GroupId, SplitDirectory, SplitMode, SplitRange, Splits, Vnode};

/// The encoding of [`Splits`].
#[derive(Clone, PartialEq, Message)]
pub struct WireSplits {
    #[prost(bool, tag = "1")]
    is_auto: bool,
    #[prost(message, repeated, tag = "2")]
    directories: Vec<WireSplitDirectory>,
}

#[derive(Clone, PartialEq, Message)]
struct WireSplitDirectory {
    #[prost(bytes = "vec", tag = "1")]
    prefix: Vec<u8>,
    #[prost(uint32, tag = "2")]
    vnode: u32,
    #[prost(uint32, tag = "3")]
    mode: u32,
    #[prost(message, repeated, tag = "4")]
    ranges: Vec<WireSplitRange>,
    #[prost(bool, tag = "5")]
    has_target: bool,
    #[prost(message, repeated, tag = "6")]
    target: Vec<WireSplitRange>,
}

/// The encoding of a [`SplitRange`].
#[derive(Clone, PartialEq, Message)]
pub struct WireSplitRange {
    #[prost(bytes = "vec", tag = "1")]
    start: Vec<u8>,
    #[prost(uint32, tag = "2")]
    group: u32,
}

/// Encodes the splits, or returns `None` for the default state.
pub fn splits(splits: &Splits) -> Option<WireSplits> {
    let directories = splits.directories.iter().map(|one| WireSplitDirectory {
        prefix: one.prefix.clone(),
        vnode: one.vnode.0.into(),
        mode: split_mode(one.mode),
        ranges: split_ranges(&one.ranges),
        has_target: one.target.is_some(),
        target: split_ranges(one.target.as_deref().unwrap_or_default()),
    });
    (*splits != Splits::default()).then(|| WireSplits {
        is_auto: splits.is_auto,
        directories: directories.collect(),
    })
}

/// Decodes the output of [`splits`].
pub fn decode_splits(encoded: Option<WireSplits>) -> Result<Splits, DecodeError> {
    let encoded = encoded.unwrap_or_default();
    let directories = encoded.directories.into_iter().map(|one| {
        let vnode = u16::try_from(one.vnode).map_err(|_| unknown("split.vnode", one.vnode.into()));
        Ok(SplitDirectory {
            prefix: one.prefix,
            vnode: Vnode(vnode?),
            mode: decode_split_mode(one.mode)?,
            ranges: decode_split_ranges(one.ranges),
            target: one.has_target.then(|| decode_split_ranges(one.target)),
        })
    });
    Ok(Splits {
        is_auto: encoded.is_auto,
        directories: directories.collect::<Result<_, DecodeError>>()?,
    })
}

/// Encodes a mode.
pub fn split_mode(mode: SplitMode) -> u32 {
    match mode {
        SplitMode::Auto => 1,
        SplitMode::Manual => 2,
        SplitMode::Pinned => 3,
    }
}

/// Decodes the output of [`split_mode`].
pub fn decode_split_mode(mode: u32) -> Result<SplitMode, DecodeError> {
    match mode {
        1 => Ok(SplitMode::Auto),
        2 => Ok(SplitMode::Manual),
        3 => Ok(SplitMode::Pinned),
        other => Err(unknown("split.mode", other.into())),
    }
}

/// Encodes ranges.
pub fn split_ranges(ranges: &[SplitRange]) -> Vec<WireSplitRange> {
    let encoded = ranges.iter().map(|range| WireSplitRange {
        start: range.start.clone(),
        group: range.group.0,
    });
    encoded.collect()
}

/// Decodes the output of [`split_ranges`].
pub fn decode_split_ranges(encoded: Vec<WireSplitRange>) -> Vec<SplitRange> {
    let ranges = encoded.into_iter().map(|range| SplitRange {
        start: range.start,
        group: GroupId(range.group),
    });
    ranges.collect()
}
