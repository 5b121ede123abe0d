//! Watches that receive the changes of a service, and deliver complete lists.

use std::collections::BTreeMap;
use std::sync::Arc;

use caucus_http_types::services::{Instance, InstanceChanges, InstanceSnapshot, ServiceMessage};
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};

use super::SERIALIZABLE;
use crate::{Endpoints, Error, ResumingStream};

/// A watch of one service. It retries transient failures without a time limit, and may then repeat a list.
#[derive(Debug)]
pub struct InstanceWatch {
    stream: ResumingStream,
    known: InstancesById,
}

impl InstanceWatch {
    pub(super) fn new(
        endpoints: Arc<Endpoints>,
        path: &str,
        is_serializable: bool,
    ) -> InstanceWatch {
        let changes = match is_serializable {
            true => format!("{path}?changes&{SERIALIZABLE}"),
            false => format!("{path}?changes"),
        };
        InstanceWatch {
            stream: ResumingStream::new(endpoints, changes, false),
            known: InstancesById::default(),
        }
    }

    /// Returns all instances in the order of their IDs: at once in the first call, and then after each change. Cancel safe.
    pub async fn next(&mut self) -> Result<Vec<Instance>, Error> {
        self.advance().await?;
        let instances = self.known.instances.values();
        Ok(instances.map(|(parsed, _)| parsed.clone()).collect())
    }

    /// Like [`next`](Self::next), but returns the API's `instances` message as raw JSON text.
    pub async fn next_text(&mut self) -> Result<Box<RawValue>, Error> {
        self.advance().await?;
        Ok(self.known.message())
    }

    async fn advance(&mut self) -> Result<(), Error> {
        loop {
            let (head, line) = self.stream.next_message().await?;
            let message = String::from_utf8_lossy(&line);
            if self.known.apply(&head.event, &message)? {
                return Ok(());
            }
        }
    }
}

#[derive(Debug, Default)]
struct InstancesById {
    /// Each instance with its verbatim JSON.
    instances: BTreeMap<String, (Instance, Box<RawValue>)>,
    revision: u64,
}

impl InstancesById {
    /// Returns `false` for an event that this release does not know.
    fn apply(&mut self, event: &str, message: &str) -> Result<bool, Error> {
        let (updated, revision): (Vec<Box<RawValue>>, _) = match event {
            "instances" => {
                let snapshot: InstanceSnapshot<_> = parse(message)?;
                self.instances.clear();
                (snapshot.instances, snapshot.revision)
            }
            "changed" => {
                let changes: InstanceChanges<_> = parse(message)?;
                for id in &changes.removed {
                    self.instances.remove(id);
                }
                (changes.instances, changes.revision)
            }
            _ => return Ok(false),
        };
        for text in updated {
            let instance: Instance = parse(text.get())?;
            self.instances.insert(instance.id.clone(), (instance, text));
        }
        self.revision = revision;
        Ok(true)
    }

    fn message(&self) -> Box<RawValue> {
        let list = ServiceMessage::Instances(InstanceSnapshot {
            instances: self.instances.values().map(|(_, text)| text).collect(),
            revision: self.revision,
        });
        to_raw_value(&list).expect("the list serializes to JSON")
    }
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, Error> {
    serde_json::from_str(json)
        .map_err(|error| Error::unreadable(format!("the node sent an invalid message: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_yield_verbatim_lists_in_id_order() {
        let first = r#"{"event":"instances","instances":[{"id":"b","metadata":[ 1.10 ]},{"id":"c"}],"revision":1}"#;
        let change = r#"{"event":"changed","instances":[{"id":"a"}],"removed":["c"],"revision":2}"#;
        let second = r#"{"event":"instances","instances":[{"id":"a"},{"id":"b","metadata":[ 1.10 ]}],"revision":2}"#;
        let mut known = InstancesById::default();
        for (event, received, list) in [
            ("instances", first, first),
            ("changed", change, second),
            ("instances", first, first),
        ] {
            assert!(known.apply(event, received).unwrap());
            assert_eq!(known.message().get(), list);
        }
    }
}
