//! The four-letter commands, quota statistics, `reconfig` and the expiry of containers.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use caucus_tests::wait::{wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Code, Read, Reconfig, Request, ZkResponse};

use crate::zookeeper::calls::{call, create, delete, read};
use crate::zookeeper::{SESSION_MS, address, run};

const LIMIT: Duration = Duration::from_secs(60);

fn command(cluster: &DevCluster, node: u32, word: &str) -> String {
    let mut stream = TcpStream::connect(address(cluster, node)).expect("a connection");
    stream.write_all(word.as_bytes()).expect("a connection");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

/// Returns the fields of `mntr`, without their prefix.
fn mntr(cluster: &DevCluster, node: u32) -> BTreeMap<String, String> {
    let response = command(cluster, node, "mntr");
    let fields = response.lines();
    let fields = fields.filter_map(|line| line.strip_prefix("zk_")?.split_once('\t'));
    let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    fields.map(owned).collect()
}

/// Waits until exactly one of the nodes is the leader, and reports the others as its followers. Returns the leader.
fn await_leader(cluster: &DevCluster, nodes: &[u32]) -> u32 {
    let followers = (nodes.len() - 1).to_string();
    wait_for("a leader with all its followers", LIMIT, || {
        let all: Vec<_> = nodes.iter().map(|node| mntr(cluster, *node)).collect();
        let has =
            |state: &str, at: &usize| all[*at].get("server_state").is_some_and(|it| it == state);
        let leader = (0..all.len()).find(|at| has("leader", at))?;
        let following = (0..all.len()).filter(|at| has("follower", at)).count();
        let counts = ["followers", "synced_followers"].map(|name| &all[leader][name]);
        assert_eq!(all[leader]["pending_syncs"], "0");
        (following + 1 == all.len() && counts == [&followers; 2]).then(|| nodes[leader])
    })
}

#[test]
fn four_letter_commands_report_true_values() {
    let options = Options::nodes(3).set("zookeeper.four_letter_commands=*");
    let mut cluster = DevCluster::start(options);
    let leader = await_leader(&cluster, &[1, 2, 3]);
    run(async {
        let client = Client::open(&address(&cluster, 1), SESSION_MS).await;
        let mut client = client.expect("a session");
        for (path, flags) in [("/a", 0), ("/a/b", 4), ("/a/b/e", 1)] {
            assert!(call(&mut client, create(path, flags)).await.is_ok());
        }
        let path = "/a".to_owned();
        let watch = Request::Exists(Read { path, watch: true });
        assert!(call(&mut client, watch).await.is_ok());

        let fields = mntr(&cluster, 1);
        // The four built-in znodes have 44 bytes of paths. Each new znode has its path as its data.
        let expected = [
            ("version", "3.9.0-caucus, built on 01/01/1970 00:00 UTC"),
            ("znode_count", "7"),
            ("ephemerals_count", "1"),
            ("approximate_data_size", "68"),
            ("watch_count", "1"),
            ("num_alive_connections", "1"),
            ("packets_received", "5"),
            ("packets_sent", "5"),
            ("outstanding_requests", "0"),
        ];
        for (name, value) in expected {
            assert_eq!(fields[name], value, "{name}");
        }
        let session = format!("{:#x}", client.session().session);
        let expected = [
            (
                "cons",
                format!("(queued=0,recved=5,sent=5,sid={session},lop=EXIS,"),
            ),
            ("stat", "(queued=0,recved=5,sent=5)\n".to_owned()),
            (
                "srvr",
                "-caucus, built on 01/01/1970 00:00 UTC\nLatency ".to_owned(),
            ),
            (
                "stat",
                "-caucus, built on 01/01/1970 00:00 UTC\nClients:\n".to_owned(),
            ),
            ("srvr", "Node count: 7\n".to_owned()),
            ("conf", "serverId=1\n".to_owned()),
            ("dump", format!("Ephemerals (1):\n{session}:\n\t/a/b/e\n")),
            ("wchc", format!("{session}\n\t/a\n")),
            ("wchp", format!("/a\n\t{session}\n")),
        ];
        for (word, part) in expected {
            let response = command(&cluster, 1, word);
            assert!(response.contains(&part), "{word}: {response}");
        }
    });

    cluster.kill(leader);
    let rest: Vec<u32> = cluster.nodes().filter(|node| *node != leader).collect();
    await_leader(&cluster, &rest);
    cluster.kill(rest[0]);
    wait_until("the loss of the quorum to be reported", LIMIT, || {
        command(&cluster, rest[1], "cons").contains("not currently serving")
    });
    assert_eq!(command(&cluster, rest[1], "ruok"), "imok");
}

#[test]
fn administrative_requests_behave_as_in_zookeeper() {
    let cluster = DevCluster::start(Options::nodes(1).set("zookeeper.expiry_interval_ms=100"));
    for word in ["cons", "dump", "wchc", "wchp"] {
        assert!(command(&cluster, 1, word).contains("not in the whitelist"));
    }
    run(async {
        let client = Client::open(&address(&cluster, 1), SESSION_MS).await;
        let client = &mut client.expect("a session");
        let reconfig = call(client, Request::Reconfig(Reconfig::default())).await;
        assert_eq!(reconfig, Err(Code::ReconfigDisabled));

        let stats = "/zookeeper/quota/a/zookeeper_stats";
        for path in ["/a", "/a/b", "/a/b/c", "/ab", "/zookeeper/quota/a", stats] {
            assert!(call(client, create(path, 0)).await.is_ok());
        }
        let found = call(client, Request::GetData(read(stats))).await;
        let Ok(ZkResponse::Data(Some(data), stat)) = found else {
            panic!("{found:?}");
        };
        assert_eq!(data, "count=3,bytes=12");
        assert_eq!(stat.data_length as usize, data.len());

        for request in [create("/c", 4), create("/c/d", 0), delete("/c/d")] {
            assert!(call(client, request).await.is_ok());
        }
        let path = "/c".to_owned();
        let watch = Request::GetData(Read { path, watch: true });
        if call(client, watch).await.is_ok() {
            // The default interval exceeds the session timeout, after which the server closes the connection.
            let (_, event) = client.event().await.expect("the container is deleted");
            assert_eq!(event.path, "/c");
        }
        let exists = call(client, Request::Exists(read("/c"))).await;
        assert_eq!(exists, Err(Code::NoNode));
    });
}
