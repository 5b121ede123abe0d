//! Commands that keep running while their user's password is rotated.

use caucus_tests::process::{ChildProcess, command, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};

#[test]
fn streams_outlast_a_rotation_but_not_their_password() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    for args in [
        "user set root --roles root --new-password secret",
        "user set app --roles root --new-password old",
        "auth enable",
    ] {
        run_at(&endpoints, args).succeeds();
    }
    let root = |args: &str| run_at(&endpoints, &format!("{args} --user root:secret")).succeeds();
    let publish = |value: &str| {
        root(&format!("kv put /a {value}"));
        root(&format!("config set app/a {value}"));
        root(&format!("topic publish t {value}"));
    };
    publish("first");
    let mut streams = [
        ("keys", "watch /a --initial"),
        ("config", "config effective app --watch"),
        ("topic", "topic subscribe t --from first"),
    ]
    .map(|(name, args)| {
        let line = format!("{args} -o json --endpoints {endpoints} --user app:old");
        ChildProcess::start(command(&line), cluster.dir(), name)
    });
    let await_value = |value: &str| {
        let is_shown = |stream: &ChildProcess| stream.stdout().contains(&format!("\"{value}\""));
        wait_until(value, LIMIT, || streams.iter().all(is_shown));
    };
    await_value("first");
    root("user set app --new-password new --keep-old-password 1h");
    publish("second");
    await_value("second");
    root("user set app --new-password newest");
    publish("third");
    for stream in &mut streams {
        assert_eq!(stream.wait(LIMIT), Some(1));
        assert!(stream.stderr().contains("invalid user name or password"));
        assert!(!stream.stdout().contains("third"));
    }
}
