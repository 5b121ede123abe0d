//! Raw reads, searches, pages at one revision, and reads without a quorum.

use caucus_tests::http::Client;
use caucus_tests::json::{assert_fields, fields};
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

fn put_file(client: &mut Client, path: &str, content_type: &str, bytes: &[u8]) {
    let (target, headers) = (
        format!("/v1/config/{path}"),
        [("content-type", content_type)],
    );
    let response = client.request("PUT", &target, &headers, bytes);
    response.unwrap().done();
}

pub(super) fn raw_values(client: &mut Client) {
    let (first, second) = (b"\xef\xbb\xbfport: 1\r\n", b"<script>\xff</script>");
    put_file(client, "raw/file", "application/yaml", first);
    put_file(client, "raw/file", "text/html", second);
    let current = client.get("/v1/config/raw/file?raw");
    assert_eq!(current.body, second);
    assert_eq!(current.header("content-type"), Some("text/html"));
    assert_eq!(current.header("content-security-policy"), Some("sandbox"));
    assert_eq!(current.header("etag"), Some("\"2\""));
    client.delete("/v1/config/raw/file").done();
    assert_eq!(client.get("/v1/config/raw/file?raw&version=1").body, first);
    for target in [
        "/v1/config/raw/file?raw",
        "/v1/config/raw/file?raw&version=3",
    ] {
        let missing = client.get(target);
        missing.assert_problem(404, "key_not_found");
        assert!(missing.header("caucus-revision").is_some());
    }

    put_file(client, "raw/a", "application/json", b"[1,\n2]");
    put_file(client, "raw/b", "application/json", b"[1,2]");
    for target in ["/v1/config/raw/?raw", "/v1/config?effective=raw&raw"] {
        let entries = &client.get(target).done()["entries"];
        assert_eq!(entries[0]["value64"], "WzEsCjJd");
        assert_eq!(entries[1]["value"], json!([1, 2]));
    }
}

pub(super) fn searches_and_pages(client: &mut Client) {
    for name in ["a.YML", "b.json", "c/d.yml", "e.yml", "f.yml"] {
        let target = format!("/v1/config/find/{name}");
        client.put(&target, &json!(1)).done();
    }
    client.delete("/v1/config/find/e.yml").done();
    let first = client.get("/v1/config/find?search=.yMl&limit=2").done();
    assert_eq!(first["paths"], json!(["find/a.YML", "find/c/d.yml"]));
    let listed = client.get("/v1/config/find/?limit=3").done();
    client.put("/v1/config/find/g.yml", &json!(1)).done();

    let (next, revision) = (first["next"].as_str().unwrap(), &first["revision"]);
    let second = format!("/v1/config/find?search=.yml&after={next}&revision={revision}");
    let expected = json!({"paths": ["find/f.yml"], "revision": revision});
    assert_eq!(client.get(&second).done(), expected);
    let revision = &listed["revision"];
    let second = format!("/v1/config/find/?after=find/c/d.yml&revision={revision}");
    let second = client.get(&second).done();
    assert_eq!(fields(&second["entries"], "path"), ["find/f.yml"]);

    let (mut paths, mut after) = (Vec::<Value>::new(), String::new());
    loop {
        let target = format!("/v1/config/find/?search&limit=1{after}");
        let page = client.get(&target).done();
        paths.extend_from_slice(page["paths"].as_array().unwrap());
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => break,
        }
    }
    let names = ["a.YML", "b.json", "c/d.yml", "f.yml", "g.yml"];
    assert_eq!(paths, names.map(|name| format!("find/{name}")));
}

#[test]
fn serializable_reads_need_no_quorum() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let mut revision = 0;
    for (path, value) in [("app/base/a", 1), ("app/base/a", 2), ("site/own/b", 3)] {
        let published = client.put(&format!("/v1/config/{path}"), &json!(value));
        revision = published.done()["revision"].as_u64().unwrap();
    }
    let stale = |target: &str| format!("/v1/config{target}&consistency=serializable");
    let effective = stale("?effective=app/base,site/own");
    // The list of namespaces reads every group, whose local replica may not even have applied its vnodes yet.
    wait_until("the node to have the values", LIMIT, || {
        let response = client.get(&stale("?"));
        let at = response.header("caucus-revision");
        at.and_then(|at| at.parse().ok()) >= Some(revision)
    });
    cluster.kill(2);
    cluster.kill(3);
    wait_until("the loss of the quorum", LIMIT, || {
        client.get("/v1/config/app/base/a?timeout=0.2").status >= 500
    });
    let page = format!("/app/?revision={revision}");
    for (target, pointer, expected) in [
        ("/app/base/a?", "/value", json!(2)),
        ("/app/base/a?version=1&raw", "", json!(1)),
        ("/app/base/a?history", "/versions/1/version", json!(1)),
        ("/app/base/a?diff=1..2", "/changes/0/to", json!(2)),
        ("/app?policy", "/versions_max", json!(100)),
        ("/app/?", "/entries/0/version", json!(2)),
        (&page, "/revision", json!(revision)),
        ("/app/?search=base", "/paths", json!(["app/base/a"])),
        ("?", "/namespaces", json!(["app", "site"])),
        (
            "?effective=app/base,site/own",
            "/entries/1/name",
            json!("b"),
        ),
    ] {
        let response = client.get(&stale(target));
        assert_eq!(
            response.done().pointer(pointer),
            Some(&expected),
            "{target}"
        );
        let at = response.header("caucus-revision").unwrap();
        assert!(at.parse::<u64>().unwrap() >= revision, "{target}");
    }

    let targets = [stale("/app/base/?watch"), format!("{effective}&watch")];
    let mut watches = targets.map(|it| NdjsonMessages::open(&cluster.address(1), &it));
    for watch in &mut watches {
        assert_eq!(watch.expect_next()["entries"][0]["value"], 2);
    }
    // A client that has a state already must not receive an older one.
    let (target, id) = (
        format!("{effective}&watch&timeout=0.2"),
        revision.to_string(),
    );
    let resumed = client.request("GET", &target, &[("last-event-id", &id)], b"");
    assert!(resumed.unwrap().status >= 500);

    cluster.revive(2);
    wait_until("the return of the quorum", LIMIT, || {
        client.put("/v1/config/app/base/a", &json!(4)).status == 200
    });
    for watch in &mut watches {
        let expected = json!({"path": "app/base/a", "value": 4});
        assert_fields(&watch.expect_next()["changes"][0], &expected);
    }
}
