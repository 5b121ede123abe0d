//! Tests of the history that a move sends, and of the history that remains after a compaction.

use caucus_api::shard::{Compact, Content, Delete};
use caucus_api::{CommandBody, WriteAction};
use caucus_engine::keys::state_kind;
use caucus_ring::{Rule, RuleEntry, Rules, Vnode, VnodeSet, wire};
use prost::Message;

use super::moves::{
    MoveGroup, adopt, begin, counted_group, freeze, key, put, send, send_pass, take,
};
use crate::departure::Departure;
use crate::{MoveStep, WriteVerdict, changes, compaction};

fn moved() -> VnodeSet {
    VnodeSet::single(Vnode(3))
}

fn compact(group: &mut MoveGroup, revision: u64) {
    group.step::<()>(CommandBody::Compact(Compact {
        revision,
        keeps_history: false,
        breaks_pins: false,
    }));
}

fn parts(copy: &mut Departure) -> Vec<Content> {
    std::iter::from_fn(|| copy.read(false).unwrap()).collect()
}

fn revisions(parts: &[Content]) -> Vec<u64> {
    let changes = parts.iter().flat_map(|part| &part.changes);
    changes.map(|change| change.revision).collect()
}

#[test]
fn the_first_pass_reads_no_changes_of_other_vnodes() {
    let reads = [10, 1000].map(|unrelated| {
        let (mut from, counter) = counted_group(1, 0..8);
        let (moving, other) = (key(3, 0), key(4, 0));
        from.done(1, &put(1, &moving, "first", 0));
        for revision in 2..unrelated {
            from.done(revision, &put(revision, &other, "other", 0));
        }
        from.done(2000, &put(2000, &moving, "second", 0));
        let mut delete = put(2001, &moving, "", 0);
        delete.action = Some(WriteAction::Delete(Delete {}));
        from.done(2001, &delete);
        counter.take();
        let parts = parts(&mut begin(&from, &moved()));
        assert_eq!(revisions(&parts), [1, 2000, 2001]);
        // The request records have a fixed bound, and the pass reads all of them.
        counter.take().reads - from.rig.pairs_of(state_kind::DEDUP)
    });
    assert_eq!(reads[0], reads[1]);
}

#[test]
fn a_later_pass_sends_the_keys_of_compacted_changes_but_not_their_history() {
    let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
    assert_eq!(to.moves(adopt(&moved(), 1)), MoveStep::Done);
    from.done(1, &put(1, &key(3, 0), "first", 0));
    let mut copy = begin(&from, &moved());
    send_pass(&mut copy, &mut to, 1, 0);
    for (revision, number) in [(2, 0), (3, 1), (4, 1)] {
        from.done(revision, &put(revision, &key(3, number), "later", 0));
    }
    assert_eq!(from.moves(freeze(&moved())), MoveStep::Done);
    assert!(
        copy.start_next_pass(true, &from.rig.published.view())
            .unwrap()
    );
    compact(&mut from, 4);
    copy.advance_time(&from.rig.published.view());
    let parts = parts(&mut copy);
    assert_eq!(revisions(&parts), [4]);
    assert_eq!((parts[0].keys.len(), parts[0].past.len()), (2, 1));
    let end = copy.end().unwrap();
    assert_eq!((end.compacted, end.omitted_through), (4, Some(3)));
}

/// A watch resumes in the destination if its position is at or above the marker.
#[test]
fn take_raises_the_marker_only_to_the_last_omitted_change() {
    // The compacted revisions of both groups, whether the sender reports its omissions, and the marker.
    for (source, destination, reports, marker) in [
        (0, 90, true, 20),
        (90, 0, true, 20),
        (15, 15, true, 10),
        (0, 0, true, 0),
        (0, 90, false, 89),
    ] {
        let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
        for group in [&from, &to] {
            let view = group.rig.view();
            compaction::note_removed(&**view.engine(), &group.rig.published, view.storage())
                .unwrap();
        }
        for revision in [10, 20] {
            from.done(revision, &put(revision, &key(3, 0), "value", 0));
        }
        compact(&mut from, source);
        compact(&mut to, destination);
        assert_eq!(to.moves(adopt(&moved(), 1)), MoveStep::Done);
        let mut copy = begin(&from, &moved());
        let mut parts = parts(&mut copy);
        parts.push(copy.end().unwrap());
        for (number, mut part) in (0..).zip(parts) {
            part.omitted_through = part.omitted_through.filter(|_| reports);
            assert_eq!(send(&mut to, 1, number, part), MoveStep::Done);
        }
        let mut to = to.restart();
        assert_eq!(to.write(100, &take()), WriteVerdict::Stepped);
        let view = to.rig.view();
        let removed = changes::removed_through(&**view.engine(), view.storage());
        assert_eq!(removed, Ok(marker), "{source} {destination} {reports}");
    }
}

#[test]
fn the_compacted_history_of_a_relocated_key_is_removed() {
    let mut group = MoveGroup::new(1, 0..16);
    let mut revision = 0;
    for key in (0..16)
        .map(|vnode| key(vnode, 0))
        .chain(["/other/key".into()])
    {
        revision += 2;
        group.done(revision, &put(revision, &key, "value", 0));
        let mut delete = put(revision + 1, &key, "", 0);
        delete.action = Some(WriteAction::Delete(Delete {}));
        group.done(revision + 1, &delete);
    }
    compact(&mut group, revision);
    let entry = RuleEntry {
        prefix: "/dir/".into(),
        rule: Rule::WholeKey,
    };
    let rules = wire::Rules::from(&Rules::new(1, vec![entry]).unwrap());
    group.moves(CommandBody::Rules(rules.encode_to_vec().into()));
    let (view, published) = (group.rig.view(), &group.rig.published);
    let (engine, storage) = (&**view.engine(), view.storage());
    compaction::remove(engine, published, storage, 1..revision).unwrap();
    assert!(group.rig.pairs_of(state_kind::HISTORY) > 1);
    let (_, next) = compaction::remove_relocated(engine, published, storage, None).unwrap();
    assert_eq!((group.rig.pairs_of(state_kind::HISTORY), next), (1, None));
}
