//! The messages that format level 13 adds to follower mode and recoveries. The constants were encoded by hand.

use caucus_accounts::{EventGap, FollowCommand, FollowEnvelope, RequestIdentity};
use caucus_api::IngestStep;
use caucus_api::backup::{ClusterMetadata, SavedLineage};
use caucus_api::recovery::{GroupMember, Lineage, RecoveryRequest, RecoveryStep};
use caucus_api::shard::{CopiedRequests, Ingest, MovedRequest, RequestCursor, RequestPage};
use caucus_api::standby::{ChangeFrame, PrimaryHead, PrimaryRequests};

use super::check;

#[test]
fn gaps_extend_the_frame_of_release_0_4() {
    let mut frame = ChangeFrame {
        through: 9,
        ..ChangeFrame::default()
    };
    check(frame.clone(), "1009");
    frame.gaps.push(EventGap {
        start: "a".into(),
        end: "b".into(),
        revision: 7,
    });
    check(frame, "100922080a01611201621807");
}

#[test]
fn the_lineage_extends_the_metadata_and_the_head_of_release_0_4() {
    let mut metadata = ClusterMetadata {
        sequence_offset: 5,
        ..ClusterMetadata::default()
    };
    check(metadata.clone(), "4805");
    metadata.lineage = Some(SavedLineage {
        cluster: 1,
        forks: Some("f".into()),
    });
    check(metadata, "48055a0c090100000000000000120166");

    let mut head = PrimaryHead {
        blockers: vec!["b".to_owned()],
        ..PrimaryHead::default()
    };
    check(head.clone(), "320162");
    head.standing.push(1);
    check(head, "3201623a0101");
}

#[test]
fn copied_requests_are_stable() {
    let requests = vec![MovedRequest::default()];
    let ingest = Ingest {
        step: Some(IngestStep::Requests(CopiedRequests {
            requests: requests.clone(),
            replaces: true,
            time_ms: 7,
        })),
        ..Ingest::default()
    };
    check(ingest, "a201060a0010011807");
    let page = RequestPage {
        requests,
        next: Some(RequestCursor {
            group: 1,
            term: 2,
            time_ms: 3,
            session: 4,
            sequence: 5,
        }),
        more: true,
    };
    check(page, "0a00121108011002180321040000000000000028051801");
}

#[test]
fn the_request_identity_is_stable() {
    let identity = RequestIdentity {
        version: 3,
        seal_key: "k".into(),
        incarnations: [("u".to_owned(), 2)].into(),
    };
    let envelope = FollowEnvelope {
        driver: 1,
        command: Some(FollowCommand::AdoptIdentity(identity.clone())),
    };
    check(envelope, "08012a0c080312016b1a050a01751002");
    let requests = PrimaryRequests {
        groups: vec![1],
        vnodes: 8,
        rules: Vec::new(),
        identity: Some(identity),
    };
    check(requests, "0a01011008220c080312016b1a050a01751002");
}

#[test]
fn recovery_steps_keep_their_tags() {
    for (step, hex) in [
        (
            RecoveryStep::PrepareGeneration(Lineage::default()),
            "a20100",
        ),
        (RecoveryStep::Protect(GroupMember::default()), "c20200"),
        (RecoveryStep::DiscardSetAside(()), "ca0200"),
    ] {
        let step = Some(step);
        let request = RecoveryRequest {
            step,
            ..RecoveryRequest::default()
        };
        check(request, hex);
    }
}
