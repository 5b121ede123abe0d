use super::*;

/// Returns the hints of three endpoints, which have identified themselves as the nodes 10, 11 and 12.
fn identified(policy: HintPolicy) -> Hints {
    let bases = ["http://a:1", "https://b:1", "http://c:1"].map(str::to_owned);
    let mut hints = Hints::new(&bases, policy);
    for (endpoint, node) in [10, 11, 12].into_iter().enumerate() {
        hints.identify(endpoint, Some(node));
    }
    hints
}

/// Learns a hint from the first endpoint.
fn learn(hints: &mut Hints, key: &str, header: &str) -> Vec<usize> {
    hints.learn(key.as_bytes(), header, 0, Instant::now())
}

fn route(hints: &Hints, key: &str) -> Option<usize> {
    hints.route(key.as_bytes())
}

#[test]
fn the_longest_prefix_applies_until_a_rule_changes() {
    let mut hints = identified(HintPolicy::Configured);
    learn(&mut hints, "/a/x", "node=11, prefix=3");
    learn(&mut hints, "/a/b/c/d", "node=12, prefix=5");
    learn(&mut hints, "/t/{u}1", "node=12, prefix=6");
    learn(&mut hints, "whole", "node=11, prefix=5");
    let keys = ["/a/y", "/a/b/e", "/t/{u}2", "/t/{v}1", "whole", "wholes"];
    let expected = [Some(1), Some(2), Some(2), None, Some(1), None];
    assert_eq!(keys.map(|key| route(&hints, key)), expected);
    learn(&mut hints, "/a/b/e", "node=11, prefix=3");
    assert_eq!(route(&hints, "/a/b/c/d"), Some(1));
}

#[test]
fn the_ranges_of_a_split_directory_are_learned_in_few_hops() {
    let mut hints = identified(HintPolicy::Configured);
    let hops = |hints: &mut Hints| {
        let misses = (0..1000).map(|turn| turn * 617 % 1000).filter(|number| {
            let (key, endpoint) = (format!("/s/{number:03}"), 1 + number / 250 % 2);
            let is_miss = route(hints, &key) != Some(endpoint);
            if is_miss {
                let header = format!("node={}, prefix=3, split", 10 + endpoint);
                learn(hints, &key, &header);
            }
            is_miss
        });
        misses.count()
    };
    assert!(hops(&mut hints) < 50);
    assert_eq!(hops(&mut hints), 0);
    learn(&mut hints, "/s/000", "node=12, prefix=3");
    assert_eq!(route(&hints, "/s/600"), Some(2), "the directory is merged");
}

#[test]
fn the_cache_is_bounded() {
    let mut hints = identified(HintPolicy::Configured);
    let keys: Vec<String> = (0..5000).map(|number| format!("{number:04000}")).collect();
    for key in &keys {
        learn(&mut hints, key, "node=11, prefix=4000");
    }
    let cached = keys.iter().filter(|key| route(&hints, key).is_some());
    assert!((1..=1024).contains(&cached.count()));
}

#[test]
fn a_failed_endpoint_returns_only_after_a_new_hint_and_a_later_probe() {
    let (mut hints, now) = (identified(HintPolicy::Configured), Instant::now());
    let header = "node=11, prefix=3";
    for key in ["/a/", "/b/"] {
        assert!(learn(&mut hints, key, header).is_empty());
    }
    hints.suspend(1, now);
    assert_eq!(hints.learn(b"/a/", header, 0, now), [0, 2]);
    let soon = now + PROBE_INTERVAL / 2;
    assert!(hints.learn(b"/a/", header, 0, soon).is_empty());
    let later = now + PROBE_INTERVAL;
    assert_eq!(hints.learn(b"/a/", header, 0, later), [0, 1, 2]);
    assert_eq!(route(&hints, "/a/"), None);
    hints.identify(1, Some(11));
    assert_eq!(route(&hints, "/a/"), Some(1));
    assert_eq!(route(&hints, "/b/"), None);
}

#[test]
fn a_load_balancer_does_not_hide_a_direct_endpoint() {
    let mut hints = identified(HintPolicy::Configured);
    hints.identify(0, Some(12));
    learn(&mut hints, "/a/", "node=12, prefix=3");
    assert_eq!(route(&hints, "/a/"), Some(2));
}

#[test]
fn only_allowed_addresses_are_probed_and_tls_is_kept() {
    let hint = |address: &str| format!("node=13, prefix=1, address=\"{address}\"");
    let mut hints = identified(HintPolicy::Configured);
    assert_eq!(learn(&mut hints, "k", &hint("d.good:1")), [0, 1, 2]);
    let filter = |host: &str, _: u16| host.ends_with(".good");
    let mut hints = identified(HintPolicy::Allow(Arc::new(filter)));
    for bad in [
        "d.bad:1",
        "d.bad/.good:1",
        "d.bad#.good:1",
        "u@d.good:1",
        "d.good:1@d.bad",
        "d.good",
    ] {
        assert!(!learn(&mut hints, "k", &hint(bad)).contains(&3), "{bad}");
    }
    assert_eq!(learn(&mut hints, "k", &hint("d.good:1")), [3]);
    assert_eq!(&*hints.base(3), "https://d.good:1");
    for port in 2..1000 {
        learn(&mut hints, "k", &hint(&format!("d.good:{port}")));
    }
    assert_eq!(hints.targets.len(), 3 + DISCOVERED_MAX);

    let mut hints = identified(HintPolicy::Off);
    assert!(learn(&mut hints, "k", &hint("d.good:1")).is_empty());
}

#[test]
fn fuzz_hints() {
    let corpus = ["node=11, prefix=3, address=\"[::1]:7400\", split"];
    caucus_fuzz::Fuzzer::new(corpus).run_text(|text| {
        let mut hints = identified(HintPolicy::Allow(Arc::new(|_, _| true)));
        learn(&mut hints, "/a/b", text);
        route(&hints, "/a/b").is_some()
    });
}
