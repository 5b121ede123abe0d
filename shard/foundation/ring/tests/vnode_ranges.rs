//! Sets of key ranges, compared with plain sets of keys.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use caucus_planted::NameProfile;
use caucus_ring::{Vnode, VnodeRanges, VnodeSet};
use proptest::prelude::*;

/// All bounds that the generated ranges use. Each is also the only key that the tests probe up to the next bound.
static KEYS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let mut keys = NameProfile::KEY.names(1, 4);
    // No key lies between a key and its successor.
    let successor = [&keys[0][..], b"\0"].concat();
    keys.extend([Vec::new(), successor]);
    Vec::from_iter(BTreeSet::from_iter(keys))
});

type Keys = BTreeSet<(u16, usize)>;

fn keys(set: &VnodeRanges) -> Keys {
    let all = (0..3).flat_map(|vnode| (0..KEYS.len()).map(move |key| (vnode, key)));
    all.filter(|(vnode, key)| set.contains(Vnode(*vnode), &KEYS[*key]))
        .collect()
}

fn sets() -> impl Strategy<Value = (VnodeRanges, Keys)> {
    let ranges = prop::collection::vec((0..3_u16, 0..KEYS.len(), 0..KEYS.len()), 0..6);
    ranges.prop_map(|ranges| {
        let (mut set, mut keys) = (VnodeRanges::new(), Keys::new());
        for (vnode, start, end) in ranges {
            set.insert_range(Vnode(vnode), &KEYS[start], &KEYS[end]);
            let end = if end == 0 { KEYS.len() } else { end };
            keys.extend((start..end).map(|key| (vnode, key)));
        }
        (set, keys)
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn operations_match_plain_sets((one, mine) in sets(), (other, theirs) in sets()) {
        let mut union = one.clone();
        union.union_with(&other);
        prop_assert_eq!(keys(&one), mine.clone());
        prop_assert_eq!(keys(&union), &mine | &theirs);
        prop_assert_eq!(keys(&one.intersection(&other)), &mine & &theirs);
        prop_assert_eq!(keys(&one.difference(&other)), &mine - &theirs);
        prop_assert_eq!(one.is_subset(&other), mine.is_subset(&theirs));
        prop_assert_eq!(one.is_empty(), mine.is_empty());
        prop_assert_eq!(union == one, theirs.is_subset(&mine), "the representation is unique");
        let homes = mine.iter().filter(|(_, key)| *key == 0);
        prop_assert_eq!(one.homes(), homes.map(|(vnode, _)| Vnode(*vnode)).collect::<VnodeSet>());
        let mut listed = VnodeRanges::new();
        one.iter().for_each(|(vnode, start, end)| listed.insert_range(vnode, start, end));
        prop_assert_eq!(listed, one);
    }

    #[test]
    fn only_canonical_bytes_are_decoded((set, _) in sets(), place in any::<prop::sample::Index>(), byte in 0..4_u8) {
        let mut packed = set.to_packed();
        prop_assert_eq!(VnodeRanges::from_packed(&packed), Ok(set));
        prop_assume!(!packed.is_empty());
        let place = place.index(packed.len());
        packed[place] = byte;
        for bytes in [&packed[..], &packed[..place]] {
            if let Ok(other) = VnodeRanges::from_packed(bytes) {
                prop_assert_eq!(other.to_packed(), bytes);
            }
        }
    }
}

#[test]
fn packed_form_is_pinned_and_earlier_releases_reject_ranges() {
    let whole = VnodeSet::single(Vnode(9));
    let mut set = VnodeRanges::from(whole.clone());
    assert_eq!(set.to_packed(), whole.to_packed());
    set.insert_range(Vnode(8), b"a", b"bc");
    let packed = set.to_packed();
    let expected = "ffff 03000000 010003 08000000 02000000 01000000 61 02000000 6263";
    assert_eq!(
        data_encoding::HEXLOWER.encode(&packed),
        expected.replace(' ', "")
    );
    assert!(VnodeSet::from_packed(&packed).is_err());
    assert_eq!(
        VnodeRanges::packed_vnodes(&packed),
        set.vnodes().to_packed()
    );
}
