//! New routing rules reach routers, nodes and groups at different times. No transaction may mix the old and the new
//! rules.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::placement::RulesReport;
use caucus_api::shard::{Command, Compact, Operation, Request, Txn, Write};
use caucus_api::{CommandBody, Failure, RequestBody, WriteAction};
use caucus_ring::{GroupId, Revision, Rule, RuleEntry, Rules, RulesChange, Vnode, VnodeSet, wire};
use caucus_sync::Mutex;
use prost::Message;

use super::oracle::OracleMode;
use super::support::{TestShardCluster, failure, outcome, until, value, within};
use super::transactions::{done, place, read, text};

fn new_rules() -> Rules {
    let entry = RuleEntry {
        prefix: b"/new/".to_vec(),
        rule: Rule::WholeKey,
    };
    Rules::new(1, vec![entry]).unwrap()
}

fn then(operations: impl Into<Vec<Operation>>) -> Txn {
    Txn {
        then: operations.into(),
        ..Txn::default()
    }
}

/// Rewrites a request as sent by a router with this rules version, which places `vnodes` in group 2.
fn made_by(rules_version: u64, vnodes: &[Vnode], mut request: Request) -> Request {
    request.rules_version = rules_version;
    if let Some(RequestBody::Write(encoded)) = &mut request.body {
        let mut write = Write::decode(encoded.clone()).unwrap();
        write.rules_version = rules_version;
        if let Some(WriteAction::Prepare(prepare)) = &mut write.action {
            let vnodes: VnodeSet = vnodes.iter().copied().collect();
            prepare.participants[1].vnodes = vnodes.to_packed().into();
        }
        *encoded = write.encode_to_vec().into();
    }
    request
}

impl TestShardCluster {
    async fn give_new_rules(&self, group: u32) {
        let rules = wire::Rules::from(&new_rules()).encode_to_vec();
        let command = Command {
            command: Some(CommandBody::Rules(rules.into())),
        };
        let group = self.group(group, 1);
        let proposed = group.propose(group.leadership().term, command.encode_to_vec().into());
        within("new rules", proposed.await.unwrap()).await.unwrap();
    }

    fn publish_change(&self, rules: Rules, vnodes: VnodeSet, since: u64, is_closing: bool) {
        let mut content = self.map().content().clone();
        content.pending.rules.since = Revision(since);
        content.pending.rules.change = Some(RulesChange {
            rules,
            vnodes,
            is_closing,
            done: Default::default(),
            since: Revision(0),
        });
        self.publish_map(content);
    }

    /// Publishes pending rules for which only group 1 scans, and waits for its report.
    async fn report_on(&self, rules: Rules, since: u64, is_closing: bool) -> RulesReport {
        self.publish_change(rules, self.vnodes(1), since, is_closing);
        let report = || {
            let reports = self.rules_reports.lock().unwrap();
            reports
                .iter()
                .find(|it| it.is_closed == is_closing)
                .cloned()
        };
        until("a report on the rules", || report().is_some()).await;
        report().unwrap()
    }

    /// Returns a key whose vnodes under the old and the new rules differ but are both in `group`.
    fn displaced(&self, group: u32) -> (Bytes, [Vnode; 2]) {
        let (map, rules) = (self.map(), new_rules());
        let mut keys = (0..).map(|n| {
            let key = Bytes::from(format!("/new/{n}/key"));
            let vnodes = [map.vnode(&key), map.ring().vnode(rules.routing_key(&key))];
            (key, vnodes)
        });
        let is_own = |vnode: &Vnode| map.owner(*vnode) == GroupId(group);
        keys.find(|(_, [old, new])| old != new && is_own(old) && is_own(new))
            .unwrap()
    }
}

/// Under its old rules, the coordinator would attribute a participant's value to another group and omit it. With the
/// new rules a moment later, it would commit that empty value.
#[tokio::test]
async fn coordinator_with_old_rules_sends_no_prepare() {
    let cluster = TestShardCluster::one().await;
    let (home, (key, [_, new])) = (cluster.key(1, 0), cluster.displaced(2));
    cluster.give_new_rules(2).await;
    let prepared = Arc::new(Mutex::new(Vec::new()));
    let noted = prepared.clone();
    cluster.reach.gate(move |_, body| {
        if let RequestBody::Write(encoded) = body
            && let Some(WriteAction::Prepare(part)) = Write::decode(&encoded[..]).unwrap().action
        {
            noted.lock().unwrap().push(part);
        }
        true
    });
    let txn = then([place(&home, "here"), place(&key, "there")]);
    let request = made_by(1, &[new], cluster.over_both(&home, txn));
    assert_eq!(failure(cluster.call(request.clone()).await), Failure::Rules);
    assert_eq!(*prepared.lock().unwrap(), []);

    cluster.give_new_rules(1).await;
    done(cluster.call(request).await);
    let get = made_by(1, &[], cluster.get_of(2, &key, 0));
    assert_eq!(value(cluster.call(get).await), text("there"));
    cluster.end().await;
}

/// The coordinator's node has a newer map than the router that named the vnodes, so the key would be in none of them.
#[tokio::test]
async fn participant_rejects_a_read_routed_by_old_rules() {
    let cluster = TestShardCluster::one().await;
    let (home, (key, [old, _])) = (cluster.key(1, 0), cluster.displaced(2));
    cluster.give_new_rules(2).await;
    cluster.reach.follow_rules(1);
    let put = made_by(1, &[], cluster.put_of(2, &key, "there"));
    let request = Request {
        at_least: outcome(cluster.call(put).await).revision,
        ..cluster.over_both(&home, then([read(&home), read(&key)]))
    };
    let reply = cluster.call(made_by(0, &[old], request)).await;
    assert_eq!(failure(reply), Failure::Rules);
    cluster.end().await;
}

/// Otherwise the read would select vnodes by the old rules and look up the key by the new ones.
#[tokio::test]
async fn single_group_read_is_rejected_even_if_its_rules_arrive_later() {
    let mut cluster = TestShardCluster::one().await;
    let (other, (key, _)) = (cluster.key(1, 0), cluster.displaced(1));
    cluster.oracle.set(OracleMode::Hold);
    let put = cluster.send(1, made_by(1, &[], cluster.put(&key, "there")));
    let request = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    let reading = |key: &Bytes| {
        let write = cluster.write(key, WriteAction::Txn(then([read(key)])));
        Request {
            at_least: cluster.oracle.last() + 1,
            ..cluster.request(RequestBody::Write(write.encode_to_vec().into()))
        }
    };
    let early = cluster.send(1, made_by(1, &[], reading(&key)));
    // This read is sent later, so its reply shows that the earlier one has been picked up.
    done(cluster.call(reading(&other)).await);
    cluster.give_new_rules(1).await;
    request.grant();
    outcome(put.reply().await);
    assert_eq!(failure(early.reply().await), Failure::Rules);
    cluster.end().await;
}

/// Otherwise group 2 would serve old revisions without the relocated keys whose history group 1 has discarded.
#[tokio::test]
async fn group_compacts_the_destinations_before_it_reports() {
    let cluster = TestShardCluster::one().await;
    let (home, other) = (cluster.key(1, 0), cluster.key(2, 0));
    let old = outcome(cluster.call(cluster.put_of(2, &other, "old")).await).revision;
    let revision = outcome(cluster.call(cluster.put(&home, "new")).await).revision;
    let compact = cluster.request(RequestBody::Compact(Compact {
        revision,
        keeps_history: false,
        breaks_pins: false,
    }));
    outcome(cluster.call(compact.clone()).await);
    let get = cluster.get_of(2, &other, old);
    assert_eq!(value(cluster.call(get.clone()).await), text("old"));

    // A compaction that follows the report never arrives.
    let reports = cluster.rules_reports.clone();
    cluster
        .reach
        .gate(move |_, _| reports.lock().unwrap().is_empty());
    let report = cluster.report_on(new_rules(), 0, false).await;
    assert_eq!((report.group, report.version), (1, 1));
    assert!(
        report.found.is_empty() && report.highest >= revision,
        "{report:?}"
    );
    // A higher history floor alone would reject the read, but not the compaction.
    for request in [
        get,
        Request {
            group: 2,
            ..compact
        },
    ] {
        let reply = cluster.call(request).await;
        assert_eq!(failure(reply), Failure::Compacted { revision });
    }

    // The final scan accepts a destination that is already compacted.
    cluster.reach.open();
    let report = cluster.report_on(new_rules(), 0, true).await;
    assert!(report.found.is_empty());
    cluster.end().await;
}

/// The catalog derives `since` from the reports, and an idle group may be behind the previous change of the rules.
#[tokio::test]
async fn reported_revision_covers_earlier_rule_changes() {
    let cluster = TestShardCluster::one().await;
    let since = cluster.oracle.last() + 1_000_000;
    let report = cluster.report_on(new_rules(), since, true).await;
    assert_eq!(report.highest, since);
    cluster.end().await;
}

/// Group 1 has no write at the compacted revision, and the new rules relocate no key to group 2.
#[tokio::test]
async fn idle_group_reports_its_compaction_and_completes_it_in_all_groups() {
    let cluster = TestShardCluster::one().await;
    let (map, other) = (cluster.map(), cluster.key(2, 0));
    let revision = outcome(cluster.call(cluster.put_of(2, &other, "x")).await).revision;
    let mut compact = cluster.request(RequestBody::Compact(Compact {
        revision,
        keeps_history: false,
        breaks_pins: false,
    }));
    outcome(cluster.call(compact.clone()).await);
    let mut candidates = (0..100).map(|number| {
        let entry = RuleEntry {
            prefix: format!("/new{number}/").into_bytes(),
            rule: Rule::Segments(1),
        };
        Rules::new(1, vec![entry]).unwrap()
    });
    let own = cluster.vnodes(1);
    let rules = candidates.find(|it| it.affected(map.rules(), map.ring()).is_subset(&own));
    let report = cluster.report_on(rules.unwrap(), 0, false).await;
    assert_eq!(report.highest, revision);
    compact.group = 2;
    let reply = cluster.call(compact).await;
    assert_eq!(failure(reply), Failure::Compacted { revision });
    cluster.end().await;
}

#[tokio::test]
async fn scanning_groups_on_one_node_share_their_compaction_requests() {
    let cluster = TestShardCluster::one().await;
    let revision = outcome(cluster.call(cluster.put(&cluster.key(1, 0), "x")).await).revision;
    for group in [1, 2] {
        let compact = cluster.request(RequestBody::Compact(Compact {
            revision,
            keeps_history: false,
            breaks_pins: false,
        }));
        outcome(cluster.call(Request { group, ..compact }).await);
    }
    let receivers = Arc::new(Mutex::new(Vec::new()));
    let noted = receivers.clone();
    cluster.reach.gate(move |group, body| {
        if matches!(body, RequestBody::Compact(_)) {
            noted.lock().unwrap().push(group);
        }
        true
    });
    let vnodes = VnodeSet::full(cluster.map().ring().vnodes());
    cluster.publish_change(new_rules(), vnodes, 0, false);
    let has_reported = |group| {
        let reports = cluster.rules_reports.lock().unwrap();
        reports.iter().any(|it| it.group == group)
    };
    until("both reports", || has_reported(1) && has_reported(2)).await;
    assert_eq!(*receivers.lock().unwrap(), [1, 2]);
    cluster.end().await;
}
