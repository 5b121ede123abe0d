//! Handles operator requests that split, merge or pin a directory.

use caucus_api::placement::set_split::Action;
use caucus_api::placement::{OperationResult, SetSplit, TargetRange};
use caucus_ring::{GroupId, SPLIT_RANGES_MAX, SplitMode, SplitRange};

use super::{OperatorResult, Rejected};
use crate::catalog::{Catalog, Command, SplitCommand, SplitTarget};
use crate::planner::{self, Weights};
use crate::service::Placement;

impl Placement {
    /// Executes a request, and returns the ranges that it has set as the target. The catalog validates the prefix and the
    /// split points.
    pub(super) async fn set_split(&self, request: &SetSplit, term: u64) -> OperatorResult {
        let (catalog, health) = self.adjusted_health(term);
        let command = command(&catalog, &health.weights, request)?;
        let split_target = match &command {
            SplitCommand::SetTarget(target) => target.ranges.iter().map(target_range).collect(),
            SplitCommand::SetAuto(_) | SplitCommand::BeginMove { .. } | SplitCommand::Cancel => {
                Vec::new()
            }
        };
        let command = Command::Split(command);
        self.admit(&command, &catalog, &health)?;
        Ok(OperationResult {
            split_target,
            ..self.done(Some(command)).await?
        })
    }
}

fn target_range(range: &SplitRange) -> TargetRange {
    TargetRange {
        start: range.start.clone().into(),
        group: range.group.0,
    }
}

fn command(
    catalog: &Catalog,
    weights: &Weights,
    request: &SetSplit,
) -> OperatorResult<SplitCommand> {
    let known = catalog.splits().directory(&request.prefix);
    let is_pinned = known.is_some_and(|known| known.mode == SplitMode::Pinned);
    let planned = known.map(|known| known.target.as_ref().unwrap_or(&known.ranges).clone());
    let (mode, ranges) = match request.action() {
        Action::Unspecified => {
            return Err(Rejected(
                "invalid_request",
                "unknown split action".to_owned(),
            ));
        }
        Action::EnableAuto => return Ok(SplitCommand::SetAuto(true)),
        Action::DisableAuto => return Ok(SplitCommand::SetAuto(false)),
        Action::Add => {
            let ranges = add_points(catalog, weights, request, planned.unwrap_or_default())?;
            (SplitMode::Manual, ranges)
        }
        Action::Replace => {
            let ranges = add_points(catalog, weights, request, Vec::new())?;
            (SplitMode::Manual, ranges)
        }
        Action::Pin => (SplitMode::Pinned, Vec::new()),
        Action::Merge if is_pinned => (SplitMode::Pinned, Vec::new()),
        Action::Merge => (SplitMode::Auto, Vec::new()),
        Action::Release => (SplitMode::Auto, planned.unwrap_or_default()),
    };
    Ok(SplitCommand::SetTarget(SplitTarget {
        prefix: request.prefix.to_vec(),
        mode,
        ranges,
        is_automatic: false,
    }))
}

/// Starts a range at each of the request's points. Without a requested group, a new range goes to the group with the
/// fewest ranges of the directory, and then to the least loaded one.
fn add_points(
    catalog: &Catalog,
    weights: &Weights,
    request: &SetSplit,
    mut ranges: Vec<SplitRange>,
) -> OperatorResult<Vec<SplitRange>> {
    if !(1..=SPLIT_RANGES_MAX).contains(&request.points.len()) {
        let why = format!("a split needs 1 to {SPLIT_RANGES_MAX} split points");
        return Err(Rejected("invalid_request", why));
    }
    let map = catalog.cluster_map();
    let owner = map.map(|map| map.owner(map.vnode(&request.prefix)));
    let loads = planner::group_weights(catalog, weights);
    let mut points = request.points.clone();
    points.sort_unstable();
    for start in points {
        let place = ranges.binary_search_by(|range| range.start[..].cmp(&start));
        let group = match (request.to, place) {
            (0, Ok(_)) => continue,
            (0, Err(at)) => {
                let previous = ranges[..at].last().map(|range| range.group).or(owner);
                let holders = || ranges.iter().map(|range| range.group).chain(owner);
                let held = |id: &GroupId| holders().filter(|group| group == id).count();
                let groups = planner::receiving_groups(catalog).filter(|id| Some(*id) != previous);
                let best = groups.min_by_key(|id| (held(id), loads.get(id).copied()));
                let why = "a split needs a second group: run `caucus group add`";
                best.ok_or_else(|| Rejected("bad_target", why.to_owned()))?
            }
            (to, _) => GroupId(to),
        };
        let start = start.to_vec();
        match place {
            Ok(at) => ranges[at].group = group,
            Err(at) => ranges.insert(at, SplitRange { start, group }),
        }
    }
    Ok(ranges)
}
