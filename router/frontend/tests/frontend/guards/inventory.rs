//! Enumerates the operations of the product.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_zookeeper_server::FOUR_LETTER_COMMANDS;
use caucus_zookeeper_wire::Request;
use caucus_zookeeper_wire::jute::Input;
use serde_json::Value;

use super::messages;
use super::table::{GuardedOperation, fields, source};

/// Returns the operations without a row.
pub(super) fn missing(rows: &[GuardedOperation], openapi: &Value) -> Vec<String> {
    let listed = BTreeSet::from_iter(rows.iter().map(|row| match fields(&row.request) {
        ["zk", names, path] => format!("zk {}", messages::zookeeper(names, path)[0].kind()),
        [method, target, _] => format!("{method} {}", target.split('?').next().unwrap()),
    }));
    let mut http = Vec::new();
    for (path, methods) in openapi["paths"].as_object().unwrap() {
        let methods = methods.as_object().unwrap().keys();
        http.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    let is_opcode =
        |kind: &i32| Request::read_any(*kind, &mut Input::new(Bytes::new())) != Ok(None);
    let protocols = [
        http,
        grpc_methods(),
        names_after("../etcd/wire/src/gateway/mod.rs", "\"/v3/", "POST /v3/"),
        names_after("../etcd/src/probes.rs", ".route(\"", "GET "),
        names_after("../dns/src/zone.rs", "RecordType::", "dns "),
        Vec::from_iter((-1000..1000).filter(is_opcode).map(|it| format!("zk {it}"))),
        Vec::from(FOUR_LETTER_COMMANDS.map(|it| format!("word {it}"))),
    ];
    assert!(protocols.iter().all(|it| it.len() >= 5), "{protocols:?}");
    let all = BTreeSet::from_iter(protocols.concat());
    Vec::from_iter(
        all.difference(&listed)
            .map(|it| format!("`{it}` has no row")),
    )
}

/// Returns the names that follow a marker in a source file, each with a prefix.
fn names_after(file: &str, marker: &str, prefix: &str) -> Vec<String> {
    let text = source(file);
    let is_end = |c: char| !c.is_alphanumeric() && !"/-_{}".contains(c);
    let names = text
        .split(marker)
        .skip(1)
        .filter_map(|it| it.split(is_end).next());
    names.map(|name| format!("{prefix}{name}")).collect()
}

fn grpc_methods() -> Vec<String> {
    let (mut methods, mut service) = (Vec::new(), String::new());
    for file in
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../etcd/wire/proto")).unwrap()
    {
        for line in source(file.unwrap().path()).replace('(', " ").lines() {
            match fields(line.trim()) {
                ["service", name, _] => name.clone_into(&mut service),
                ["rpc", name, _] => methods.push(format!("grpc {service}/{name}")),
                _ => {}
            }
        }
    }
    methods
}
