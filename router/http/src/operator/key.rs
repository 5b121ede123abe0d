//! Locates a key or a prefix in the cluster.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_access::json::name;
use caucus_api::range::prefix_end;
use caucus_ring::{NodeId, hash};
use serde_json::{Value, json};

use super::seen::{no_map, replicas};
use super::{KeyNames, splits};
use crate::key;
use crate::params::Params;
use crate::problem::{Code, Problem};

/// Returns the key from either the text parameter or the base64 parameter.
pub(crate) fn named(params: &Params<'_>, text: &str, base64: &str) -> Result<Bytes, Problem> {
    match (params.get(text), params.get(base64)) {
        (Some(key), None) => key::checked(Bytes::copy_from_slice(key)),
        (None, Some(encoded)) => key::from_base64(encoded),
        (Some(_), Some(_)) | (None, None) => {
            let why = format!("specify exactly one of `{text}` and `{base64}`");
            Err(Problem::new(Code::KeyEmpty, why))
        }
    }
}

/// Describes the vnode, range, group and replicas of the key in the parameters.
pub(super) fn describe(
    frontend: &Frontend,
    params: &Params<'_>,
    names: &KeyNames,
) -> Result<Value, Problem> {
    let key = named(params, "key", "key64")?;
    let map = frontend.map().ok_or_else(no_map)?;
    let routing_key = map.routing_key(&key);
    let (vnode, group) = map.locate(&key);
    let leader = frontend.leader(group);
    let address = |node: NodeId| map.node(node).map(|node| node.client_address.clone());
    let mut described = json!({
        "position": format!("{:016x}", hash::position(routing_key.as_bytes())),
        "vnode": vnode.0,
        "group": group.0,
        "leader": leader.map(|node| json!({ "node": node.0, "client_address": address(node) })),
        "replicas": map.group(group).map(|group| replicas(&map, group)),
        "epoch": map.epoch().0,
    });
    name(&mut described, "key", &key);
    name(&mut described, "routing_key", routing_key.as_bytes());
    splits::add_range(&mut described, &map, vnode, &key, names);
    Ok(described)
}

/// Describes the groups that an operation on a prefix involves, whether or not they hold keys with that prefix.
pub(super) fn describe_prefix(frontend: &Frontend, prefix: &[u8]) -> Result<Value, Problem> {
    // The empty prefix selects all keys.
    if !prefix.is_empty() {
        key::checked(Bytes::copy_from_slice(prefix))?;
    }
    let map = frontend.map().ok_or_else(no_map)?;
    let end = prefix_end(prefix).unwrap_or_default();
    let parts = map.split_by_group(&map.route_range(prefix, &end));
    let groups = Vec::from_iter(parts.iter().map(|(group, _)| group.0));
    let mut described = json!({
        "group_count": groups.len(),
        "cluster_group_count": map.shares().len(),
        "groups": groups,
        "epoch": map.epoch().0,
    });
    name(&mut described, "prefix", prefix);
    Ok(described)
}
