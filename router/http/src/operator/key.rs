//! Locates a key in the cluster.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_access::json::name;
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
