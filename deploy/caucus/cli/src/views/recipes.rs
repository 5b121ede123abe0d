//! Views of leases, locks, elections, services and topics.

use serde_json::Value;

use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Age, Bytes, Count, Data, Name, Note, Seconds, Status, With};
use crate::terminal::{Column, Tone, plain, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("lease grant", |v| {
        v.say("Lease {lease} was granted with a TTL of {ttl second}.")
    }),
    ("lease keep-alive", |v| {
        v.say("Lease {lease} was renewed for {ttl second}.")
    }),
    ("lease revoke", |v| v.say("Lease {$lease} was revoked.")),
    ("lease list", |v| {
        v.list("leases", LEASE, "No leases exist.")
    }),
    ("lease show", lease),
    ("lock", lock),
    ("elect", elect),
    ("service list", services),
    ("service register", |v| {
        v.say("Instance {$id} of {$service} is registered.")
    }),
    ("service heartbeat", |v| {
        v.say("Instance {$id} of {$service} reported the status {$status}.")
    }),
    ("service deregister", |v| {
        v.say("Instance {$id} of {$service} is deregistered.")
    }),
    ("service watch", watch_service),
    ("topic list", topics),
    ("topic publish", publish),
    ("topic subscribe", subscribe),
    ("topic keep", |v| {
        v.say("The retention limits of {$topic} were set.")
    }),
    ("topic delete", |v| {
        v.say("No topic named {$topic} remains.")
    }),
    ("topic consumer", consumers),
    ("topic fetch", |v| {
        if v.response["skipped"].is_u64() {
            v.say_as(
                Tone::Warning,
                "Retention has removed {skipped} of the unacknowledged messages.",
            );
        }
        if v.response["times"].as_u64() > Some(1) {
            v.say_as(
                Tone::Warning,
                "These messages have been delivered {times} times.",
            );
        }
        v.list("messages", MESSAGE, "No messages are available.")
    }),
    ("topic ack", |v| {
        v.say("The acknowledgement was recorded. Consumer {$name} is at offset {acked}.")
    }),
];

const LEASE: &[Column] = &[
    ("Lease", "lease", Name),
    ("TTL", "ttl", Seconds),
    ("Remaining", "rest", Seconds),
];

const HOLDER: &[Column] = &[
    ("Token", "token", Name),
    ("Lease", "lease", Name),
    ("Kind", "kind", Name),
    ("Permits", "permits", Count),
    ("Owner", "owner", Note),
];

const INSTANCE: &[Column] = &[
    ("Instance", "id", Name),
    ("Status", "status", Status),
    ("Address", "address", Name),
    ("Port", "port", Name),
    ("Check", "", With(check)),
    ("Tags", "tags", Note),
    ("Note", "note", Note),
];

/// A fetch hides its messages from further fetches, so their values are never shortened.
const MESSAGE: &[Column] = &[
    ("Offset", "offset", Name),
    ("Age", "time_ms", Age),
    ("Key", "key", Name),
    ("Value", "", With(|message| Data.text(message, "value", 0))),
];

const CONSUMER: &[Column] = &[
    ("Consumer", "consumer", Name),
    ("Shared", "shared", Name),
    ("Offset", "acked", Name),
    ("Lag", "lag", Count),
    ("Pending", "pending", Count),
];

fn lease(v: &mut CommandView<'_>) {
    v.fields(LEASE);
    v.screen.gap();
    v.list("keys", &[("Key", "key", Name)], "The lease has no keys.");
}

fn lock(v: &mut CommandView<'_>) {
    if v.has("list") {
        v.list("locks", &[("Lock", "", Name)], "No locks are held.");
    } else if v.has("force") {
        v.say("Lease {$force} no longer holds the lock {$name}.");
    } else if v.has("show") {
        v.say("Lock {$name} has {holders holder} and {waiters waiter}.");
        v.section("Holders", "holders", HOLDER);
        v.section("Waiters", "waiters", HOLDER);
    } else {
        v.say("This process holds the lock {$name}. Ctrl-C releases it.");
        hold(v);
    }
}

fn elect(v: &mut CommandView<'_>) {
    if v.has("list") {
        return v.list(
            "elections",
            &[("Election", "", Name)],
            "No elections have a candidate.",
        );
    }
    if v.response["token"].is_null() {
        return v.say("Election {$name} has no leader.");
    }
    match v.has("leader") || v.has("observe") {
        true => v.say("Election {$name} has a leader."),
        false => v.say("This process leads the election {$name} until Ctrl-C."),
    }
    hold(v);
}

fn hold(v: &mut CommandView<'_>) {
    v.fields(&[
        ("Value", "value", Data),
        ("Fencing token", "token", Name),
        ("Lease", "lease", Name),
        ("Key", "key", Name),
    ]);
}

fn services(v: &mut CommandView<'_>) {
    match v.has("service") {
        true => v.list("instances", INSTANCE, "No instances of {$service} match."),
        false => v.list(
            "services",
            &[("Service", "", Name)],
            "No services are registered.",
        ),
    }
}

fn watch_service(v: &mut CommandView<'_>) {
    v.hint("Service {$service} has {instances instance} at revision {revision}.");
    v.screen.table(v.rows("instances"), INSTANCE);
    v.screen.gap();
}

fn check(instance: &Value) -> String {
    let check = &instance["check"];
    match ["http", "tcp"]
        .into_iter()
        .find(|kind| !check[kind].is_null())
    {
        Some(kind) => format!("{kind} {}", plain(&check[kind])),
        None => format!("TTL {}", Seconds.text(instance, "ttl", 0)),
    }
}

fn topics(v: &mut CommandView<'_>) {
    if !v.has("topic") {
        return v.list("topics", &[("Topic", "", Name)], "No topics exist.");
    }
    v.fields(&[
        ("Topic", "topic", Name),
        ("First offset", "first", Name),
        ("Next offset", "next", Name),
        ("Size", "bytes", Bytes),
        ("Message limit", "retention.messages_max", Count),
        ("Size limit", "retention.bytes_max", Bytes),
        ("Age limit", "retention.age_seconds_max", Seconds),
    ]);
}

fn publish(v: &mut CommandView<'_>) {
    match v.response["first"] == v.response["last"] {
        true => v.say("The message was published to {$topic} at offset {first}."),
        false => v.say("The messages were published to {$topic} at offsets {first} to {last}."),
    }
}

fn subscribe(v: &mut CommandView<'_>) {
    let message = v.response;
    if message["recreated"] == true {
        return v.say_as(
            Tone::Warning,
            "The topic was recreated. The subscription continues at offset {first}.",
        );
    }
    if message["event"] == "gone" {
        return v.say_as(
            Tone::Warning,
            "Offset {from} is no longer retained. The subscription continues at offset {first}.",
        );
    }
    let time = message["time_ms"]
        .as_u64()
        .map(units::timestamp)
        .unwrap_or_default();
    v.screen.span(
        Tone::Faint,
        &format!("{time}  {}  ", plain(&message["offset"])),
    );
    let key = Name.text(message, "key", 0);
    if !key.is_empty() {
        v.screen.span(Tone::Title, &format!("{key}  "));
    }
    v.screen.line(Tone::Normal, &Data.text(message, "value", 0));
}

fn consumers(v: &mut CommandView<'_>) {
    match v.has("name") {
        true => v.say("Consumer {$name} of {$topic} is at offset {acked}."),
        false => v.list("consumers", CONSUMER, "Topic {$topic} has no consumers."),
    }
}
