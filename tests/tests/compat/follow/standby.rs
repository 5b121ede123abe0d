//! The guide's setup, planned failover, forced failover and failback of a standby, its audit lines, and a group recovery.

use caucus_tests::json::count;
use caucus_tests::runbook::Runbook;
use caucus_tests::site::{ROOT_PASSWORD, Site};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

use super::store::EtcdApi;
use super::writers::Repeater;
use super::{
    await_phase, await_promotable, await_same_keys, await_status_of, bank, is_promotable, key,
    new_cluster, run,
};

const GUIDE: &str = "docs/operate/standby.md";

/// Starts a cluster of one node that shares the primary's CA.
fn new_standby(primary: &Site) -> Site {
    let mut site = Site::start_without_users(1, "cluster.replication = 1\ncluster.groups = 3");
    site.stop(1);
    for file in ["certs/ca.crt", "certs/node.crt", "certs/node.key"] {
        std::fs::copy(primary.path(file), site.path(file)).expect("failed to copy a certificate");
    }
    site.start_all();
    site.run("cluster status --wait --wait-timeout 60")
        .succeeds();
    site
}

fn await_value(site: &Site, key: &str, value: &str) {
    wait_until(&format!("{key} to be {value}"), LIMIT, || {
        site.run(&format!("kv get {key}")).stdout.trim() == value
    });
}

#[test]
fn a_planned_failover_reverses_the_roles() {
    let first = Site::start(1, "cluster.replication = 1\ncluster.groups = 2");
    for command in [
        "role set app --readwrite /app/",
        "user set ann --roles app --new-password first",
        "quota set /app/ --keys 100",
        "kv put /app/1/copied one",
    ] {
        first.run(command).succeeds();
    }
    let second = new_standby(&first);
    let mut runbook = Runbook::section_of(GUIDE, "Setting up a standby");
    runbook.replace(
        "https://10.0.0.1:7400,https://10.0.0.2:7400,https://10.0.0.3:7400",
        &first.url(1),
    );
    let credentials = format!(
        "--from-cacert {} --from-user root:{ROOT_PASSWORD}",
        first.ca()
    );
    runbook.replace("--from-secret cluster.secret", &credentials);
    runbook.run_next(&second).succeeds();
    runbook.run_next(&second).succeeds();

    first.run("kv put /app/2/followed two").succeeds();
    await_value(&second, "/app/2/followed", "two");
    let refused = second.run("kv put /app/3/refused 1");
    refused.assert_stderr(1, &["following", "standby", &first.url(1)]);
    let anonymous = second.run_anonymously("kv get /app/1/copied");
    anonymous.assert_stderr(1, &["not_signed_in"]);
    wait_until("the standby's hold", LIMIT, || {
        first.run("hold list").succeeds().contains("standby-")
    });

    for command in [
        "route set /jobs/ key",
        "split /hot/ --at /hot/m --wait",
        "pin /cold/",
    ] {
        first.run(command).succeeds();
    }
    wait_until("the warning about the new rule", LIMIT, || {
        second.run("follow status").succeeds().contains("/jobs/")
    });
    first.run("kv put /app/3/last three").succeeds();
    let describe = |site: &Site| {
        let keys = site.run("kv list /app/ -o json").json()["items"].take();
        assert_eq!(count(&keys), 3);
        let lists = ["user", "role"].map(|kind| site.run(&format!("{kind} list")).succeeds());
        (keys, lists)
    };
    let before = describe(&first);
    let mut runbook = Runbook::section_of(GUIDE, "Planned failover");
    runbook.run_next(&second).succeeds();
    assert_eq!(describe(&second), before);
    assert!(second.run("quota list").succeeds().contains("/app/"));
    wait_until("the primary's layout", LIMIT, || {
        let [rules, splits] = ["route list", "split -o json"].map(|it| second.run(it).succeeds());
        rules.contains("/jobs/") && splits.contains("/hot/m") && splits.contains("/cold/")
    });

    let as_ann = "kv put /app/4/promoted four --user ann:first";
    second.run_anonymously(as_ann).succeeds();
    let status = || first.run("follow status -o json");
    await_status_of(status, "the roles to reverse", is_promotable);
    await_value(&first, "/app/4/promoted", "four");
    let refused = first.run("kv put /app/5/refused 1");
    refused.assert_stderr(1, &["standby", &second.url(1)]);
    first.run("follow verify").succeeds();
}

/// Returns a new fencing token and a new number of a sequence.
fn issue_numbers(cluster: &DevCluster) -> [u64; 2] {
    let mut client = cluster.client(1);
    let lock = client.post("/v1/locks/leader/acquire", &json!({"ttl": 600}));
    let next = client.post("/v1/counters/ids/next", &json!({"count": 1}));
    let numbers = [lock.done()["token"].as_u64(), next.done()["last"].as_u64()];
    numbers.map(|number| number.expect("the response has the number"))
}

#[test]
fn a_forced_failover_keeps_whole_transactions_and_fails_back() {
    let (mut first, mut second) = (new_cluster(1), new_cluster(1));
    let [old, new] = [&first, &second].map(|cluster| EtcdApi::at(&cluster.address(1)));
    bank::open_accounts(&old);
    let wrong_way = run(
        &first,
        &format!("follow caucus --from {}", second.endpoints()),
    );
    wrong_way.assert_stderr(1, &["only an empty cluster"]);
    let follow = format!("follow caucus --wait --from {}", first.endpoints());
    run(&second, &follow).succeeds();
    let opened = bank::audit(&new).expect("the standby serves reads");
    let transfers = [(); 2].map(|()| bank::start_transfers(&first.address(1)));
    let audits = Repeater::start(&second.address(1), |api, _| bank::audit(api).map(drop));
    transfers.iter().for_each(Repeater::await_progress);
    wait_until("a transfer to arrive", LIMIT, || {
        bank::audit(&new).is_ok_and(|accounts| accounts != opened)
    });
    audits.await_progress();

    // The standby crashes at an arbitrary point of a batch, and never learns of the primary's later writes.
    second.kill_all();
    audits.finish();
    let lost = old.put(&key(0, "lost"), "unreplicated");
    run(&first, "user set late --new-password secret").succeeds();
    run(&first, "quota set /late/ --keys 1").succeeds();
    let [token, number] = issue_numbers(&first);
    first.kill_all();
    transfers.into_iter().for_each(|it| drop(it.finish()));
    second.up();
    let mut runbook = Runbook::section_of(GUIDE, "Forced failover");
    let promoted = runbook.run_next_on(&second);
    promoted.assert_stderr(0, &["may lose"]);

    let shared = await_phase(&second, "primary")["diverged_at"].as_i64();
    let shared = shared.expect("the status has the last shared revision");
    let new = reconnected(new);
    let accounts = bank::audit(&new).expect("the new primary serves reads");
    assert!(shared < lost && new.get(&key(0, "lost")).is_none());
    assert!(new.put(&key(0, "new"), "1") > lost + (1 << 39));
    let [new_token, new_number] = issue_numbers(&second);
    assert!(new_token > token && new_number > number);
    let stale = new.try_keys(shared).expect_err("old revisions are served");
    assert!(stale.message().contains("compacted"), "{stale:?}");

    first.up();
    await_phase(&first, "deposed");
    let old = reconnected(old);
    old.assert_rejects_writes("has replaced this primary");
    let mut kept = old.try_keys(shared).expect("the history is kept");
    kept.retain(|kv| kv.key.ends_with(b"/account"));
    assert_eq!(kept, accounts);
    fail_back(&first, &second);
    await_same_keys(&old, &new);
    bank::audit(&old).expect("the first cluster serves reads");
    assert_eq!(old.get(&key(0, "lost")), None);
}

#[test]
fn a_second_standby_deposes_the_primary_after_a_rehearsal() {
    let [first, second, third] = [1; 3].map(new_cluster);
    run(&first, "kv put /app/0/key one").succeeds();
    // The third cluster changes its source without a new copy.
    for (standby, source) in [(&second, &first), (&third, &second), (&third, &first)] {
        let follow = format!("follow caucus --wait --from {}", source.endpoints());
        run(standby, &follow).succeeds();
    }
    for standby in [&second, &first] {
        await_promotable(standby);
        run(standby, "follow promote --yes").succeeds();
    }
    await_promotable(&second);

    run(&third, "follow promote --force --yes").succeeds();
    await_phase(&first, "deposed");
    super::await_status(&second, "the problem of a deposed source", |status| {
        status["problem"].to_string().contains("deposed")
    });
    for (cluster, kind) in [(&first, "primary_deposed"), (&second, "follower_stalled")] {
        let seen = cluster.client(1).get("/v1/cluster").done();
        assert!(seen["problems"].to_string().contains(kind), "{seen}");
        assert_eq!(seen["follow"]["problem_kind"], kind);
    }
}

#[test]
fn each_forced_promotion_deposes_the_other_cluster() {
    let [first, second] = [1; 2].map(new_cluster);
    run(&first, "kv put /app/0/key one").succeeds();
    let follow = format!("follow caucus --wait --from {}", first.endpoints());
    run(&second, &follow).succeeds();
    run(&second, "follow promote --force --yes").succeeds();
    await_phase(&first, "deposed");
    super::await_status(&second, "the end of the hand-over", |it| {
        it["kind"].is_null()
    });
    run(&second, "kv put /app/0/lost two").succeeds();

    run(&first, "follow promote --force --yes").succeeds();
    await_phase(&second, "deposed");
    assert!(
        run(&second, "follow lost-writes")
            .succeeds()
            .contains("/app/0/lost")
    );
}

/// Waits until a client has replaced the connection that a restart has broken.
fn reconnected(api: EtcdApi) -> EtcdApi {
    wait_until("a new connection", LIMIT, || api.try_keys(0).is_ok());
    api
}

fn fail_back(first: &DevCluster, second: &DevCluster) {
    let follow = format!("follow caucus --from {}", second.endpoints());
    run(first, &follow).assert_stderr(1, &["lost-writes", "--discard"]);

    let mut runbook = Runbook::section_of(GUIDE, "Failback");
    runbook.replace(
        "https://10.1.0.1:7400,https://10.1.0.2:7400,https://10.1.0.3:7400",
        &second.endpoints(),
    );
    runbook.replace("--from-secret standby.secret", "");
    let saved = runbook.run_next_on(first);
    saved.assert_stderr(
        0,
        &["lacks the user \"late\"", "lacks the quota \"/late/\""],
    );
    let listed = std::fs::read_to_string(first.dir().join("lost-writes.jsonl"));
    let listed = listed.expect("the guide saves the lost writes");
    let is_lost = |line: &&str| line.contains("/app/0/lost") && line.contains("unreplicated");
    assert_eq!(listed.lines().filter(is_lost).count(), 1, "{listed}");
    runbook.run_next_on(first).succeeds();
    runbook.run_next_on(first).succeeds();

    EtcdApi::at(&first.address(1)).put(&key(0, "back"), "1");
    assert_eq!(await_phase(second, "following")["promotions"], 2);
    EtcdApi::at(&second.address(1)).assert_rejects_writes("standby");
}

#[test]
fn a_group_recovery_stops_the_standby_until_it_discards_its_copy() {
    let mut primary = DevCluster::start(Options::nodes(2).set("cluster.groups=1"));
    let standby = new_cluster(1);
    run(&primary, "cluster status --wait --wait-timeout 60").succeeds();
    run(&primary, "kv put /app/0/before one").succeeds();
    let follow = format!("follow caucus --wait --from http://{}", primary.address(1));
    run(&standby, &follow).succeeds();

    primary.kill(2);
    run(&primary, "group recover --all --yes").succeeds();
    let problem = await_phase(&standby, "stopped")["problem"].to_string();
    let expected = "the source is another cluster or has been restored";
    assert!(problem.contains(expected), "{problem}");
    let kept = run(&standby, "kv get /app/0/before").succeeds();
    assert_eq!(kept.trim(), "one");

    run(&standby, &follow).assert_stderr(1, &["--discard"]);
    run(&standby, &format!("{follow} --discard")).succeeds();
    run(&primary, "kv put /app/0/after two").succeeds();
    let [source, copy] = [&primary, &standby].map(|it| EtcdApi::at(&it.address(1)));
    await_same_keys(&source, &copy);
    await_promotable(&standby);
}

/// Sends a step of a standby's attempt 7. A step of a real attempt would race with the promotion.
fn send_step(primary: &DevCluster, name: &str, standby: u64) {
    let field = |tag: u8, bytes: &[u8]| {
        let mut encoded = vec![tag, u8::try_from(bytes.len()).expect("a short field")];
        encoded.extend_from_slice(bytes);
        encoded
    };
    let mut client = primary.client(1);
    let cluster = client.get("/v1/cluster").done();
    let source_id = format!("{}-0", cluster["cluster_id"].as_str().expect("an ID"));
    // The protobuf tags stand for the ticket's `follower`, `attempt`, `promotions` and `source_id`, and for the ticket.
    let numbers = [&[0x09][..], &standby.to_le_bytes(), &[0x10, 7, 0x18, 1]].concat();
    let ticket = [numbers, field(0x2a, source_id.as_bytes())].concat();
    let step = field(0x0a, &ticket);
    let headers = [("content-type", "application/x-protobuf")];
    let response = client.request("POST", &format!("/v1/standby/{name}"), &headers, &step);
    let response = response.expect("a response");
    assert_eq!(response.status, 200, "{}", response.text());
}

#[test]
fn the_primary_audits_each_step_of_a_promotion() {
    let primary = DevCluster::prepare(Options::nodes(1));
    let audit = primary.dir().join("audit.jsonl");
    let mut primary = primary.with(&format!("audit.file={}", audit.display()));
    primary.up();
    let standby = new_cluster(1);
    run(&primary, "kv put /app/0/key one").succeeds();
    let follow = format!("follow caucus --wait --from {}", primary.endpoints());
    run(&standby, &follow).succeeds();
    send_step(&primary, "reinstate", 0);
    await_promotable(&standby);
    run(&standby, "follow promote --yes").succeeds();

    let about = |did: &str| {
        let line = wait_for(&format!("the audit line of {did}"), LIMIT, || {
            let text = std::fs::read_to_string(&audit).ok()?;
            text.lines()
                .filter_map(|line| serde_json::from_str::<Value>(line).ok())
                .find(|line| line["did"] == did && line["result"] == "done")
        });
        line["about"].clone()
    };
    let aborted = json!({"standby": "0000000000000000", "attempt": 7, "forced": false});
    assert_eq!(about("reinstate"), aborted);
    let cluster = standby.client(1).get("/v1/cluster").done();
    let id = &cluster["cluster_id"].as_str().expect("an ID")[..16];
    let planned = json!({"standby": id, "attempt": 1, "forced": false});
    assert_eq!(about("demote"), planned);
    assert_eq!(about("hand_over"), planned);
}

#[test]
fn a_leader_change_of_the_primary_consumes_no_retained_revisions_of_the_standby() {
    let mut first = new_cluster(1);
    let second = DevCluster::start(Options::nodes(1).set("history.keep_revisions=20"));
    run(&second, "cluster status --wait --wait-timeout 60").succeeds();
    let old = EtcdApi::at(&first.address(1));
    old.put("/key", "copied");
    let follow = format!("follow caucus --wait --from {}", first.endpoints());
    run(&second, &follow).succeeds();
    let revisions = [(); 20].map(|()| old.put("/key", "before"));
    first.down();
    first.up();
    let (old, new) = (reconnected(old), EtcdApi::at(&second.address(1)));
    let later = [(); 10].map(|()| old.put("/key", "after"));
    assert!(later[0] > revisions[19] + 10_000, "{later:?}");
    await_same_keys(&old, &new);
    wait_until("the oldest revisions to be compacted", LIMIT, || {
        let read = new.try_keys(revisions[5]);
        read.is_err_and(|status| status.message().contains("compacted"))
    });
    assert!(new.try_keys(revisions[15]).is_ok());
}

#[test]
fn a_deposition_aborts_a_move_without_pausing_rebalancing() {
    let options = Options::nodes(1).set("cluster.groups=4");
    let first = DevCluster::start(options.set("balance.bytes_per_second=65536"));
    let second = new_cluster(1);
    run(&first, "cluster status --wait --wait-timeout 60").succeeds();
    let old = EtcdApi::at(&first.address(1));
    for number in 10..50 {
        old.put(&format!("/big/{number}"), &"x".repeat(100_000));
    }
    let follow = format!("follow caucus --wait --from {}", first.endpoints());
    run(&second, &follow).succeeds();
    run(&first, "split /big/ --at /big/30").succeeds();
    let rebalancing = || first.client(1).get("/v1/rebalance").done();
    wait_until("a move", LIMIT, || count(&rebalancing()["moves"]) > 0);

    run(&second, "follow promote --force --yes").succeeds();
    await_phase(&first, "deposed");
    wait_until("the end of the move", LIMIT, || {
        count(&rebalancing()["moves"]) == 0
    });
    assert_eq!(rebalancing()["paused"], false);
    run(&first, "rebalance pause").succeeds();
    let events = wait_for("the operator's pause", LIMIT, || {
        let events = first
            .client(1)
            .get("/v1/events?limit=10000")
            .done()
            .to_string();
        events.contains("rebalancing_paused").then_some(events)
    });
    assert_eq!(
        events.matches(r#""rebalancing_paused""#).count(),
        1,
        "{events}"
    );
    assert!(!events.contains("rebalancing_resumed"), "{events}");
    assert_eq!(rebalancing()["paused"], true);
}

#[test]
fn a_stop_warns_of_an_unreached_former_primary() {
    let [mut first, second] = [1; 2].map(new_cluster);
    let follow = format!("follow caucus --wait --from {}", first.endpoints());
    run(&second, &follow).succeeds();
    first.kill_all();
    run(&second, "follow promote --force --yes").succeeds();
    run(&second, "follow stop").assert_stderr(0, &["warning", "may accept writes"]);
}

#[test]
fn a_demoted_primary_follows_its_successor_without_a_hand_over() {
    let [first, second] = [1; 2].map(new_cluster);
    run(&first, "kv put /app/0/before one").succeeds();
    let follow = format!("follow caucus --wait --from {}", first.endpoints());
    run(&second, &follow).succeeds();
    // A real promotion would send its hand-over at once, so the test demotes the primary and detaches the standby.
    let cluster = second.client(1).get("/v1/cluster").done();
    let id = &cluster["cluster_id"].as_str().expect("an ID")[..16];
    let standby = u64::from_str_radix(id, 16).expect("a number");
    send_step(&first, "demote", standby);
    let follow = format!("follow caucus --wait --from {}", second.endpoints());
    let discard = format!("{follow} --discard");
    run(&first, &discard).assert_stderr(1, &[]);

    run(&second, "follow detach --yes").succeeds();
    run(&second, "kv put /app/0/after two").succeeds();
    run(&first, &follow).assert_stderr(1, &["has taken over", "may lack", "--discard"]);
    run(&first, &discard).succeeds();
    let [copy, source] = [&first, &second].map(|it| EtcdApi::at(&it.address(1)));
    await_same_keys(&source, &copy);
    await_promotable(&first);
}
