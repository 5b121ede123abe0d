//! Converts events to etcd's format.

use bytes::Bytes;
use caucus_api::shard::Record;
use caucus_etcd_wire::check;
use caucus_etcd_wire::etcdserverpb::WatchResponse;
use caucus_etcd_wire::mvccpb::event::EventType;
use caucus_etcd_wire::mvccpb::{Event as EtcdEvent, KeyValue};
use caucus_router::watch::Event;

/// For clients that request fragmentation, responses above this size are split.
const FRAGMENT_BYTES: usize = check::MAX_REQUEST_BYTES;

/// Converts an event to etcd's format.
pub(super) fn to_etcd_event(event: &Event, with_previous: bool) -> EtcdEvent {
    let previous = event.previous.as_ref().filter(|_| with_previous);
    let (kind, kv) = match &event.record {
        Some(record) => (EventType::Put, key_value(&event.key, record)),
        None => {
            let deleted = KeyValue {
                key: event.key.clone(),
                mod_revision: event.revision as i64,
                ..KeyValue::default()
            };
            (EventType::Delete, deleted)
        }
    };
    EtcdEvent {
        r#type: kind as i32,
        kv: Some(kv),
        prev_kv: previous.map(|record| key_value(&event.key, record)),
    }
}

fn key_value(key: &Bytes, record: &Record) -> KeyValue {
    KeyValue {
        key: key.clone(),
        value: record.value.clone(),
        create_revision: record.create_revision as i64,
        mod_revision: record.mod_revision as i64,
        version: record.version as i64,
        lease: record.lease as i64,
    }
}

/// Splits a response's events into fragments, for a client that can reassemble them.
pub(super) fn divided(response: WatchResponse, events: Vec<EtcdEvent>) -> Vec<WatchResponse> {
    let part = || WatchResponse {
        fragment: true,
        ..response.clone()
    };
    let mut parts = vec![part()];
    let mut bytes = 0;
    for event in events {
        let more = prost::Message::encoded_len(&event);
        if bytes > 0 && bytes + more > FRAGMENT_BYTES {
            parts.push(part());
            bytes = 0;
        }
        bytes += more;
        if let Some(last) = parts.last_mut() {
            last.events.push(event);
        }
    }
    if let Some(last) = parts.last_mut() {
        last.fragment = false;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_hold_whole_events_and_the_last_is_unflagged() {
        let event = |size| EtcdEvent {
            kv: Some(KeyValue {
                value: vec![0; size].into(),
                ..KeyValue::default()
            }),
            ..EtcdEvent::default()
        };
        let response = WatchResponse {
            watch_id: 7,
            ..WatchResponse::default()
        };
        let shape = |sizes: &[usize]| -> Vec<(usize, bool)> {
            let events = sizes.iter().map(|size| event(*size)).collect();
            let parts = divided(response.clone(), events);
            assert!(parts.iter().all(|part| part.watch_id == 7));
            let parts = parts.iter();
            parts
                .map(|part| (part.events.len(), part.fragment))
                .collect()
        };
        let half = FRAGMENT_BYTES / 2;
        assert_eq!(shape(&[1, 2]), [(2, false)]);
        assert_eq!(shape(&[half, half, 1]), [(1, true), (2, false)]);
        assert_eq!(shape(&[2 * FRAGMENT_BYTES, 1]), [(1, true), (1, false)]);
    }
}
