//! A client's wishes for a watch.

use bytes::Bytes;
use caucus_etcd::etcdserverpb::WatchCreateRequest;
use caucus_etcd::etcdserverpb::watch_create_request::FilterType;
use caucus_etcd::{CancelReason, Refusal};
use caucus_ring::Revision;
use caucus_router::watch::{Event, WatchSpec};

/// A watch as its client wants it.
pub(super) struct Wanted {
    pub(super) spec: WatchSpec,
    no_put: bool,
    no_delete: bool,
    pub(super) fragment: bool,
    /// It wants to hear how far it has got when nothing happens.
    pub(super) progress_notify: bool,
}

impl Wanted {
    /// Reads a request; `current`: the newest revision. `Err`: why there is no such watch.
    pub(super) fn read(create: &WatchCreateRequest, current: Revision) -> Result<Wanted, String> {
        if create.start_revision < 0 {
            return Err(Refusal::Compacted.to_string());
        }
        if is_empty(create) {
            return Err(CancelReason::EmptyRange.to_string());
        }
        let filters = |filter| create.filters().any(|other| other == filter);
        Ok(Wanted {
            spec: spec(create, current),
            no_put: filters(FilterType::Noput),
            no_delete: filters(FilterType::Nodelete),
            fragment: create.fragment,
            progress_notify: create.progress_notify,
        })
    }

    /// Whether an event passes its filters.
    pub(super) fn passes(&self, event: &Event) -> bool {
        match event.record {
            Some(_) => !self.no_put,
            None => !self.no_delete,
        }
    }
}

/// A range that ends where it starts, or before.
fn is_empty(create: &WatchCreateRequest) -> bool {
    let end = &create.range_end;
    !end.is_empty() && end[..] != [0] && first(create) >= *end
}

/// Without a key: the smallest.
fn first(create: &WatchCreateRequest) -> Bytes {
    match create.key.is_empty() {
        true => Bytes::from_static(&[0]),
        false => create.key.clone(),
    }
}

fn spec(create: &WatchCreateRequest, current: Revision) -> WatchSpec {
    let end = match &create.range_end[..] {
        [] => None,
        // From the key on.
        [0] => Some(Bytes::new()),
        _ => Some(create.range_end.clone()),
    };
    let asked = u64::try_from(create.start_revision).unwrap_or(0);
    let from = match asked {
        0 => current.0 + 1,
        from => from,
    };
    WatchSpec {
        start: first(create),
        end,
        from: Some(Revision(from)),
        // What comes later than all that there is needs no past.
        strict: from <= current.0,
        previous: create.prev_kv,
        by_group: false,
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
        let wanted = Wanted::read(&create, Revision(9))?;
        Ok((
            wanted.spec.from.map_or(0, |from| from.0),
            wanted.spec.strict,
        ))
    }

    #[test]
    fn the_first_revision() {
        assert_eq!(read(0), Ok((10, false)), "from now on");
        assert_eq!(read(9), Ok((9, true)));
        assert_eq!(read(10), Ok((10, false)));
        assert_eq!(read(99), Ok((99, false)));
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(read(-1), Err(compacted.to_owned()));
    }
}
