//! The reservation to stop a node. It ends when the node registers again or is removed, or when its time is up.

use caucus_api::limits::STOP_RESERVATION_SECONDS;
use caucus_ring::{NodeId, StopReservation};

use super::change::{Change, HandlerResult, bounds};
use super::state::CatalogCluster;
use super::{CommandOutput, Refusal};

/// Only the command that creates a reservation returns its number. An earlier caller may rely on a renewed reservation, so
/// the caller of the renewal must not release it.
pub(super) fn reserve(cluster: &mut CatalogCluster, node: NodeId, seconds: u32) -> HandlerResult {
    let (min, max) = STOP_RESERVATION_SECONDS.into_inner();
    bounds(
        "the seconds of a reservation",
        seconds.into(),
        min.into(),
        max.into(),
    )?;
    if !cluster.nodes.contains_key(&node) {
        return Err(Refusal::UnknownNode(node));
    }
    if let Some(other) = cluster.pending.stop.filter(|stop| stop.node != node) {
        return Err(Refusal::StopReserved(other.node));
    }
    let number = cluster.next_change;
    cluster.next_change += 1;
    let renewed = cluster.pending.stop.replace(StopReservation {
        number,
        node,
        seconds,
    });
    let output = match renewed {
        None => CommandOutput::Changing(number),
        Some(_) => CommandOutput::Done,
    };
    Ok((output, Change::Map))
}

pub(super) fn release(cluster: &mut CatalogCluster, number: u64) -> HandlerResult {
    let ended = cluster.pending.stop.take_if(|stop| stop.number == number);
    Ok((CommandOutput::Done, Change::of_map(ended.is_some())))
}

/// Ends the reservation of a node, and returns whether it had one.
pub(super) fn release_node(cluster: &mut CatalogCluster, node: NodeId) -> bool {
    cluster
        .pending
        .stop
        .take_if(|stop| stop.node == node)
        .is_some()
}
