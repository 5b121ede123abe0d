//! Tests of `GET /v1/kv` listings across groups.

use crate::support;

use std::time::Duration;

use caucus_api::Failure;
use caucus_ring::Revision;
use caucus_router::{Listing, ReadAhead};
use serde_json::Value;
use support::FrontendServer;
use support::client::Client;
use tokio::time::Instant;

/// Starts a server with keys in many directories, so that all groups hold some, and with several keys in one directory.
async fn filled() -> (FrontendServer, Client, Vec<String>) {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let mut keys: Vec<String> = (0..40).map(|n| format!("/dir{n:02}/sub/key")).collect();
    keys.extend((0..10).map(|n| format!("/one/place/key{n}")));
    keys.push("plain".to_owned());
    for key in &keys {
        assert_eq!(client.put(&format!("/v1/kv/{key}"), key).await.status, 201);
    }
    keys.sort();
    assert_eq!(server.groups.groups_in_use(), support::GROUPS as usize);
    (server, client, keys)
}

fn strings(page: &Value, list: &str, field: &str) -> Vec<String> {
    let items = page[list].as_array().unwrap().iter();
    let text = |item: &Value| {
        if field.is_empty() {
            item.clone()
        } else {
            item[field].clone()
        }
    };
    items
        .map(|item| text(item).as_str().unwrap().to_owned())
        .collect()
}

fn keys_of(page: &Value) -> Vec<String> {
    strings(page, "items", "key")
}

#[tokio::test]
async fn groups_are_merged_in_order() {
    let (_server, mut client, keys) = filled().await;
    let page = client.get("/v1/kv").await;
    assert_eq!(page.header("caucus-revision"), Some("51"));
    let page = page.json();
    assert_eq!(keys_of(&page), keys);
    assert_eq!(page["items"][0]["value"], keys[0]);
    assert_eq!(page["revision"], 51);
    assert!(page.get("cursor").is_none());

    let page = client
        .get("/v1/kv?prefix=/one/place/&keys_only")
        .await
        .json();
    assert_eq!(keys_of(&page).len(), 10);
    assert!(page["items"][0].get("value").is_none());
    let page = client.get("/v1/kv?prefix=/none/").await.json();
    assert!(keys_of(&page).is_empty());
    let page = client.get("/v1/kv?start=/dir05&end=/dir07").await.json();
    assert_eq!(keys_of(&page), ["/dir05/sub/key", "/dir06/sub/key"]);
    let page = client.get("/v1/kv?start=z&end=a").await.json();
    assert!(keys_of(&page).is_empty());
}

#[tokio::test]
async fn cursors_page_through_all_keys() {
    let (_server, mut client, keys) = filled().await;
    for limit in [1, 7, 50, 51] {
        let mut seen = Vec::new();
        let mut cursor = String::new();
        loop {
            let path = format!("/v1/kv?limit={limit}{cursor}");
            let page = client.get(&path).await.json();
            assert!(keys_of(&page).len() <= limit);
            seen.extend(keys_of(&page));
            match page.get("cursor") {
                Some(next) => cursor = format!("&cursor={}", next.as_str().unwrap()),
                None => break,
            }
        }
        assert_eq!(seen, keys, "limit {limit}");
    }
    let response = client.get("/v1/kv?cursor=xyz").await;
    response.is_problem(400, "invalid_cursor");
    client
        .get("/v1/kv?limit=0")
        .await
        .is_problem(400, "bad_query_value");
    client
        .get("/v1/kv?raw")
        .await
        .is_problem(400, "unknown_query_parameter");
    let response = client.send("POST", "/v1/kv", &[], "x").await;
    response.is_problem(405, "method_not_allowed");
    // `PUT` and `DELETE` are allowed with `key64`.
    assert_eq!(response.header("allow"), Some("GET, PUT, DELETE"));
}

#[tokio::test]
async fn a_delimiter_groups_keys_across_all_groups() {
    let (_server, mut client, _) = filled().await;
    let page = client.get("/v1/kv?delimiter=/").await.json();
    assert_eq!(strings(&page, "prefixes", ""), ["/"]);
    assert_eq!(keys_of(&page), ["plain"]);

    let mut prefixes = Vec::new();
    let mut cursor = String::new();
    loop {
        let path = format!("/v1/kv?prefix=/&delimiter=/&limit=3{cursor}");
        let page = client.get(&path).await.json();
        prefixes.extend(strings(&page, "prefixes", ""));
        match page.get("cursor") {
            Some(next) => cursor = format!("&cursor={}", next.as_str().unwrap()),
            None => break,
        }
    }
    let mut expected: Vec<String> = (0..40).map(|n| format!("/dir{n:02}/")).collect();
    expected.push("/one/".to_owned());
    assert_eq!(prefixes, expected);
}

#[tokio::test]
async fn a_listing_retries_transient_group_failures() {
    let (server, mut client, keys) = filled().await;
    server.groups.fail([
        Some(Failure::NotLeader { leader: None }),
        Some(Failure::Moved { epoch: 1 }),
        Some(Failure::Rules),
    ]);
    let page = client.get("/v1/kv").await.json();
    assert_eq!(keys_of(&page), keys);
}

/// With this many groups, a share is about a quarter of a page.
const MANY_GROUPS: u32 = 8;

/// Starts a server with 40 small directories, and with one large directory in the middle of them. Returns the sorted
/// keys, and a listing for each kind of refill: without a revision, at a revision, and with buffers between pages.
async fn skewed() -> (FrontendServer, Vec<String>, [Listing; 3]) {
    let server = FrontendServer::with_groups(MANY_GROUPS).await;
    let mut client = server.client().await;
    let mut keys = Vec::from_iter((0..40).map(|n| format!("/dir{n:02}/sub/key")));
    keys.extend((0..60).map(|n| format!("/dir20/sub/key{n:02}")));
    for key in &keys {
        assert_eq!(client.put(&format!("/v1/kv/{key}"), key).await.status, 201);
    }
    keys.sort();
    let current = Listing {
        count: true,
        ..Listing::default()
    };
    let snapshot = Listing {
        revision: Some(Revision(keys.len() as u64)),
        ..current.clone()
    };
    let buffered = Listing {
        count: false,
        read_ahead: Some(ReadAhead::default()),
        ..snapshot.clone()
    };
    (server, keys, [current, snapshot, buffered])
}

/// Reads all pages, and checks the keys, the count and the continuation of each. Only refills can complete a page that
/// includes the large directory.
async fn check_pages(server: &FrontendServer, keys: &[String], mut listing: Listing) {
    let mut remaining = keys.len();
    for expected in keys.chunks(listing.limit) {
        let deadline = Instant::now() + Duration::from_secs(30);
        let page = server.router.list(&listing, Revision(0), deadline).await;
        let page = page.unwrap();
        let found = Vec::from_iter(page.items.iter().map(|item| &item.key[..]));
        let expected = Vec::from_iter(expected.iter().map(String::as_bytes));
        assert_eq!(found, expected, "{listing:?}");
        if listing.count {
            assert_eq!(page.count, remaining as u64, "{listing:?}");
        }
        let records = page.items.iter().filter_map(|item| item.record.as_ref());
        let newest = records.map(|record| record.mod_revision).max().unwrap();
        assert!(page.revision >= Revision(newest), "{listing:?}");
        remaining -= expected.len();
        assert_eq!(page.next.is_some(), remaining > 0, "{listing:?}");
        listing.start = page.next.unwrap_or_default();
    }
}

#[tokio::test]
async fn refills_complete_the_pages_of_skewed_groups() {
    let (server, keys, listings) = skewed().await;
    for limit in [1, 2, 7, 50, 99, 100, 101] {
        for mut listing in listings.clone() {
            listing.limit = limit;
            check_pages(&server, &keys, listing).await;
        }
    }
}

#[tokio::test]
async fn a_failed_refill_neither_loses_nor_repeats_a_key() {
    let (server, keys, listings) = skewed().await;
    for mut listing in listings {
        listing.limit = 50;
        // Each group returns its share, and then the first refill fails.
        let failure = Failure::Moved { epoch: 1 };
        server.groups.fail_after(MANY_GROUPS as usize, failure);
        check_pages(&server, &keys, listing).await;
        assert_eq!(server.groups.pending_failures(), 0);
    }
}

/// A fresh router has no observed revision to rely on. The groups' revisions differ, and a group without writes is at
/// 0.
#[tokio::test]
async fn a_listing_revision_covers_all_returned_records() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let all = Listing {
        limit: 100,
        ..Listing::default()
    };
    let deadline = || Instant::now() + Duration::from_secs(30);
    let page = server
        .fresh_router()
        .list(&all, Revision(0), deadline())
        .await;
    assert_eq!(page.unwrap().revision, Revision(0), "the store is empty");

    client.put("/v1/kv/plain", "1").await;
    assert_eq!(server.groups.groups_in_use(), 1);
    let router = server.fresh_router();
    let page = router.list(&all, Revision(0), deadline()).await.unwrap();
    assert_eq!((page.items.len(), page.revision), (1, Revision(1)));

    for n in 0..40 {
        client.put(&format!("/v1/kv//dir{n:02}/sub/key"), "x").await;
    }
    assert_eq!(server.groups.groups_in_use(), support::GROUPS as usize);
    let router = server.fresh_router();
    let page = router.list(&all, Revision(0), deadline()).await.unwrap();
    let records = page.items.iter().filter_map(|item| item.record.as_ref());
    let newest = records.map(|record| record.mod_revision).max();
    assert_eq!((page.items.len(), newest), (41, Some(41)));
    assert_eq!(page.revision, Revision(41));

    // The revision is also at least the requested minimum.
    let page = server
        .fresh_router()
        .list(&all, Revision(60), deadline())
        .await;
    assert_eq!(page.unwrap().revision, Revision(60));
}

/// The stream has one line per key regardless of the page limit, followed by an end marker.
#[tokio::test]
async fn a_streamed_listing_has_all_keys_and_an_end_marker() {
    let (server, mut client, keys) = filled().await;
    let ndjson = ["accept: application/x-ndjson"];
    let all = client.send("GET", "/v1/kv?revision=51", &ndjson, "").await;
    assert_eq!(all.header("content-type"), Some("application/x-ndjson"));
    let lines: Vec<Value> = text_of(&all)
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let (end, items) = lines.split_last().unwrap();
    let listed: Vec<&str> = items
        .iter()
        .map(|item| item["key"].as_str().unwrap())
        .collect();
    assert_eq!(listed, keys);
    assert_eq!(
        (&end["end"], &end["items"]),
        (&true.into(), &keys.len().into())
    );
    assert!(end.get("cursor").is_none());

    let some = client
        .send("GET", "/v1/kv?revision=51&limit=7&keys_only", &ndjson, "")
        .await;
    let text = text_of(&some);
    let end: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert_eq!((text.lines().count(), &end["items"]), (8, &7.into()));
    let cursor = end["cursor"].as_str().unwrap();
    let rest = client.get(&format!("/v1/kv?cursor={cursor}")).await.json();
    assert_eq!(keys_of(&rest), keys[7..]);
    drop(server);
}

fn text_of(response: &support::client::ReceivedResponse) -> String {
    String::from_utf8(response.body.to_vec()).unwrap()
}
