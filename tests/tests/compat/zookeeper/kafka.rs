//! Kafka, which stores its broker, topic and leader metadata in ZooKeeper.

use std::process::{Command, Stdio};

use caucus_tests::process::ChildProcess;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, ports};

use crate::zookeeper::{address, real};

const WORK: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/suites/clients/java/kafka/Work.java"
);

/// Creates a topic, then produces and consumes messages.
fn works(jars: &str, broker: &str, topic: &str) {
    let mut command = Command::new("java");
    command.args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", jars]);
    command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=error");
    let done = command.args([WORK, broker, topic]).output();
    let done = done.expect("failed to start Java");
    let output = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{topic}: {output}");
}

#[test]
fn kafka_works_and_survives_node_failures() {
    let Some(jars) = real::jars_in("CAUCUS_TEST_KAFKA") else {
        return;
    };
    let mut cluster = DevCluster::start(Options::nodes(3));
    let dir = tempfile::tempdir().expect("a folder");
    let broker = format!("127.0.0.1:{}", ports::free_base(1));
    let all = (1..=3).map(|node| address(&cluster, node));
    let all = all.collect::<Vec<_>>().join(",");
    let settings = format!(
        "broker.id=1\nlisteners=PLAINTEXT://{broker}\nlog.dirs={}\nzookeeper.connect={all}/kafka\n\
         offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n\
         group.initial.rebalance.delay.ms=0\n",
        dir.path().join("logs").display()
    );
    let file = dir.path().join("server.properties");
    std::fs::write(&file, settings).expect("failed to write the configuration file");
    let mut command = Command::new("setpriv");
    command
        .args([
            "--pdeathsig",
            "KILL",
            "java",
            "-Xmx512m",
            "-XX:TieredStopAtLevel=1",
        ])
        .args(["-cp", &jars, "kafka.Kafka"])
        .arg(&file)
        .stdin(Stdio::null());
    let kafka = ChildProcess::start(command, dir.path(), "kafka");
    wait_until("Kafka", LIMIT, || {
        kafka
            .stderr()
            .contains("started (kafka.server.KafkaServer)")
            || kafka.stderr().contains("KafkaServer id=1] started")
    });
    works(&jars, &broker, "before");
    for node in 1..=3 {
        cluster.kill(node);
        works(&jars, &broker, &format!("without-{node}"));
        cluster.revive(node);
        cluster.await_ready(node);
    }
}
