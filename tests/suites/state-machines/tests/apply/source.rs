//! Follows a source whose data is arbitrary. The order of the steps is that of the driver in `caucus-follow`.

use bytes::Bytes;
use caucus_api::shard::{
    Abort, CopiedKeys, CopiedRequests, Ingest, Lease, LeaseUpdates, MovedKey, MovedLease,
    MovedRequest, Outcome, Record, SourceChange, StagedChanges, Unit,
};
use caucus_api::{CommandBody, IngestStep, WriteAction, source};
use caucus_state::{MoveStep, values};
use prost::Message;

use crate::draw::{KindSet, StepChoices, Variants, variants};
use crate::group::FuzzedGroup;
use crate::messages::record;

variants! { IngestStep, d:
    8 Stage(staged(d)),
    1 Begin(Unit {}),
    1 Clear(d.usually(d.now)),
    2 Load(CopiedKeys { complete: !d.one_in(4), items: d.list(copied) }),
    2 Leases(LeaseUpdates { leases: d.list(|d| MovedLease { id: d.id(2), lease: d.mostly(lease) }) }),
    1 Requests(CopiedRequests { replaces: d.flag(), time_ms: d.u64(), requests: d.list(request) }),
    1 End(Unit {})
}

/// `FuzzedGroup::send` assigns the numbers.
pub(crate) fn ingest(d: &mut StepChoices<'_>) -> Ingest {
    Ingest {
        driver: 0,
        number: 0,
        frontier: 0,
        lists_leases: false,
        step: d.mostly(|d| d.variant()),
    }
}

fn staged(d: &mut StepChoices<'_>) -> StagedChanges {
    let mut last = d.now.saturating_add(1);
    let changes = d.long_list(|d| {
        last = d.usually(last).saturating_add(d.flag().into());
        let mod_revision = d.usually(last);
        SourceChange {
            revision: last,
            key: d.key(),
            event_order: d.u32(),
            record: (!d.one_in(4)).then(|| Record {
                mod_revision,
                ..record(d)
            }),
        }
    });
    StagedChanges {
        through: d.usually(last),
        changes,
    }
}

fn copied(d: &mut StepChoices<'_>) -> MovedKey {
    MovedKey {
        key: d.key(),
        record: record(d).encode_to_vec().into(),
        packed_value: Bytes::new(),
    }
}

fn request(d: &mut StepChoices<'_>) -> MovedRequest {
    MovedRequest {
        session: d.id(2),
        sequence: d.u64(),
        vnode: d.u32(),
        age_ms: d.u64(),
        outcome: d.mostly(|d| Outcome {
            kind: d.code(6),
            revision: d.now,
            create_revision: d.u64(),
            version: d.u64(),
            found_revision: d.u64(),
        }),
        fingerprint: d.u64(),
        results: d.rarely(|d| d.key()),
    }
}

fn lease(d: &mut StepChoices<'_>) -> Lease {
    Lease {
        grant: d.u64(),
        ttl_s: d.u64(),
        rest_ms: d.u64(),
        ends: d.flag(),
        groups: d.list(|d| d.u32()),
        attach: d.u64(),
        secret: d.text().into(),
        owner: d.text(),
    }
}

impl FuzzedGroup<'_> {
    pub(crate) fn follow(&mut self, step: Option<IngestStep>, is_interrupted: bool) {
        let view = self.leader.published.view();
        // The catalog refuses to follow during a move or a change of the rules.
        if !view.moves.frozen.is_empty() || !view.moves.closed.is_empty() {
            return;
        }
        for (attempt, _) in std::mem::take(&mut self.attempts) {
            self.propose_own(WriteAction::Abort(Abort { attempt }));
        }
        if !view.is_following {
            self.send(Some(IngestStep::Begin(Unit {})));
        }
        match step {
            Some(IngestStep::Stage(mut part)) => {
                let through = part.through;
                if source::admit_changes(&mut part.changes, self.granted, through).is_ok()
                    && through > self.granted
                {
                    self.send(Some(IngestStep::Stage(part)));
                    match is_interrupted {
                        true => self.send(Some(IngestStep::Begin(Unit {}))),
                        false => self.granted = through,
                    }
                }
            }
            Some(IngestStep::Clear(revision)) => self.copy(revision, CopiedKeys::default()),
            Some(IngestStep::Load(keys)) => self.copy(self.granted, keys),
            Some(
                IngestStep::Begin(_)
                | IngestStep::Leases(_)
                | IngestStep::Requests(_)
                | IngestStep::End(_),
            )
            | None => self.send(step),
        }
    }

    fn copy(&mut self, revision: u64, mut keys: CopiedKeys) {
        if revision < self.granted || source::check_revision(revision).is_err() {
            return;
        }
        keys.items.retain(|it| {
            source::check_copied(&Record::decode(it.record.clone()).unwrap(), revision).is_ok()
        });
        if self.leader.published.view().separates_values {
            keys.items.iter_mut().for_each(values::pack_record);
        }
        // A new driver repeats an incomplete copy.
        let again = (!keys.complete).then(|| CopiedKeys {
            complete: true,
            ..keys.clone()
        });
        for keys in [keys].into_iter().chain(again) {
            self.send(Some(IngestStep::Begin(Unit {})));
            self.send(Some(IngestStep::Clear(revision)));
            self.send(Some(IngestStep::Load(keys)));
        }
        self.granted = revision;
        self.send(None);
    }

    pub(crate) fn send(&mut self, step: Option<IngestStep>) {
        loop {
            let (driver, number) = self.leader.published.view().last_ingest;
            let ingest = Ingest {
                driver: driver + u64::from(matches!(step, Some(IngestStep::Begin(_)))),
                number: number + 1,
                frontier: self.granted,
                lists_leases: false,
                step: step.clone(),
            };
            match self.apply(CommandBody::Ingest(ingest)).take().unwrap() {
                MoveStep::Done => return self.executed.extend(step.map(|it| it.kind_name())),
                other => assert_eq!(other, MoveStep::More),
            }
        }
    }
}

/// Restored sources can bring back a version that is not the first one in the key's history.
#[test]
fn compaction_keeps_the_value_of_a_repeatedly_copied_version() {
    let executed = &mut KindSet::new();
    let mut group = FuzzedGroup::new(&mut StepChoices::new(&[], 0), executed);
    for (mod_revision, revision) in [(1, 10), (2, 20), (2, 0)] {
        let record = Record {
            mod_revision,
            value: vec![0; 5000].into(),
            ..Record::default()
        };
        let item = MovedKey {
            key: "/k".into(),
            record: record.encode_to_vec().into(),
            ..MovedKey::default()
        };
        group.follow(
            Some(IngestStep::Load(CopiedKeys {
                items: vec![item],
                complete: true,
            })),
            false,
        );
        if revision > 0 {
            let delete = SourceChange {
                revision,
                key: "/k".into(),
                ..SourceChange::default()
            };
            group.follow(
                Some(IngestStep::Stage(StagedChanges {
                    through: revision + 1,
                    changes: vec![delete],
                })),
                false,
            );
        }
    }
    let (engine, published) = (&*group.leader.engine, &group.leader.published);
    caucus_state::compaction::remove(engine, published, 1, 1..21).unwrap();
    crate::reads::everything(engine, &published.view());
}
