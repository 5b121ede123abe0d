//! Recipe objects with related names are independent, and listings return each name once.

use caucus_planted::NameProfile;
use serde_json::{Value, json};

use super::{NamesFixture, elements, escaped};

fn sorted(names: &[String]) -> Vec<String> {
    let mut names = names.to_vec();
    names.sort();
    names
}

/// Returns the sorted names on all pages. `pointer` finds the name within an element of the array `field`.
async fn walk(node: &NamesFixture, target: &str, field: &str, pointer: &str) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = node.get(&format!("{target}{after}")).await;
        let names = elements(&page[field]).filter_map(|it| it.pointer(pointer)?.as_str());
        let names = Vec::from_iter(names.map(str::to_owned));
        all.extend_from_slice(&names);
        assert!(all.len() < 100, "{target} does not end");
        if page["more"] != true {
            return sorted(&all);
        }
        after = format!("&after={}", escaped(names.last().expect("an empty page")));
    }
}

#[tokio::test(start_paused = true)]
async fn objects_with_related_names_are_independent() {
    let node = NamesFixture::start().await;
    let names = NameProfile::RECIPE.texts(1, 24);
    let instance = json!({"address": "127.0.0.1", "port": 1, "ttl": 600});
    for (kind, method, action, body) in [
        ("locks", "POST", "/acquire", json!({"ttl": 600})),
        (
            "elections",
            "POST",
            "/campaign",
            json!({"ttl": 600, "wait": 0}),
        ),
        ("members", "POST", "", json!({"id": "x", "ttl": 600})),
        ("services", "PUT", "/x", instance),
        ("topics", "POST", "/message", json!(1)),
    ] {
        for name in &names {
            let line = format!("{method} /v1/{kind}/{}{action}", escaped(name));
            node.call(&line, body.clone()).await;
        }
        let field = kind.replace("members", "groups");
        let listed = walk(&node, &format!("/v1/{kind}?limit=2"), &field, "").await;
        assert_eq!(listed, sorted(&names), "{kind}");
    }
    for name in names.iter().map(escaped) {
        let counter = node
            .call(&format!("POST /v1/counters/{name}/add"), json!({"by": 1}))
            .await;
        assert_eq!(counter["value"], 1, "{name}");
        let wait = format!("POST /v1/barriers/{name}/wait");
        node.call(&wait, json!({"wait": 0})).await;
        node.call(&format!("PUT /v1/barriers/{name}"), Value::Null)
            .await;
        assert!(
            node.send(&wait, json!({"wait": 0})).await.is_err(),
            "{name}"
        );
        let page = node
            .get(&format!("/v1/topics/{name}/messages?from=first"))
            .await;
        assert_eq!(elements(&page["messages"]).count(), 1, "{name}");
        node.call(&format!("DELETE /v1/topics/{name}"), Value::Null)
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn parts_of_an_object_with_related_names_are_independent() {
    let node = NamesFixture::start().await;
    let names = NameProfile::RECIPE.texts(2, 16);
    node.call("POST /v1/topics/x/message", json!(1)).await;
    for name in &names {
        let id = escaped(name);
        let instance = json!({"address": "127.0.0.1", "port": 1, "ttl": 600});
        node.call("POST /v1/members/x", json!({"id": name, "ttl": 600}))
            .await;
        node.call(&format!("PUT /v1/services/x/{id}"), instance)
            .await;
        node.call(&format!("PUT /v1/topics/x/consumers/{id}"), json!({}))
            .await;
    }
    for (target, field, pointer) in [
        ("/v1/members/x", "members", "/id"),
        ("/v1/services/x", "instances", "/id"),
        ("/v1/topics/x/consumers", "consumers", "/consumer"),
    ] {
        node.call(
            &format!("DELETE {target}/{}", escaped(&names[0])),
            Value::Null,
        )
        .await;
        assert_eq!(
            walk(&node, target, field, pointer).await,
            sorted(&names[1..]),
            "{target}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn configuration_listings_match_a_filter() {
    let node = NamesFixture::start().await;
    for seed in 0..4 {
        let names = NameProfile::CONFIG_PATH.bytes_max(1022).texts(seed, 12);
        let paths = Vec::from_iter(names.iter().map(|name| format!("{seed}/{name}")));
        for path in &paths {
            let line = format!("PUT /v1/config/{}", escaped(path));
            assert_eq!(node.call(&line, json!(1)).await["version"], 1, "{path}");
        }
        node.call(
            &format!("DELETE /v1/config/{}", escaped(&paths[0])),
            Value::Null,
        )
        .await;
        for prefix in [format!("{seed}/"), format!("{}/", paths[0])] {
            let mut expected = sorted(&paths[1..]);
            expected.retain(|path| path.starts_with(&prefix));
            let target = format!("/v1/config/{}?limit=2", escaped(&prefix));
            assert_eq!(walk(&node, &target, "entries", "/path").await, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stray_keys_neither_repeat_a_name_nor_empty_a_page() {
    let node = NamesFixture::start().await;
    for stray in ["", "/x", "%61/x", "0", "1", "a%2fb/x", "z"] {
        node.put(format!("/@lock/{stray}").as_bytes())
            .await
            .unwrap();
    }
    for name in ["a", "a%2Fb"] {
        node.call(
            &format!("POST /v1/locks/{name}/acquire"),
            json!({"ttl": 600}),
        )
        .await;
    }
    for target in ["/v1/locks?limit=9", "/v1/locks?limit=1"] {
        assert_eq!(walk(&node, target, "locks", "").await, ["a", "a/b"]);
    }
}
