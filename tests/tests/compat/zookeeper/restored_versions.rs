//! A restored record with the highest version accepts writes through every protocol.

use caucus_api::backup::{Entry, Kind};
use caucus_api::shard::{Item, Record};
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::ZkResponse;
use caucus_zookeeper_wire::client::Client;
use serde_json::json;

use crate::zookeeper::calls::{call, create, set};
use crate::zookeeper::{SESSION_MS, address, run};

fn restore(cluster: &DevCluster, key: &'static str) {
    let record = Record {
        version: u64::MAX,
        znode: key.starts_with("/@zk/").then(Box::default),
        ..Record::default()
    };
    let item = Item {
        key: key.into(),
        record: Some(record),
    };
    let mut body = Default::default();
    Entry::from(Kind::Key(item)).append(&mut body);
    let restored = cluster.client(1).request("POST", "/v1/restore", &[], &body);
    restored.expect("a response").done();
}

#[test]
fn restored_record_with_the_highest_version_accepts_writes() {
    let cluster = DevCluster::start(Options::nodes(1));
    run(async {
        let client = Client::open(&address(&cluster, 1), SESSION_MS).await;
        let mut client = client.expect("a session");
        assert!(call(&mut client, create("/a", 0)).await.is_ok());
        let mut http = cluster.client(1);
        for (key, base64) in [("/@zk/main/a", "L0B6ay9tYWluL2E="), ("/a", "L2E=")] {
            restore(&cluster, key);
            http.post("/v3/kv/put", &json!({ "key": base64, "value": "MQ==" }))
                .done();
            let target = format!("/v1/kv/{}", key.replace('/', "%2F"));
            let written = http.put(&target, &json!(2)).done();
            assert_eq!(written["version"], u64::MAX, "{key}");
        }
        let written = call(&mut client, set("/a", b"3")).await;
        let Ok(ZkResponse::Stat(stat)) = written else {
            panic!("{written:?}");
        };
        assert_eq!(stat.version, 3);
    });
}
