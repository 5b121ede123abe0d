//! The built-in znodes. They are missing only after another protocol has deleted the whole tree, and the first request
//! that needs one creates them again.

use caucus_api::shard::ZnodeStep;
use caucus_api::{ZnodeStepKind, znode};
use caucus_zookeeper_wire::{Code, MultiStepResult, Request, ZkResponse};
use tokio::time::Instant;

use super::failure::ZkFailure;
use super::tree::ZnodeTree;

pub(super) fn contains(path: &[u8]) -> bool {
    matches!(
        path,
        b"/" | b"/zookeeper" | b"/zookeeper/config" | b"/zookeeper/quota"
    )
}

/// Whether a step fails with `NoNode` only if a built-in znode is missing.
pub(super) fn is_needed_by(step: &ZnodeStep) -> bool {
    match step.kind() == ZnodeStepKind::Create {
        true => contains(znode::parent(&step.path)),
        false => contains(&step.path),
    }
}

/// Whether the result of a read shows that a built-in znode is missing.
pub(super) fn is_missing(request: &Request, response: &Result<ZkResponse, Code>) -> bool {
    match (request, response) {
        (_, Err(Code::NoNode)) => is_read_by(request),
        (Request::MultiRead(reads), Ok(ZkResponse::Multi(results))) => {
            let missing = MultiStepResult::Refused(Code::NoNode);
            let mut steps = reads.iter().zip(results);
            steps.any(|(read, result)| *result == missing && is_read_by(read))
        }
        _ => false,
    }
}

fn is_read_by(request: &Request) -> bool {
    match request {
        Request::Exists(read)
        | Request::GetData(read)
        | Request::GetChildren(read)
        | Request::GetChildren2(read) => contains(read.path.as_bytes()),
        Request::GetAcl(body) | Request::GetAllChildrenNumber(body) => {
            contains(body.path.as_bytes())
        }
        _ => false,
    }
}

/// Returns a revision at which the built-in znodes exist, or 0 if the store refuses to create them.
pub(super) async fn recreate(tree: &ZnodeTree, deadline: Instant) -> Result<u64, ZkFailure> {
    // This rare path is boxed to keep the common futures small.
    match Box::pin(tree.found(deadline)).await {
        // The client receives `NoNode`, and keeps its connection.
        Err(ZkFailure::Code(_) | ZkFailure::NoSpace(_)) => Ok(0),
        found => found,
    }
}
