//! Golden encodings of the steps of a cluster that follows another store. They exist from format level 12.

use caucus_api::IngestStep;
use caucus_api::shard::{
    CopiedKeys, Ingest, LeaseUpdates, MovedKey, MovedLease, SourceChange, StagedChanges,
};

use super::*;

const INGEST_COMMIT: &str = "8a01080801100218032001";
const INGEST_BEGIN: &str = "8a010a08011002180320012a00";
const INGEST_STAGE: &str = "8a01190801100218032001320f0806120b080512016b1a0210052001";
const INGEST_CLEAR: &str = "8a010a08011002180320013809";
const INGEST_LOAD: &str = "8a01150801100218032001420b0a070a016b120210051001";
const INGEST_LEASES: &str = "8a011208011002180320014a080a06080712021009";
const INGEST_END: &str = "8a010a08011002180320015200";

#[test]
fn ingest_steps() {
    let record = Record {
        mod_revision: 5,
        ..Record::default()
    };
    let change = SourceChange {
        revision: 5,
        key: text("k"),
        record: Some(record.clone()),
        event_order: 1,
    };
    let staged = StagedChanges {
        through: 6,
        changes: vec![change],
    };
    let item = MovedKey {
        key: text("k"),
        record: record.encode_to_vec().into(),
        ..MovedKey::default()
    };
    let copied = CopiedKeys {
        items: vec![item],
        complete: true,
    };
    let lease = Some(Lease {
        ttl_s: 9,
        ..Lease::default()
    });
    let leases = vec![MovedLease { id: 7, lease }];
    for (step, hex) in [
        (None, INGEST_COMMIT),
        (Some(IngestStep::Begin(Unit {})), INGEST_BEGIN),
        (Some(IngestStep::Stage(staged)), INGEST_STAGE),
        (Some(IngestStep::Clear(9)), INGEST_CLEAR),
        (Some(IngestStep::Load(copied)), INGEST_LOAD),
        (
            Some(IngestStep::Leases(LeaseUpdates { leases })),
            INGEST_LEASES,
        ),
        (Some(IngestStep::End(Unit {})), INGEST_END),
    ] {
        let ingest = Ingest {
            driver: 1,
            number: 2,
            frontier: 3,
            lists_leases: true,
            step,
        };
        let command = Some(CommandBody::Ingest(ingest));
        check(Command { command }, hex);
    }
}
