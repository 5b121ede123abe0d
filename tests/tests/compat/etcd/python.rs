//! Debian's Python client for etcd, `python3-etcd3`, against Caucus.

use std::process::Command;

use caucus_tests::{DevCluster, Options, SecureCluster, report_skip};

const PYTHON: &str = "/usr/bin/python3";

/// A script that uses keys and transactions as a typical application does.
const PROGRAM: &str = r#"
import sys, etcd3, grpc
host, port = sys.argv[1].split(":")
shown = dict(zip(("ca_cert", "user", "password"), sys.argv[2:]))
c = etcd3.client(host=host, port=int(port), **shown)
t = c.transactions
c.put("/py/a/b", "one")
c.put("/py/c/d", b"\xff\x00")
assert c.get("/py/a/b")[0] == b"one"
got = {meta.key: value for value, meta in c.get_prefix("/py/")}
assert got == {b"/py/a/b": b"one", b"/py/c/d": b"\xff\x00"}, got
newest_first = c.get_prefix("/py/", sort_order="descend", sort_target="mod")
assert [meta.key for _, meta in newest_first] == [b"/py/c/d", b"/py/a/b"]
succeeded, answers = c.transaction(
    compare=[t.value("/py/a/b") == "one", t.version("/py/c/d") > 0, t.create("/py/none") == 0],
    success=[t.put("/py/a/b", "two"), t.delete("/py/c/d"), t.get("/py/a/b")],
    failure=[t.get("/py/a/b")])
assert succeeded and answers[2][0][0] == b"two", answers
assert c.get("/py/c/d")[0] is None
assert c.replace("/py/a/b", "two", "three") and not c.replace("/py/a/b", "two", "four")
assert c.put_if_not_exists("/py/n", "x") and not c.put_if_not_exists("/py/n", "y")
assert c.delete("/py/n") and not c.delete("/py/n")
assert c.delete_prefix("/py/").deleted == 1
assert len(list(c.members)) == 3 and c.status().leader is not None
try:
    c.compact(1 << 50)
    raise SystemExit("a future revision was compacted")
except grpc.RpcError as error:
    assert error.code() == grpc.StatusCode.OUT_OF_RANGE
"#;

/// gRPC's C core sends the whole list of addresses as the `:authority`, with a literal name.
const SEVERAL_ENDPOINTS: &str = r#"
import sys, grpc
from etcd3 import etcdrpc
for policy in ("pick_first", "round_robin"):
    kv = etcdrpc.KVStub(grpc.insecure_channel("ipv4:" + sys.argv[1], [("grpc.lb_policy_name", policy)]))
    for value in (b"1", b"2", b"3"):
        kv.Put(etcdrpc.PutRequest(key=b"/py/several", value=value), timeout=30)
        assert kv.Range(etcdrpc.RangeRequest(key=b"/py/several"), timeout=30).kvs[0].value == value
"#;

#[test]
fn python_client_works_with_and_without_auth() {
    let has = Command::new(PYTHON).args(["-c", "import etcd3"]).output();
    if !has.is_ok_and(|done| done.status.success()) {
        return report_skip("python3-etcd3 is not installed");
    }
    let cluster = DevCluster::start(Options::nodes(3));
    python(PROGRAM, &cluster.address(2), &[]);
    let all = [1, 2, 3].map(|node| cluster.address(node)).join(",");
    python(SEVERAL_ENDPOINTS, &all, &[]);
    drop(cluster);
    let guarded = SecureCluster::start(3);
    let ca = guarded.ca.to_str().expect("the path is valid UTF-8");
    let (user, password) = SecureCluster::ROOT.split_once(':').expect("both");
    python(PROGRAM, &guarded.cluster.address(2), &[ca, user, password]);
}

fn python(program: &str, address: &str, shown: &[&str]) {
    let mut command = Command::new(PYTHON);
    let done = command.args(["-c", program, address]).args(shown).output();
    let done = done.expect("failed to start Python");
    let output = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{output}");
}
