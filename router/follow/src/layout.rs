//! The routing rules and the split or pinned directories of a standby's primary.
//!
//! No key changes its group while a cluster follows, so a standby records the layout, and adopts it after its promotion
//! with an operator's requests. The layout affects only the placement of keys, so a refusal fails nothing else.

use bytes::Bytes;
use caucus_api::backup::{ClusterMetadata, SavedDirectory, SavedMode, SavedSplits};
use caucus_api::placement::operate::Operation;
use caucus_api::placement::set_split::Action;
use caucus_api::placement::{OperationResult, SetRoute, SetSplit};
use caucus_ring::{Rules, wire};
use prost::Message;

use crate::error::FollowResult;
use crate::{FollowError, Follower};

/// The part of a primary's metadata that determines the groups of its keys.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PrimaryLayout {
    /// The routing rules.
    #[prost(message, repeated, tag = "1")]
    pub rules: Vec<wire::RuleEntry>,
    /// The split and pinned directories.
    #[prost(message, optional, tag = "2")]
    pub splits: Option<SavedSplits>,
}

impl PrimaryLayout {
    pub(crate) fn of(metadata: &ClusterMetadata) -> PrimaryLayout {
        PrimaryLayout {
            rules: metadata.rules.clone(),
            splits: metadata.splits.clone(),
        }
    }

    /// Describes the routing rules that differ from `own`.
    pub(crate) fn warnings(&self, own: &Rules) -> Vec<String> {
        let warning = |request: SetRoute| {
            format!(
                "the primary has another routing rule for \"{}\": a promotion adopts it only if that relocates no key, \
                 whereas a new standby starts with it",
                request.prefix.escape_ascii()
            )
        };
        self.rule_requests(own).into_iter().map(warning).collect()
    }

    /// Makes the layout of a new primary equal to this one, as far as its keys and groups allow. A repetition continues
    /// an interrupted call.
    pub(crate) async fn adopt(&self, follower: &Follower) -> FollowResult {
        let mut map = follower.current_map().await?;
        for request in self.rule_requests(map.rules()) {
            let result = send(follower, Operation::SetRoute(request)).await?;
            while map.rules().version() < result.change {
                map = follower.map_after(map.epoch()).await?;
            }
        }
        for request in self.rule_requests(map.rules()) {
            let prefix = request.prefix.escape_ascii();
            tracing::warn!(%prefix, "failed to adopt a routing rule of the former primary; `caucus route set` shows the cause");
        }
        // The rules determine which prefixes are directories.
        let Some(wanted) = &self.splits else {
            return Ok(());
        };
        for request in split_requests(wanted, &SavedSplits::of(&map)) {
            let prefix = request.prefix.escape_ascii().to_string();
            let result = send(follower, Operation::SetSplit(request)).await?;
            if !result.refusal.is_empty() {
                tracing::warn!(%prefix, error = %result.detail, "failed to adopt a split of the former primary");
            }
        }
        Ok(())
    }

    /// Returns the requests that turn `own` into these rules.
    fn rule_requests(&self, own: &Rules) -> Vec<SetRoute> {
        let own: Vec<wire::RuleEntry> = own.entries().iter().map(Into::into).collect();
        let request = |rule: &wire::RuleEntry, kind| SetRoute {
            prefix: Bytes::copy_from_slice(&rule.prefix),
            kind,
            segments: rule.segments,
            version: None,
        };
        let is_removed =
            |rule: &&wire::RuleEntry| self.rules.iter().all(|it| it.prefix != rule.prefix);
        let removed = own.iter().filter(is_removed).map(|rule| request(rule, 0));
        let changed = self.rules.iter().filter(|rule| !own.contains(rule));
        removed
            .chain(changed.map(|rule| request(rule, rule.kind)))
            .collect()
    }
}

/// Sends a request, and fails if a repetition may succeed.
async fn send(follower: &Follower, operation: Operation) -> FollowResult<OperationResult> {
    let result = follower.operate(operation).await?;
    match result.refusal == "in_progress" {
        true => Err(FollowError::Unavailable(result.detail)),
        false => Ok(result),
    }
}

/// Returns the requests that turn `own` into `wanted`. The planner keeps the directories that it has split itself.
fn split_requests(wanted: &SavedSplits, own: &SavedSplits) -> Vec<SetSplit> {
    let mut requests = Vec::new();
    let mut add = |action: Action, directory: &SavedDirectory| {
        requests.push(SetSplit {
            action: action.into(),
            prefix: directory.prefix.clone(),
            points: directory.points.clone(),
            to: 0,
        });
    };
    match (own.is_auto, wanted.is_auto) {
        (false, true) => add(Action::EnableAuto, &SavedDirectory::default()),
        (true, false) => add(Action::DisableAuto, &SavedDirectory::default()),
        (false, false) | (true, true) => {}
    }
    for directory in &own.decisions().directories {
        if !wanted.directories.contains(directory) {
            add(Action::Release, directory);
        }
    }
    for directory in &wanted.directories {
        let is_planned =
            |it: &SavedDirectory| it.prefix == directory.prefix && it.mode() == SavedMode::Auto;
        match directory.mode() {
            _ if own.directories.contains(directory) => {}
            SavedMode::Pinned => add(Action::Pin, directory),
            SavedMode::Manual => add(Action::Replace, directory),
            SavedMode::Auto if own.directories.iter().any(is_planned) => {}
            SavedMode::Auto => {
                add(Action::Replace, directory);
                add(Action::Release, directory);
            }
        }
    }
    requests
}

#[cfg(test)]
mod tests {
    use caucus_ring::RuleEntry;

    use super::*;

    fn rule(prefix: &str, kind: u32) -> wire::RuleEntry {
        wire::RuleEntry {
            prefix: prefix.into(),
            kind,
            segments: 0,
        }
    }

    #[test]
    fn only_differing_rules_are_set_or_removed() {
        let own = [rule("/changed/", 2), rule("/old/", 3), rule("/same/", 3)];
        let own = own.map(|it| RuleEntry::try_from(it).unwrap());
        let own = Rules::new(1, own.to_vec()).unwrap();
        let layout = PrimaryLayout {
            rules: vec![rule("/changed/", 3), rule("/new/", 4), rule("/same/", 3)],
            splits: None,
        };
        let describe = |it: &SetRoute| format!("{}{}", it.prefix.escape_ascii(), it.kind);
        let requests = Vec::from_iter(layout.rule_requests(&own).iter().map(describe));
        assert_eq!(requests, ["/old/0", "/changed/3", "/new/4"]);
        assert!(layout.warnings(&own)[2].contains("\"/new/\""));
    }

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

    #[test]
    fn the_decisions_of_the_primary_replace_those_of_the_standby() {
        use SavedMode::{Auto, Manual, Pinned};
        let wanted = splits(
            false,
            &[
                ("/a/", Auto, "m"),
                ("/m/", Manual, "hq"),
                ("/p/", Pinned, ""),
            ],
        );
        let plan = |own: &SavedSplits| {
            let describe = |it: &SetSplit| format!("{:?}{}", it.action(), it.prefix.escape_ascii());
            Vec::from_iter(split_requests(&wanted, own).iter().map(describe)).join(" ")
        };
        assert_eq!(plan(&wanted), "");
        assert_eq!(
            plan(&splits(true, &[])),
            "DisableAuto Replace/a/ Release/a/ Replace/m/ Pin/p/"
        );
        let own = [
            ("/a/", Auto, "x"),
            ("/m/", Pinned, ""),
            ("/x/", Manual, "x"),
            ("/y/", Auto, "x"),
        ];
        assert_eq!(
            plan(&splits(false, &own)),
            "Release/m/ Release/x/ Replace/m/ Pin/p/"
        );
    }
}
