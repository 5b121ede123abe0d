//! Views of leases, locks, elections, services and topics.

use caucus_http_types::elections::CandidateInfo;
use caucus_http_types::leases::{LeaseAlive, LeaseGranted, LeaseInfo, LeasePage, LeaseWithKeys};
use caucus_http_types::locks::{LockAttempt, LockQueue};
use caucus_http_types::names::{ElectionNames, LockNames, NameListing, ServiceNames, TopicNames};
use caucus_http_types::services::{Instance, InstanceSnapshot, Instances};
use caucus_http_types::topics::{
    Consumer, ConsumerPosition, Consumers, FetchedMessages, MessageInfo, PublishedMessages, Topic,
    TopicEvent,
};

use super::view::{CommandView, Renderer};
use crate::recipes::HoldOutput;
use crate::terminal::CellFormat::{Age, Bytes, Count, Data, Name, Note, Seconds, Status};
use crate::terminal::{Column, Tone, cell, data_cell, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("lease grant", |v| v.show(grant)),
    ("lease keep-alive", |v| v.show(keep_alive)),
    ("lease revoke", |v| v.say("Lease {$lease} was revoked.")),
    ("lease list", |v| v.show(leases)),
    ("lease show", |v| v.show(lease)),
    ("lock", lock),
    ("elect", elect),
    ("service list", services),
    ("service register", |v| {
        v.say("Instance {$id} of {$service} is registered.")
    }),
    ("service heartbeat", |v| {
        v.say("Instance {$id} of {$service} reported the status {$status}.")
    }),
    ("service maintenance", |v| match v.has("end") {
        true => v.say("Instance {$id} of {$service} is not in maintenance."),
        false => v.say("Instance {$id} of {$service} is in maintenance."),
    }),
    ("service deregister", |v| {
        v.say("Instance {$id} of {$service} is deregistered.")
    }),
    ("service watch", |v| v.show(watch_service)),
    ("topic list", topics),
    ("topic publish", |v| v.show(publish)),
    ("topic subscribe", |v| v.show(subscribe)),
    ("topic keep", |v| {
        v.say("The retention limits of {$topic} were set.")
    }),
    ("topic delete", |v| {
        v.say("No topic named {$topic} remains.")
    }),
    ("topic consumer", consumers),
    ("topic fetch", |v| v.show(fetch)),
    ("topic ack", |v| v.show(ack)),
];

const LEASE: &[Column<LeaseInfo>] = &[
    ("Lease", |it| cell(&it.lease), Name),
    ("TTL", |it| cell(it.ttl), Seconds),
    ("Remaining", |it| cell(it.rest.0), Seconds),
];

const HOLDER: &[Column<LockAttempt>] = &[
    ("Token", |it| cell(it.token), Name),
    ("Lease", |it| cell(&it.lease), Name),
    ("Kind", |it| cell(&it.mode.kind), Name),
    ("Permits", |it| cell(it.mode.permits), Count),
    ("Owner", |it| cell(&it.owner), Note),
];

const OWN_HOLD: &[Column<HoldOutput>] = &[
    ("Fencing token", |it| cell(it.token), Name),
    ("Lease", |it| cell(&it.lease), Name),
    ("Key", |it| cell(&it.key), Name),
];

const LEADER: &[Column<CandidateInfo>] = &[
    ("Value", |it| data_cell(&it.value, &it.value64), Data),
    ("Fencing token", |it| cell(it.token), Name),
    ("Lease", |it| cell(&it.lease), Name),
    ("Key", |it| cell(it.key.to_string()), Name),
];

const TOPIC: &[Column<Topic>] = &[
    ("Topic", |it| cell(&it.topic), Name),
    ("First offset", |it| cell(it.first), Name),
    ("Next offset", |it| cell(it.next), Name),
    ("Size", |it| cell(it.bytes), Bytes),
    ("Message limit", |it| cell(it.retention.messages_max), Count),
    ("Size limit", |it| cell(it.retention.bytes_max), Bytes),
    (
        "Age limit",
        |it| cell(it.retention.age_seconds_max),
        Seconds,
    ),
];

const INSTANCE: &[Column<Instance>] = &[
    ("Instance", |it| cell(&it.id), Name),
    ("Status", |it| cell(&it.status), Status),
    ("Address", |it| cell(&it.address), Name),
    ("Port", |it| cell(it.port), Name),
    ("Weight", |it| cell(it.weight), Count),
    ("Check", |it| cell(check(it)), Name),
    ("Tags", |it| cell(&it.tags), Note),
    ("Note", |it| cell(&it.note), Note),
];

/// A fetch hides its messages from further fetches, so their values are never shortened.
const MESSAGE: &[Column<MessageInfo>] = &[
    ("Offset", |it| cell(it.offset), Name),
    ("Age", |it| cell(it.time_ms), Age),
    ("Key", |it| cell(it.key.to_string()), Name),
    ("Value", |it| cell(value_text(it)), Name),
];

const CONSUMER: &[Column<Consumer>] = &[
    ("Consumer", |it| cell(&it.consumer), Name),
    ("Shared", |it| cell(it.shared), Name),
    ("Offset", |it| cell(it.acked), Name),
    ("Lag", |it| cell(it.lag), Count),
    ("Pending", |it| cell(it.pending), Count),
];

fn grant(v: &mut CommandView<'_>, granted: &LeaseGranted) {
    let (lease, ttl) = (&granted.lease, units::counted(granted.ttl, "second"));
    v.say_text(format!("Lease {lease} was granted with a TTL of {ttl}."));
}

fn keep_alive(v: &mut CommandView<'_>, alive: &LeaseAlive) {
    let (lease, ttl) = (&alive.lease, units::counted(alive.ttl, "second"));
    v.say_text(format!("Lease {lease} was renewed for {ttl}."));
}

fn leases(v: &mut CommandView<'_>, page: &LeasePage) {
    v.list(&page.leases, LEASE, "No leases exist.");
    v.more(page.more);
}

fn lease(v: &mut CommandView<'_>, lease: &LeaseWithKeys) {
    v.screen.fields(&lease.status, LEASE);
    v.screen.gap();
    let keys = lease.keys.as_deref().unwrap_or_default();
    v.list(
        keys,
        &[("Key", |it| cell(it.to_string()), Name)],
        "The lease has no keys.",
    );
}

/// Presents a listing of names.
fn names<T: NameListing>(v: &mut CommandView<'_>, title: &'static str, if_empty: &'static str) {
    v.show(|v, page: &T| {
        v.list(page.names(), &[(title, |it| cell(it), Name)], if_empty);
        v.more(page.has_more());
    });
}

fn lock(v: &mut CommandView<'_>) {
    if v.has("list") {
        names::<LockNames>(v, "Lock", "No locks are held.");
    } else if v.has("force") {
        v.say("Lease {$force} no longer holds the lock {$name}.");
    } else if v.has("show") {
        v.show(lock_queue);
    } else {
        v.say("This process holds the lock {$name}. Ctrl-C releases it.");
        v.show(own_hold);
    }
}

fn lock_queue(v: &mut CommandView<'_>, queue: &LockQueue) {
    let holders = units::counted(queue.holders.len() as u64, "holder");
    let waiters = units::counted(queue.waiters.len() as u64, "waiter");
    let name = v.argument("name");
    v.say_text(format!("Lock {name} has {holders} and {waiters}."));
    v.screen.section("Holders", &queue.holders, HOLDER);
    v.screen.section("Waiters", &queue.waiters, HOLDER);
}

fn elect(v: &mut CommandView<'_>) {
    if v.has("list") {
        names::<ElectionNames>(v, "Election", "No elections have a candidate.");
    } else if v.has("leader") || v.has("observe") {
        v.show(leader);
    } else {
        v.say("This process leads the election {$name} until Ctrl-C.");
        v.show(own_hold);
    }
}

fn leader(v: &mut CommandView<'_>, leader: &CandidateInfo) {
    // A `none` event has no token, and a real token is never 0.
    if leader.token == 0 {
        return v.say("Election {$name} has no leader.");
    }
    v.say("Election {$name} has a leader.");
    v.screen.fields(leader, LEADER);
}

fn own_hold(v: &mut CommandView<'_>, hold: &HoldOutput) {
    v.screen.fields(hold, OWN_HOLD);
}

fn services(v: &mut CommandView<'_>) {
    match v.has("service") {
        true => v.show(instances),
        false => names::<ServiceNames>(v, "Service", "No services are registered."),
    }
}

fn instances(v: &mut CommandView<'_>, all: &Instances) {
    v.list(
        &all.instances,
        INSTANCE,
        "No instances of {$service} match.",
    );
}

fn watch_service(v: &mut CommandView<'_>, all: &InstanceSnapshot) {
    let (service, revision) = (v.argument("service"), all.revision);
    let count = units::counted(all.instances.len() as u64, "instance");
    v.hint_text(format!(
        "Service {service} has {count} at revision {revision}."
    ));
    v.screen.table(&all.instances, INSTANCE);
    v.screen.gap();
}

fn check(instance: &Instance) -> String {
    let Some(check) = &instance.check else {
        return format!("TTL {}", units::duration(instance.ttl));
    };
    let port = check.port.or(check.tcp).map(|port| port.to_string());
    let (kind, target) = match (&check.http, &check.https, &check.grpc) {
        (Some(path), _, _) => ("http", path.as_str()),
        (_, Some(path), _) => ("https", path.as_str()),
        (_, _, Some(name)) => ("grpc", name.as_str()),
        (None, None, None) => ("tcp", ""),
    };
    let mut words = vec![kind, port.as_deref().unwrap_or_default(), target];
    words.retain(|word| !word.is_empty());
    words.join(" ")
}

fn topics(v: &mut CommandView<'_>) {
    match v.has("topic") {
        true => v.show(|v, topic: &Topic| v.screen.fields(topic, TOPIC)),
        false => names::<TopicNames>(v, "Topic", "No topics exist."),
    }
}

fn publish(v: &mut CommandView<'_>, published: &PublishedMessages) {
    let (topic, first, last) = (v.argument("topic"), published.first, published.last);
    v.say_text(match first == last {
        true => format!("The message was published to {topic} at offset {first}."),
        false => format!("The messages were published to {topic} at offsets {first} to {last}."),
    });
}

fn subscribe(v: &mut CommandView<'_>, event: &TopicEvent) {
    let message = match event {
        TopicEvent::Message { message } => message,
        TopicEvent::Gone(gap) => {
            let cause = if gap.recreated {
                "The topic was recreated.".to_owned()
            } else {
                format!("Offset {} is no longer retained.", gap.from)
            };
            let text = format!(
                "{cause} The subscription continues at offset {}.",
                gap.first
            );
            return v.screen.paragraph(Tone::Warning, &text);
        }
    };
    let (time, offset) = (units::timestamp(message.time_ms), message.offset);
    v.screen.span(Tone::Faint, &format!("{time}  {offset}  "));
    let key = message.key.to_string();
    if !key.is_empty() {
        v.screen.span(Tone::Title, &format!("{key}  "));
    }
    v.screen.line(Tone::Normal, &value_text(message));
}

fn value_text(message: &MessageInfo) -> String {
    Data.format(&data_cell(&message.value, &message.value64), 0)
}

fn consumers(v: &mut CommandView<'_>) {
    match v.has("name") {
        true => v.show(|v, consumer: &Consumer| {
            let (name, topic, acked) = (v.argument("name"), v.argument("topic"), consumer.acked);
            v.say_text(format!("Consumer {name} of {topic} is at offset {acked}."));
        }),
        false => v.show(|v, all: &Consumers| {
            v.list(&all.consumers, CONSUMER, "Topic {$topic} has no consumers.");
        }),
    }
}

fn fetch(v: &mut CommandView<'_>, fetched: &FetchedMessages) {
    let (skipped, times) = (fetched.skipped, fetched.times);
    if skipped > 0 {
        let text = format!("Retention has removed {skipped} of the unacknowledged messages.");
        v.screen.paragraph(Tone::Warning, &text);
    }
    if times > 1 {
        let text = format!("These messages have been delivered {times} times.");
        v.screen.paragraph(Tone::Warning, &text);
    }
    v.list(&fetched.messages, MESSAGE, "No messages are available.");
}

fn ack(v: &mut CommandView<'_>, position: &ConsumerPosition) {
    let (name, acked) = (v.argument("name"), position.acked);
    v.say_text(format!(
        "The acknowledgement was recorded. Consumer {name} is at offset {acked}."
    ));
}
