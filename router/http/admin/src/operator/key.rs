//! Locates a key or a prefix in the cluster.

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::range::prefix_end;
use caucus_http_types::Key;
use caucus_http_types::ring::{Home, LeadingNode, PlainPrefix, PrefixGroups, RoutingKey};
use caucus_ring::{NodeId, hash};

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
    accessor: &Accessor,
    params: &Params<'_>,
    names: &KeyNames,
) -> Result<Home, Problem> {
    let key = named(params, "key", "key64")?;
    let map = accessor.map().ok_or_else(no_map)?;
    let routing_key = map.routing_key(&key);
    let (vnode, group) = map.locate(&key);
    let leader = accessor.leader(group);
    let address = |node: NodeId| map.node(node).map(|node| node.client_address.clone());
    let mut described = Home {
        epoch: map.epoch().0,
        group: group.0,
        key: Key::of(&key),
        leader: leader.map(|node| LeadingNode {
            client_address: address(node),
            node: node.0,
        }),
        position: format!("{:016x}", hash::position(routing_key.as_bytes())),
        replicas: map.group(group).map(|group| replicas(&map, group)),
        routing_key: RoutingKey::of(routing_key.as_bytes()),
        vnode: vnode.0.into(),
        ..Home::default()
    };
    splits::add_range(&mut described, &map, vnode, &key, names);
    Ok(described)
}

/// Describes the groups that an operation on a prefix involves, whether or not they hold keys with that prefix.
pub(super) fn describe_prefix(accessor: &Accessor, prefix: &[u8]) -> Result<PrefixGroups, Problem> {
    // The empty prefix selects all keys.
    if !prefix.is_empty() {
        key::checked(Bytes::copy_from_slice(prefix))?;
    }
    let map = accessor.map().ok_or_else(no_map)?;
    let end = prefix_end(prefix).unwrap_or_default();
    let parts = map.split_by_group(&map.route_range(prefix, &end));
    let groups = Vec::from_iter(parts.iter().map(|(group, _)| group.0));
    Ok(PrefixGroups {
        cluster_group_count: map.shares().len(),
        epoch: map.epoch().0,
        group_count: groups.len(),
        groups,
        prefix: PlainPrefix::of(prefix),
    })
}
