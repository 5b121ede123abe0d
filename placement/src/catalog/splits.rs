//! Splits, merges and pins of directories.
//!
//! An operator or the planner sets the *target* of a directory: the ranges that it should have. The controller then
//! starts one move for each pair of groups that must exchange keys, and each flip updates the current ranges. A merge is
//! a target without ranges.

use caucus_ring::{
    ALL_SPLIT_RANGES_MAX, GroupId, Ring, SPLIT_DIRECTORIES_MAX, SPLIT_RANGES_MAX, SplitDirectory,
    SplitError, SplitMode, SplitRange, check_split,
};

use super::change::{Change, HandlerResult, bounds};
use super::state::CatalogCluster;
use super::{CommandOutput, Refusal, moves};

/// The arguments of [`Command::Split`](super::Command::Split).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SplitCommand {
    /// Enables or disables automatic splits and merges.
    SetAuto(bool),
    /// Sets the mode and the target of a directory.
    SetTarget(SplitTarget),
    /// Starts moving the keys of a directory that `from` owns and that the target assigns to `to`.
    BeginMove {
        /// The directory.
        prefix: Vec<u8>,
        /// The source group.
        from: GroupId,
        /// The destination group.
        to: GroupId,
    },
    /// Drops all targets except those of pinned directories, so that the current ranges stay.
    Cancel,
}

/// The ranges that a directory should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitTarget {
    /// The directory.
    pub prefix: Vec<u8>,
    /// The new mode.
    pub mode: SplitMode,
    /// The ranges. Keys before the first one belong to the vnode's owner. A pinned directory has none.
    pub ranges: Vec<SplitRange>,
    /// Whether the planner chose the target. Such a target never replaces the choice of an operator.
    pub is_automatic: bool,
}

impl SplitTarget {
    /// Returns a target of the scheduler.
    pub(crate) fn automatic(prefix: &[u8], ranges: Vec<SplitRange>) -> SplitTarget {
        SplitTarget {
            prefix: prefix.to_vec(),
            mode: SplitMode::Auto,
            ranges,
            is_automatic: true,
        }
    }
}

pub(super) fn apply(cluster: &mut CatalogCluster, command: SplitCommand) -> HandlerResult {
    let before = cluster.splits.clone();
    match command {
        SplitCommand::SetAuto(is_auto) => cluster.splits.is_auto = is_auto,
        SplitCommand::SetTarget(target) => set_target(cluster, target)?,
        SplitCommand::BeginMove { prefix, from, to } => return begin(cluster, &prefix, (from, to)),
        SplitCommand::Cancel => {
            let directories = cluster.splits.directories.iter_mut();
            let unpinned = directories.filter(|one| one.mode != SplitMode::Pinned);
            unpinned.for_each(|directory| directory.target = None);
        }
    }
    settle(cluster);
    Ok((
        CommandOutput::Done,
        Change::of_map(cluster.splits != before),
    ))
}

fn set_target(cluster: &mut CatalogCluster, target: SplitTarget) -> Result<(), Refusal> {
    let known = cluster.splits.directory(&target.prefix);
    let is_decided = known.is_some_and(|known| known.mode != SplitMode::Auto);
    if target.is_automatic && (is_decided || !cluster.splits.is_auto) {
        return Ok(());
    }
    // A recorded directory can be merged even if a routing rule has since changed its routing key.
    if known.is_none() || !target.ranges.is_empty() {
        check_split(&cluster.rules, &target.prefix, &target.ranges)?;
    }
    check_ranges(cluster, &target)?;
    let mut directory = match known {
        Some(known) => known.clone(),
        None => new_directory(cluster, target.prefix)?,
    };
    (directory.mode, directory.target) = (target.mode, Some(target.ranges));
    let directories = &mut cluster.splits.directories;
    directories.retain(|known| known.prefix != directory.prefix);
    directories.push(directory);
    directories.sort_by(|one, other| (one.vnode, &one.prefix).cmp(&(other.vnode, &other.prefix)));
    Ok(())
}

fn check_ranges(cluster: &CatalogCluster, target: &SplitTarget) -> Result<(), Refusal> {
    let count = target.ranges.len() as u64;
    let most = match target.mode {
        SplitMode::Pinned => 0,
        SplitMode::Auto | SplitMode::Manual => SPLIT_RANGES_MAX as u64,
    };
    bounds("the number of ranges", count, 0, most)?;
    if count > 0 {
        let all = cluster.splits.range_count() as u64;
        let what = "the number of ranges in all directories";
        bounds(what, all + count, 0, ALL_SPLIT_RANGES_MAX as u64)?;
    }
    for SplitRange { group: id, .. } in &target.ranges {
        cluster.check_active(*id)?;
        if cluster.pending.emptying.contains(id) {
            return Err(Refusal::NoTarget(*id));
        }
    }
    Ok(())
}

fn new_directory(cluster: &CatalogCluster, prefix: Vec<u8>) -> Result<SplitDirectory, Refusal> {
    let count = cluster.splits.directories.len() as u64 + 1;
    let what = "the number of split or pinned directories";
    bounds(what, count, 0, SPLIT_DIRECTORIES_MAX as u64)?;
    let ring = Ring::shared(cluster.settings.vnodes)?;
    let vnode = ring.vnode(cluster.rules.routing_key(&prefix));
    let mut others = cluster.splits.in_vnode(vnode).iter().map(|one| &one.prefix);
    if others.any(|it| it.starts_with(&prefix) || prefix.starts_with(it)) {
        return Err(SplitError::Overlaps(vnode).into());
    }
    Ok(SplitDirectory {
        prefix,
        vnode,
        mode: SplitMode::Auto,
        ranges: Vec::new(),
        target: None,
    })
}

fn begin(cluster: &mut CatalogCluster, prefix: &[u8], groups: (GroupId, GroupId)) -> HandlerResult {
    let keys = cluster.splits.directory(prefix).and_then(|directory| {
        let owner = cluster.owners[usize::from(directory.vnode.0)];
        directory.remaining_moves(owner).remove(&groups)
    });
    match keys {
        Some(keys) => moves::start(cluster, groups, keys),
        // The target has changed, or the keys have moved.
        None => Ok((CommandOutput::Done, Change::Nothing)),
    }
}

/// Runs after every command. Takes the groups that are being emptied out of the targets, drops the targets that are
/// reached, and forgets the directories that are back in their default state.
pub(super) fn settle(cluster: &mut CatalogCluster) {
    let (pending, owners) = (&cluster.pending, &cluster.owners);
    let is_leaving = |range: &SplitRange| pending.emptying.contains(&range.group);
    cluster.splits.directories.retain_mut(|directory| {
        if directory.ranges.iter().any(is_leaving) && directory.target.is_none() {
            directory.target = Some(directory.ranges.clone());
        }
        if let Some(target) = &mut directory.target {
            // The preceding range absorbs the keys.
            target.retain(|range| !is_leaving(range));
        }
        let mut moves = pending.moves.values();
        if moves.any(|known| known.vnodes.vnodes().contains(directory.vnode)) {
            return true;
        }
        let owner = owners[usize::from(directory.vnode.0)];
        if directory.remaining_moves(owner).is_empty() {
            directory.target = None;
        }
        let is_whole = directory.ranges.is_empty() && directory.target.is_none();
        !is_whole || directory.mode == SplitMode::Pinned
    });
}
