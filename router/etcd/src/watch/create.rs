//! Parses watch creation requests.

use std::time::Duration;

use bytes::Bytes;
use caucus_etcd_wire::etcdserverpb::WatchCreateRequest;
use caucus_etcd_wire::etcdserverpb::watch_create_request::FilterType;
use caucus_etcd_wire::{Refusal, check};
use caucus_ring::Revision;
use caucus_router::watch::{Event, WatchSpec};
use tokio::time::Instant;

/// The time for which the resuming watches of a stream share a response of the oracle.
const REUSE_MAX: Duration = Duration::from_millis(100);

/// The oracle's last response to a stream. Clients resume their watches one by one, so a request for each would add up.
#[derive(Clone, Copy)]
pub(super) struct ConfirmedRevision {
    pub(super) revision: Revision,
    pub(super) at: Instant,
}

impl ConfirmedRevision {
    /// Returns the current revision for a watch that resumes after a known revision. Any other watch needs the oracle.
    /// `highest` is the highest revision that the node has seen.
    pub(super) fn reuse(self, start: i64, highest: Revision, now: Instant) -> Option<Revision> {
        let known = self.revision.max(highest);
        let after = u64::try_from(start).ok()?.checked_sub(1)?;
        (after <= known.0 && now < self.at + REUSE_MAX).then_some(known)
    }
}

/// The options of a watch, as requested by the client.
pub(super) struct EtcdWatchOptions {
    pub(super) spec: WatchSpec,
    no_put: bool,
    no_delete: bool,
    pub(super) fragment: bool,
    /// Whether the client wants progress notifications while the watch is idle.
    pub(super) progress_notify: bool,
}

impl EtcdWatchOptions {
    /// Parses a create request. `current` is the latest revision. `Err` holds the cancel reason.
    pub(super) fn read(
        create: &WatchCreateRequest,
        current: Revision,
    ) -> Result<EtcdWatchOptions, String> {
        if create.start_revision < 0 {
            return Err(Refusal::Compacted.to_string());
        }
        check::watch(create).map_err(|reason| reason.to_string())?;
        let filters = |filter| create.filters().any(|other| other == filter);
        Ok(EtcdWatchOptions {
            spec: spec(create, current),
            no_put: filters(FilterType::Noput),
            no_delete: filters(FilterType::Nodelete),
            fragment: create.fragment,
            progress_notify: create.progress_notify,
        })
    }

    /// Whether an event passes the watch's filters.
    pub(super) fn passes(&self, event: &Event) -> bool {
        match event.record {
            Some(_) => !self.no_put,
            None => !self.no_delete,
        }
    }
}

/// Returns the start key. An empty key means the smallest key.
fn first(create: &WatchCreateRequest) -> Bytes {
    match create.key.is_empty() {
        true => Bytes::from_static(&[0]),
        false => Bytes::copy_from_slice(&create.key),
    }
}

/// The keys are copied, because a slice would keep the buffer of the whole request alive.
fn spec(create: &WatchCreateRequest, current: Revision) -> WatchSpec {
    let end = match &create.range_end[..] {
        [] => None,
        // An unbounded range.
        [0] => Some(Bytes::new()),
        _ => Some(Bytes::copy_from_slice(&create.range_end)),
    };
    let requested_revision = u64::try_from(create.start_revision).unwrap_or(0);
    let from = match requested_revision {
        0 => current.0 + 1,
        from => from,
    };
    WatchSpec {
        start: first(create),
        end,
        from: Some(Revision(from)),
        // A watch from a future revision needs no history.
        strict: from <= current.0,
        previous: create.prev_kv,
        by_group: false,
        reports_read_ahead: false,
        only_group: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(start_revision: i64) -> Result<(u64, bool), String> {
        let create = WatchCreateRequest {
            key: "a".into(),
            start_revision,
            ..WatchCreateRequest::default()
        };
        let wanted = EtcdWatchOptions::read(&create, Revision(9))?;
        Ok((
            wanted.spec.from.map_or(0, |from| from.0),
            wanted.spec.strict,
        ))
    }

    #[test]
    fn only_resuming_watches_share_an_oracle_response() {
        let (revision, at) = (Revision(9), Instant::now());
        let confirmed = ConfirmedRevision { revision, at };
        for (start, highest, expected) in [
            (1, 5, Some(9)),
            (10, 5, Some(9)),
            (11, 12, Some(12)),
            (11, 5, None),
            (0, 5, None),
            (-1, 5, None),
        ] {
            let reused = confirmed.reuse(start, Revision(highest), at);
            assert_eq!(reused, expected.map(Revision), "{start}");
        }
        assert_eq!(confirmed.reuse(1, revision, at + REUSE_MAX), None);
    }

    #[test]
    fn start_revision_is_resolved() {
        assert_eq!(read(0), Ok((10, false)), "from now on");
        assert_eq!(read(9), Ok((9, true)));
        assert_eq!(read(10), Ok((10, false)));
        assert_eq!(read(99), Ok((99, false)));
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(read(-1), Err(compacted.to_owned()));
    }
}
