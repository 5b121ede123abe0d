//! The version of the last revocation that a node knows of, which links announce ahead of their frames
//! (router/protocols/revocation.md).

use std::sync::Arc;

use caucus_sync::{PublishedU64, watch};
use prost::Message;

use crate::{Frame, Service};

/// The highest version of users and roles that may have removed access, as far as a node has heard. Clones share the number.
///
/// Invariant: a node that receives a frame has at least the floor that the sender had when it queued that frame.
#[derive(Debug, Clone, Default)]
pub struct AccountsFloor(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    version: PublishedU64,
    raised: watch::Sender<()>,
}

/// The body of a ping that announces a floor. Release 0.6.0 ignores the field, and tags 1 and 2 belong to the check of the
/// recipient.
#[derive(Clone, PartialEq, Message)]
struct FloorAnnouncement {
    #[prost(uint64, tag = "3")]
    version: u64,
}

impl AccountsFloor {
    /// Returns the version.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.version.get()
    }

    /// Records that a committed version may have removed access.
    pub fn raise(&self, version: u64) {
        if self.get() < version {
            self.0.version.raise(version);
            self.0.raised.send_replace(());
        }
    }

    /// Subscribes to raises.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.0.raised.subscribe()
    }

    /// Whether older accounts have authorized a request. `auth_version` is their version plus 1, or 0 for a node's own request.
    #[inline]
    pub fn rejects(&self, auth_version: u64) -> bool {
        auth_version != 0 && auth_version <= self.get()
    }

    /// Inserts an announcement into a link's outgoing frames if the floor is above `announced`. The handshake stays first.
    pub(crate) fn announce(&self, announced: &mut u64, frames: &mut Vec<Frame>) {
        let version = self.get();
        if version <= *announced {
            return;
        }
        let is_handshake = |frame: &Frame| {
            let service = Service::from_number(frame.service);
            matches!(service, Some(Service::Hello | Service::Relay))
        };
        if let Some(first) = frames.iter().position(|frame| !is_handshake(frame)) {
            let body = FloorAnnouncement { version }.encode_to_vec();
            frames.insert(first, Frame::new(Service::Relay, 0, body.into()));
            *announced = version;
        }
    }
}

/// Returns the version that a frame announces, if it is an announcement.
#[inline]
pub(crate) fn announced_version(frame: &Frame) -> Option<u64> {
    if frame.service != Service::Relay as u8 || frame.id != 0 || frame.body.is_empty() {
        return None;
    }
    let announcement = FloorAnnouncement::decode(&frame.body[..]).ok()?;
    Some(announcement.version)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::recipient::Recipient;

    #[test]
    fn each_floor_is_announced_once_after_the_handshake() {
        let (floor, mut announced) = (AccountsFloor::default(), 0);
        let mut send = |services: &[Service]| {
            let frame = |service: &Service| Frame::new(*service, 0, Bytes::new());
            let mut frames = Vec::from_iter(services.iter().map(frame));
            floor.announce(&mut announced, &mut frames);
            Vec::from_iter(frames.iter().map(announced_version))
        };
        assert_eq!(send(&[Service::Shard]), [None]);
        floor.raise(7);
        assert_eq!(send(&[Service::Hello]), [None]);
        assert_eq!(
            send(&[Service::Relay, Service::RaftAppend]),
            [None, Some(7), None]
        );
        floor.raise(6);
        assert_eq!(send(&[Service::Shard]), [None]);
        floor.raise(8);
        assert_eq!(send(&[Service::Shard]), [Some(8), None]);
    }

    #[test]
    fn the_previous_release_reads_an_announcement_as_a_ping() {
        let body = FloorAnnouncement { version: 7 }.encode_to_vec();
        assert!(Recipient::decode(&body[..]) == Ok(Recipient::default()));
    }

    #[test]
    fn only_client_requests_of_older_accounts_are_rejected() {
        let floor = AccountsFloor::default();
        assert!(!floor.rejects(1));
        floor.raise(2);
        let rejected = [0, 1, 2, 3].map(|auth_version| floor.rejects(auth_version));
        assert_eq!(rejected, [false, true, true, false]);
    }
}
