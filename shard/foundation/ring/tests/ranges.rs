//! `route_range` against brute force, and the ring's arithmetic.

use std::sync::LazyLock;

use caucus_planted::NameProfile;
use caucus_ring::{
    Ring, Rule, RuleEntry, Rules, RulesError, VNODES_DEFAULT, Vnode, VnodeSet, route_range,
};
use proptest::prelude::*;

static RING: LazyLock<Ring> = LazyLock::new(|| Ring::new(VNODES_DEFAULT).unwrap());

/// The bytes that are significant to routing, and their neighbours.
const ALPHABET: &[u8] = b"//ab.0{}\x00\xff";

fn text(length: impl Into<prop::collection::SizeRange>) -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(ALPHABET), length)
}

fn any_rules() -> impl Strategy<Value = Rules> {
    let rule = prop_oneof![
        (1..5_u32).prop_map(Rule::Segments),
        Just(Rule::Directory),
        Just(Rule::WholeKey),
        Just(Rule::Tag),
    ];
    let entry = (text(0..4), rule).prop_map(|(mut prefix, rule)| {
        prefix.push(b'/');
        RuleEntry { prefix, rule }
    });
    prop::collection::vec(entry, 0..5).prop_map(|mut entries| {
        entries.retain(|entry| Rules::new(1, vec![entry.clone()]).is_ok());
        entries.sort_by(|a, b| a.prefix.cmp(&b.prefix));
        entries.dedup_by(|a, b| a.prefix == b.prefix);
        Rules::new(1, entries).unwrap()
    })
}

/// Returns related keys in random order: names, their directories, the ends of those, and names with a tag's braces.
fn related_keys() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let keys = any::<u64>().prop_map(|seed| {
        let mut keys = vec![Vec::new()];
        for name in NameProfile::KEY.bytes_max(16).names(seed, 10) {
            let tails = ["", "/", "0", "/{", "/{}/", "/{t}/"];
            keys.extend(tails.map(|tail| [&name, tail.as_bytes()].concat()));
        }
        keys
    });
    keys.prop_shuffle()
}

/// Returns rules for some directories of the keys, and the keys.
fn rules_and_keys() -> impl Strategy<Value = (Rules, Vec<Vec<u8>>)> {
    let rule = prop_oneof![
        (1..5_u32).prop_map(Rule::Segments),
        Just(Rule::Directory),
        Just(Rule::WholeKey),
        Just(Rule::Tag),
    ];
    let picks = prop::collection::vec((any::<prop::sample::Index>(), rule), 0..5);
    (related_keys(), picks).prop_map(|(keys, picks)| {
        let prefixes = Vec::from_iter(keys.iter().flat_map(|key| directories(key)));
        let mut entries = Vec::from_iter(picks.into_iter().map(|(pick, rule)| RuleEntry {
            prefix: pick.get(&prefixes).to_vec(),
            rule,
        }));
        entries.retain(|entry| Rules::new(1, vec![entry.clone()]).is_ok());
        entries.sort_by(|a, b| a.prefix.cmp(&b.prefix));
        entries.dedup_by(|a, b| a.prefix == b.prefix);
        (Rules::new(1, entries).unwrap(), keys)
    })
}

/// Returns the prefixes of a key that end with `/`, shortest first.
fn directories(key: &[u8]) -> Vec<&[u8]> {
    let prefixes = (1..=key.len()).map(|length| &key[..length]);
    prefixes.filter(|it| it.ends_with(b"/")).collect()
}

fn naive_routing_key<'k>(rules: &Rules, key: &'k [u8]) -> &'k [u8] {
    let root = usize::from(key.starts_with(b"/"));
    let keep = |segments: usize| {
        let mut kept = directories(key);
        kept.truncate(root + segments);
        kept.pop().unwrap_or(key)
    };
    let matching = rules
        .entries()
        .iter()
        .filter(|it| key.starts_with(&it.prefix));
    let Some(entry) = matching.max_by_key(|it| it.prefix.len()) else {
        return keep(1 + root);
    };
    let find = |from: usize, byte| (from..key.len()).find(|at| key[*at] == byte);
    match entry.rule {
        Rule::Segments(count) => keep(count as usize),
        Rule::Directory => keep(key.len()),
        Rule::WholeKey => key,
        Rule::Tag => find(entry.prefix.len(), b'{')
            .and_then(|open| Some(&key[open..=find(open, b'}')?]))
            .filter(|tag| tag.len() > 2)
            .unwrap_or_else(|| keep(1 + root)),
    }
}

fn vnode(rules: &Rules, key: &[u8]) -> Vnode {
    RING.vnode(rules.routing_key(key))
}

/// All keys of up to `length` letters of a small alphabet.
fn all_keys(letters: &[u8], length: usize) -> Vec<Vec<u8>> {
    let mut keys = vec![vec![]];
    let mut from = 0;
    for _ in 0..length {
        let to = keys.len();
        for at in from..to {
            for letter in letters {
                let mut longer = keys[at].clone();
                longer.push(*letter);
                keys.push(longer);
            }
        }
        from = to;
    }
    keys.sort();
    keys
}

fn check_complete(
    rules: Rules,
    start: Vec<u8>,
    end: Vec<u8>,
    tails: Vec<Vec<u8>>,
) -> Result<(), TestCaseError> {
    let vnodes = route_range(&rules, &RING, &start, &end);
    for tail in tails {
        // Keys near the start, near the end, and anywhere.
        for stem in [&start[..], &end[..end.len().saturating_sub(1)], &[]] {
            let key = [stem, &tail].concat();
            let inside = key >= start && (end.is_empty() || key < end);
            prop_assert!(
                !inside || vnodes.contains(vnode(&rules, &key)),
                "{}",
                key.escape_ascii()
            );
        }
    }
    Ok(())
}

fn check_exact(rules: Rules, start: Vec<u8>, end: Vec<u8>) -> Result<(), TestCaseError> {
    static KEYS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| all_keys(b"/a{}\x00", 4));
    let vnodes = route_range(&rules, &RING, &start, &end);
    let inside = |key: &&Vec<u8>| **key >= start && (end.is_empty() || **key < end);
    // Keys that extend the start, or a prefix of the start with its last byte incremented.
    let raised = (0..start.len())
        .filter_map(|at| Some([&start[..at], &[start[at].checked_add(1)?]].concat()));
    // Also keys under the prefix of a rule inside the range.
    let ruled = rules.entries().iter().map(|entry| entry.prefix.clone());
    let stems: Vec<Vec<u8>> = raised.chain(ruled).chain([start.clone(), vec![]]).collect();
    let keys: Vec<Vec<u8>> = stems
        .iter()
        .flat_map(|stem| KEYS.iter().map(move |tail| [&stem[..], tail].concat()))
        .collect();
    let seen: VnodeSet = keys
        .iter()
        .filter(inside)
        .map(|key| vnode(&rules, key))
        .collect();
    prop_assert!(seen.is_subset(&vnodes));
    if vnodes.len() < VNODES_DEFAULT as usize {
        return Ok(());
    }
    // Returning all vnodes is correct only if the keys map to more than one.
    prop_assert!(
        seen.len() > 1,
        "{} {}",
        start.escape_ascii(),
        end.escape_ascii()
    );
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(2000)
    })]

    #[test]
    fn routing_keys_match_the_longest_rule((rules, keys) in rules_and_keys()) {
        let affected = rules.affected(&Rules::default(), &RING);
        for key in &keys {
            let expected = naive_routing_key(&rules, key);
            prop_assert_eq!(rules.routing_key(key).as_bytes(), expected);
            let is_default = expected == naive_routing_key(&Rules::default(), key);
            prop_assert!(is_default || affected.contains(vnode(&rules, key)));
        }
    }

    #[test]
    fn no_key_of_a_range_is_missed((rules, keys) in rules_and_keys()) {
        check_complete(rules, keys[0].clone(), keys[1].clone(), keys)?;
    }

    #[test]
    fn no_key_between_short_bounds_is_missed(
        rules in any_rules(), start in text(0..6), end in text(0..6), tails in prop::collection::vec(text(0..8), 30),
    ) {
        check_complete(rules, start, end, tails)?;
    }

    #[test]
    fn a_range_inside_one_routing_key_is_exact((rules, bounds) in rules_and_keys()) {
        check_exact(rules, bounds[0].clone(), bounds[1].clone())?;
    }

    #[test]
    fn a_range_with_short_bounds_is_exact(rules in any_rules(), start in text(0..8), end in text(0..8)) {
        check_exact(rules, start, end)?;
    }

    #[test]
    fn single_key_range_maps_to_one_vnode((rules, keys) in rules_and_keys()) {
        let key = keys[0].clone();
        let end = [&key[..], b"\0"].concat();
        prop_assert_eq!(route_range(&rules, &RING, &key, &end), VnodeSet::single(vnode(&rules, &key)));
    }
}

#[test]
fn example_ranges() {
    let entry = |prefix: &str, rule| RuleEntry {
        prefix: prefix.as_bytes().to_vec(),
        rule,
    };
    let plain = Rules::default();
    let ruled = Rules::new(
        1,
        vec![
            entry("/registry/pods/", Rule::Segments(3)),
            entry("/one/", Rule::Segments(1)),
            entry("/one/x/y/", Rule::Segments(3)),
            entry("/tags/", Rule::Tag),
        ],
    )
    .unwrap();
    let one = |rules: &Rules, start: &str, end: &str, key: &str| {
        let got = route_range(rules, &RING, start.as_bytes(), end.as_bytes());
        assert_eq!(
            got,
            VnodeSet::single(vnode(rules, key.as_bytes())),
            "{start} {end}"
        );
    };
    let count = |rules: &Rules, start: &str, end: &str, expected: usize| {
        let got = route_range(rules, &RING, start.as_bytes(), end.as_bytes());
        assert_eq!(got.len(), expected, "{start} {end}");
    };
    let all = VNODES_DEFAULT as usize;
    one(
        &plain,
        "/service/batman/",
        "/service/batman0",
        "/service/batman/",
    );
    one(
        &plain,
        "/service/batman/a/b",
        "/service/batman/a/c",
        "/service/batman/",
    );
    one(&plain, "my-lock/", "my-lock0", "my-lock/");
    count(&plain, "/service/bat", "/service/bau", all);
    count(&plain, "/service/", "/service0", all);
    count(&plain, "", "", all);
    count(&plain, "b", "a", 0);
    count(&plain, "a", "a", 0);
    count(&plain, "a", "a\0\0\0", 3);
    count(&ruled, "/registry/pods/", "/registry/pods0", all);
    one(
        &ruled,
        "/registry/pods/default/",
        "/registry/pods/default0",
        "/registry/pods/default/",
    );
    // The nested rule adds its vnode to that of the enclosing rule.
    count(&ruled, "/one/", "/one0", 2);
    one(&ruled, "/one/a", "/one/b", "/one/");
    one(&ruled, "/tags/a/{user}/", "/tags/a/{user}0", "/tags/{user}");
    count(&ruled, "/tags/a/b/c/", "/tags/a/b/c0", all);
    one(&plain, "/tags/a/b/c/", "/tags/a/b/c0", "/tags/a/x");
}

#[test]
fn arcs_cover_the_ring_and_match_the_key_distribution() {
    for vnodes in [2, 3, 64, 4096, 65536] {
        let ring = Ring::new(vnodes).unwrap();
        let total: u128 = ring.arcs().iter().map(|arc| u128::from(*arc)).sum();
        assert_eq!(total, 1 << 64, "{vnodes}");
    }
    // Keys are distributed over vnodes in proportion to arc length.
    let ring = Ring::new(4).unwrap();
    let mut hits = [0_u32; 4];
    for number in 0..40_000 {
        hits[usize::from(vnode_of(&ring, &format!("key-{number}")).0)] += 1;
    }
    for (hit, arc) in hits.iter().zip(ring.arcs()) {
        let expected = *arc as f64 / 2_f64.powi(64) * 40_000.0;
        assert!(
            (f64::from(*hit) - expected).abs() < 500.0,
            "{hit} {expected}"
        );
    }
    for wrong in [0, 1, 65537] {
        assert!(Ring::new(wrong).is_err());
    }
}

fn vnode_of(ring: &Ring, key: &str) -> Vnode {
    ring.vnode(Rules::default().routing_key(key.as_bytes()))
}

#[test]
fn invalid_rules_are_rejected() {
    let one = |prefix: &str, rule| {
        Rules::new(
            1,
            vec![RuleEntry {
                prefix: prefix.as_bytes().to_vec(),
                rule,
            }],
        )
    };
    for (prefix, rule) in [
        ("", Rule::Directory),
        ("/a", Rule::Directory),
        ("/a/", Rule::Segments(0)),
        ("/a/b/", Rule::Segments(1)),
        ("/a/", Rule::Segments(65)),
    ] {
        let refused = one(prefix, rule);
        assert!(refused.is_err(), "{prefix} {rule:?}");
    }
    let long = "a".repeat(256) + "/";
    assert_eq!(
        one(&long, Rule::Directory),
        Err(RulesError::PrefixTooLong { bytes: 257 })
    );
    let message = one("/a/b/", Rule::Segments(1)).unwrap_err().to_string();
    assert!(message.contains("2 to 64 segments"), "{message}");
    let twice = RuleEntry {
        prefix: b"/a/".to_vec(),
        rule: Rule::Tag,
    };
    let refused = Rules::new(1, vec![twice.clone(), twice.clone()]);
    assert_eq!(
        refused,
        Err(RulesError::Duplicate {
            prefix: "/a/".to_owned()
        })
    );
    assert!(matches!(
        Rules::new(1, vec![twice; 1025]),
        Err(RulesError::TooMany { count: 1025 })
    ));
    assert!(one("/", Rule::Segments(1)).is_ok());
}
