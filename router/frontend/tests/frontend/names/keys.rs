//! Listings, ranges, splits and quotas.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use caucus_planted::NameProfile;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{NamesFixture, elements, encoded, escaped};

/// A node counts the usage under a quota at most once per second.
const RECOUNT: Duration = Duration::from_millis(1100);

fn plain(text: &Value) -> Option<Vec<u8>> {
    text.as_str().map(Vec::from)
}

fn decoded(text: &Value) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text.as_str()?).ok()
}

/// Returns the keys and the folded prefixes of all pages.
async fn walk(node: &NamesFixture, query: &str) -> Vec<Vec<u8>> {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = node.get(&format!("/v1/kv?{query}{cursor}")).await;
        let key = |item: &Value| plain(&item["key"]).or_else(|| decoded(&item["key64"]));
        let mut items = Vec::from_iter(elements(&page["items"]).filter_map(key));
        assert!(items.is_sorted(), "{query}");
        items.extend(elements(&page["prefixes"]).filter_map(plain));
        items.extend(elements(&page["prefixes64"]).filter_map(decoded));
        items.sort();
        all.extend(items);
        assert!(all.len() < 100, "{query} does not end");
        match page["cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return all,
        }
    }
}

async fn check_listings(node: &NamesFixture, names: &[Vec<u8>], directory: &[u8]) {
    let children = [&names[0][..], b"/"].concat();
    let prefixes: [&[u8]; 5] = [directory, &names[0], &children, &names[7], &names[9]];
    let delimiters = [None, Some(b'/'), Some(b'-'), Some(0), Some(0xff)];
    for prefix in prefixes {
        for (delimiter, limit) in delimiters.into_iter().zip([3, 1, 5, 4, 6]) {
            let fold = |name: &Vec<u8>| {
                let at = (prefix.len()..name.len()).find(|at| Some(name[*at]) == delimiter);
                name[..at.map_or(name.len(), |at| at + 1)].to_vec()
            };
            let below = names.iter().filter(|name| name.starts_with(prefix));
            let expected = Vec::from_iter(BTreeSet::from_iter(below.map(fold)));
            let mut query = format!("prefix={}&limit={limit}", escaped(prefix));
            query.extend(delimiter.map(|byte| format!("&delimiter={}", escaped([byte]))));
            assert_eq!(walk(node, &query).await, expected, "{query}");
        }
    }
}

/// Reads ranges in both directions through the etcd API, and deletes some. No key remains.
async fn check_ranges(node: &NamesFixture, names: &[Vec<u8>]) {
    let mut stored = BTreeSet::from_iter(names.iter().cloned());
    for (turn, pair) in names.windows(2).enumerate() {
        let (start, end) = (pair.iter().min().unwrap(), pair.iter().max().unwrap());
        let range = json!({"key": encoded(start), "range_end": encoded(end)});
        let mut inside = Vec::from_iter(stored.range(start.clone()..end.clone()).cloned());
        for order in ["ASCEND", "DESCEND"] {
            let mut request = range.clone();
            request["sort_order"] = order.into();
            request["limit"] = 3.into();
            let found = node.call("POST /v3/kv/range", request).await;
            let keys = elements(&found["kvs"]).filter_map(|pair| decoded(&pair["key"]));
            assert_eq!(
                Vec::from_iter(keys),
                inside[..inside.len().min(3)],
                "{order} {range}"
            );
            assert_eq!(
                found["count"].as_str().unwrap_or("0"),
                inside.len().to_string()
            );
            inside.reverse();
        }
        if turn % 3 == 2 && inside.len() < 5 {
            node.call("POST /v3/kv/deleterange", range).await;
            stored.retain(|key| !inside.contains(key));
        }
    }
    assert_eq!(walk(node, "limit=6").await, Vec::from_iter(stored));
    clear(node).await;
}

async fn clear(node: &NamesFixture) {
    let all = json!({"key": encoded(b"\0"), "range_end": encoded(b"\0")});
    node.call("POST /v3/kv/deleterange", all).await;
}

#[tokio::test(start_paused = true)]
async fn listings_and_ranges_match_a_sorted_set() {
    let node = NamesFixture::start().await;
    for seed in 0..6 {
        let names = NameProfile::KEY.names(seed, 16);
        for name in &names {
            node.put(name).await.unwrap();
        }
        check_listings(&node, &names, b"").await;
        check_ranges(&node, &names).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_split_directory_matches_a_sorted_set() {
    let node = NamesFixture::start().await;
    for seed in 0..3 {
        let directory = format!("/split/{seed}/");
        let names = NameProfile::KEY
            .bytes_max(256 - directory.len())
            .names(seed, 16);
        let names = Vec::from_iter(names.iter().map(|it| [directory.as_bytes(), it].concat()));
        for name in &names {
            node.put(name).await.unwrap();
        }
        // The ranges alternate between the two groups.
        let points = BTreeSet::from([1, 2, 3, 7].map(|at| &names[at]));
        for (point, to) in points.into_iter().zip([1, 2, 1, 2]) {
            let split =
                json!({"action": "split", "prefix": directory, "at64": [encoded(point)], "to": to});
            node.call("POST /v1/splits", split).await;
            let owner = format!("/v1/ring?key64={}", escaped(encoded(point)));
            let mut polls = 0..200;
            while node.get(&owner).await["group"] != to {
                assert!(polls.next().is_some(), "{owner} stays in its group");
                sleep(Duration::from_millis(200)).await;
            }
        }
        check_listings(&node, &names, directory.as_bytes()).await;
        check_ranges(&node, &names).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_quota_covers_exactly_the_keys_with_its_prefix() {
    let node = NamesFixture::start().await;
    for seed in 0..6 {
        let names = NameProfile::KEY.names(seed, 24);
        let (old, new) = names.split_at(12);
        for name in old {
            node.put(name).await.unwrap();
        }
        let children = [&names[0][..], b"/"].concat();
        let prefix = [&names[0], &children, &names[3], &names[7]][seed as usize % 4];
        let below = Vec::from_iter(old.iter().filter(|name| name.starts_with(prefix)));
        let bytes: usize = below.iter().map(|name| name.len() + 1).sum();
        let target = format!("/v1/quotas?prefix64={}", escaped(encoded(prefix)));
        sleep(RECOUNT).await;
        let set = node
            .call(&format!("PUT {target}"), json!({"keys": below.len()}))
            .await;
        let used = json!({"keys": below.len(), "bytes": bytes});
        assert_eq!(set["quotas"][0]["used"], used, "seed {seed}");
        for name in &names {
            let is_excess = new.contains(name) && name.starts_with(prefix);
            let response = node.put(name).await;
            assert_eq!(response.is_err(), is_excess, "seed {seed}: {response:?}");
        }
        node.call(&format!("DELETE {target}"), Value::Null).await;
        clear(&node).await;
    }
}
