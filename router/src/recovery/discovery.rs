//! Finds the running nodes. Every map may be stale, so the search also follows the addresses that members have announced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caucus_api::recovery::NodeSurvey;
use caucus_planted as planted;
use caucus_ring::{ClusterMap, NodeId};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::survey::ClusterSurvey;

/// Inspects each node except `skipped` at all of its known addresses, until it responds at one. `candidates` are addresses
/// beyond the map. `inspect` takes a node, an address and the newest known epoch.
pub(super) async fn discover<F: Future<Output = Option<NodeSurvey>>>(
    map: Arc<ClusterMap>,
    mut candidates: Vec<(u32, String)>,
    skipped: &BTreeSet<u32>,
    inspect: impl Fn(u32, String, u64) -> F,
) -> ClusterSurvey {
    candidates.extend(addresses(&map));
    let nodes = BTreeMap::new();
    let mut survey = ClusterSurvey { map, nodes };
    let (mut asked, mut calls) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        for (node, addr) in std::mem::take(&mut candidates) {
            let is_wanted = !skipped.contains(&node) && !survey.nodes.contains_key(&node);
            if is_wanted && asked.insert((node, addr.clone())) {
                let call = inspect(node, addr.clone(), survey.map.epoch().0);
                calls.push(async move { (node, addr, call.await) });
            }
        }
        if asked
            .iter()
            .all(|(node, _)| survey.nodes.contains_key(node))
        {
            break;
        }
        let Some((node, addr, response)) = calls.next().await else {
            break;
        };
        let Some(mut found) = response else { continue };
        let newer = ClusterMap::decode(&std::mem::take(&mut found.map)).ok();
        if let Some(newer) = newer.filter(|newer| newer.epoch() > survey.map.epoch()) {
            candidates = addresses(&newer);
            survey.map = Arc::new(newer);
        }
        if planted::is(planted::SURVEY_BY_MAP) {
            found.addresses.clear();
        }
        candidates.extend(found.addresses.clone());
        found.addresses.insert(node, addr);
        survey.nodes.insert(node, found);
    }
    // A node that the newest map lacks has been removed, or has never received a replica.
    survey
        .nodes
        .retain(|node, _| survey.map.node(NodeId(*node)).is_some());
    survey
}

fn addresses(map: &ClusterMap) -> Vec<(u32, String)> {
    let nodes = map.nodes().iter();
    nodes.map(|it| (it.id.0, it.peer_address.clone())).collect()
}
