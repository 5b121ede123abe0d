//! Restores the split and pinned directories of a backup. They affect only the placement of keys, so a directory that
//! the cluster cannot split is reported and does not fail the restore.

use caucus_api::backup::{SavedDirectory, SavedMode, SavedSplits};
use caucus_api::placement::SetSplit;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::set_split::Action;
use caucus_node_client::PlacementError;
use caucus_ring::ClusterMap;
use caucus_router::Error;
use tokio::time::Instant;

use super::{RestoredMetadata, unavailable};
use crate::Accessor;

/// The requests that add the splits of a backup to a cluster.
#[derive(Default)]
pub(super) struct SplitPlan {
    /// One sequence for each directory or setting. A refusal ends its sequence.
    sequences: Vec<Vec<SetSplit>>,
}

impl SplitPlan {
    /// Plans the requests, and adds the directories that it leaves out to `result`.
    pub(super) fn new(
        saved: Option<SavedSplits>,
        map: &ClusterMap,
        result: &mut RestoredMetadata,
    ) -> SplitPlan {
        let Some(saved) = saved else {
            return SplitPlan::default();
        };
        let own = SavedSplits::of(map);
        SplitPlan::compare(&saved, &own, map.groups().len(), result)
    }

    fn compare(
        saved: &SavedSplits,
        own: &SavedSplits,
        groups: usize,
        result: &mut RestoredMetadata,
    ) -> SplitPlan {
        let mut plan = SplitPlan::default();
        if saved.is_auto != own.is_auto {
            let action = match saved.is_auto {
                true => Action::EnableAuto,
                false => Action::DisableAuto,
            };
            plan.add(&SavedDirectory::default(), &[action]);
        }
        for directory in &saved.directories {
            let mut known = own.directories.iter();
            let known = known.find(|known| known.prefix == directory.prefix);
            let has_points = known.is_some_and(|known| known.points == directory.points);
            match (known.map(SavedDirectory::mode), directory.mode()) {
                _ if known == Some(directory) => {}
                (Some(SavedMode::Auto), SavedMode::Auto) => {}
                // An interrupted restore has set the split points.
                (Some(SavedMode::Manual), SavedMode::Auto) if has_points => {
                    plan.add(directory, &[Action::Release]);
                }
                (Some(SavedMode::Manual | SavedMode::Pinned), _) => {
                    result.kept.push(name(&directory.prefix));
                }
                (_, SavedMode::Pinned) => plan.add(directory, &[Action::Pin]),
                _ if groups < 2 => skip(directory, "the cluster has only one group", result),
                (_, SavedMode::Manual) => plan.add(directory, &[Action::Replace]),
                (_, SavedMode::Auto) => plan.add(directory, &[Action::Replace, Action::Release]),
            }
        }
        plan
    }

    fn add(&mut self, directory: &SavedDirectory, actions: &[Action]) {
        let request = |action: &Action| SetSplit {
            action: (*action).into(),
            prefix: directory.prefix.clone(),
            points: directory.points.clone(),
            to: 0,
        };
        self.sequences.push(actions.iter().map(request).collect());
    }
}

/// Names the subject of a request, which is the setting if the prefix is empty.
fn name(prefix: &[u8]) -> String {
    match prefix {
        [] => "the setting for automatic splits".to_owned(),
        _ => format!("directory `{}`", String::from_utf8_lossy(prefix)),
    }
}

/// Reports a directory that is left out, unless the planner had split it and can do so again.
fn skip(directory: &SavedDirectory, why: &str, result: &mut RestoredMetadata) {
    if directory.mode() != SavedMode::Auto {
        let name = name(&directory.prefix);
        result.skipped_splits.push(format!("{name} ({why})"));
    }
}

impl Accessor {
    /// Sets the targets of the directories, and adds the refusals to `result`. The moves continue in the background.
    pub(super) async fn restore_splits(
        &self,
        plan: SplitPlan,
        result: &mut RestoredMetadata,
        deadline: Instant,
    ) -> Result<(), Error> {
        for sequence in plan.sequences {
            for request in sequence {
                let name = name(&request.prefix);
                let why = match self.operate(Operation::SetSplit(request), deadline).await {
                    Ok(operated) if operated.refusal.is_empty() => continue,
                    Ok(operated) => operated.detail,
                    Err(PlacementError::Refused(why) | PlacementError::Invalid(why)) => why,
                    Err(
                        error @ (PlacementError::Unavailable { .. } | PlacementError::NotSent(_)),
                    ) => {
                        return Err(unavailable(format!("cannot restore {name}: {error}")));
                    }
                };
                result.skipped_splits.push(format!("{name} ({why})"));
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn splits(is_auto: bool, directories: &[(&str, SavedMode, &str)]) -> SavedSplits {
        let directory = |(prefix, mode, points): &(&str, SavedMode, &str)| SavedDirectory {
            prefix: prefix.as_bytes().to_vec().into(),
            mode: (*mode).into(),
            points: Vec::from_iter(points.chars().map(|at| format!("{prefix}{at}").into())),
        };
        SavedSplits {
            is_auto,
            directories: directories.iter().map(directory).collect(),
        }
    }

    fn backup() -> SavedSplits {
        let directories = [
            ("/a/", SavedMode::Auto, "m"),
            ("/m/", SavedMode::Manual, "hq"),
            ("/p/", SavedMode::Pinned, ""),
        ];
        splits(false, &directories)
    }

    /// Plans the restore of [`backup`], and describes each request by its action and prefix.
    fn plan(own: SavedSplits, groups: usize) -> (String, RestoredMetadata) {
        let mut result = RestoredMetadata::default();
        let plan = SplitPlan::compare(&backup(), &own, groups, &mut result);
        let describe = |it: &SetSplit| format!("{:?}{}", it.action(), it.prefix.escape_ascii());
        let requests: Vec<String> = plan.sequences.iter().flatten().map(describe).collect();
        (requests.join(" "), result)
    }

    #[test]
    fn new_cluster_receives_the_setting_and_all_directories() {
        let (requests, result) = plan(splits(true, &[]), 2);
        let expected = "DisableAuto Replace/a/ Release/a/ Replace/m/ Pin/p/";
        assert_eq!(requests, expected);
        assert!(result.kept.is_empty() && result.skipped_splits.is_empty());
    }

    #[test]
    fn decisions_that_the_cluster_cannot_follow_are_reported() {
        let (requests, result) = plan(splits(false, &[]), 1);
        assert_eq!(requests, "Pin/p/");
        let skipped = "directory `/m/` (the cluster has only one group)";
        assert_eq!(result.skipped_splits, [skipped]);
    }

    #[test]
    fn repeated_restore_continues_and_keeps_the_decisions_of_the_target() {
        let (requests, result) = plan(backup(), 2);
        assert!(requests.is_empty() && result.kept.is_empty());
        let own = [
            ("/a/", SavedMode::Manual, "m"),
            ("/m/", SavedMode::Pinned, ""),
            ("/p/", SavedMode::Auto, "x"),
        ];
        let (requests, result) = plan(splits(false, &own), 2);
        assert_eq!(requests, "Release/a/ Pin/p/");
        assert_eq!(result.kept, ["directory `/m/`"]);
    }
}
