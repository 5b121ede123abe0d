//! Reads and watches all services at once, as a sequence of changes. The caller keeps only the fields that it needs.

use std::collections::HashMap;

use bytes::Bytes;
use caucus_access::{Accessor, Watches};
use caucus_api::registry::PREFIX;
use caucus_api::shard::Record;
use caucus_ring::Revision;
use caucus_router::watch::{WatchSpec, WatchUpdate};
use caucus_router::{Error, Listing};
use tokio::time::Instant;

use super::{Health, Instance, InstanceOptions, KIND, Status};
use crate::mirror::{ended, prefix_range};
use crate::place::name_of_segment;
use crate::{Freshness, directory};

const PAGE_KEYS: usize = 2000;

/// A change to the registration or to the health of an instance.
#[derive(Debug, Clone, PartialEq)]
pub struct RegistryChange {
    /// The service name.
    pub service: String,
    /// The instance ID.
    pub id: String,
    /// The new state.
    pub update: InstanceUpdate,
}

/// The part of an instance that has changed.
#[derive(Debug, Clone, PartialEq)]
pub enum InstanceUpdate {
    /// The registration with default options, or `None` if it is deleted or unreadable.
    Registration(Option<Instance>),
    /// The status. An instance is critical until its first update of this kind.
    Status(Status),
    /// The options, which are the default until the first update of this kind.
    Options(InstanceOptions),
}

impl RegistryChange {
    fn parse(key: &[u8], record: Option<&Record>) -> Option<RegistryChange> {
        let (service, kind, id) = parse_key(key)?;
        let update = match kind {
            "e" => InstanceUpdate::Options(record.map(InstanceOptions::read).unwrap_or_default()),
            "i" => InstanceUpdate::Registration(record.and_then(Instance::read)),
            "h" => {
                let health = record.and_then(Health::read);
                InstanceUpdate::Status(health.map_or(Status::Critical, |health| health.status))
            }
            _ => return None,
        };
        Some(RegistryChange {
            service,
            id: id.to_owned(),
            update,
        })
    }
}

/// Returns the service name, the kind of record and the instance ID of a key.
pub(super) fn parse_key(key: &[u8]) -> Option<(String, &str, &str)> {
    let path = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
    let (service, rest) = path.split_once('/')?;
    let (kind, id) = rest.split_once('/')?;
    Some((name_of_segment(service)?, kind, id))
}

/// Returns the key range of one service, or of all services.
pub fn key_range(service: Option<&str>) -> (Bytes, Bytes) {
    let start = service.map_or(PREFIX.into(), |service| directory(KIND, service));
    prefix_range(&start)
}

/// A paginated snapshot of the registry. Services do not interleave, and the options and statuses of a service
/// precede its registrations.
pub struct RegistryScan<'a> {
    accessor: &'a Accessor,
    revision: Revision,
    /// The request for the next page, if there is one.
    listing: Option<Listing>,
    is_first_page: bool,
}

impl<'a> RegistryScan<'a> {
    /// Starts a scan of one service, or of all services, at the latest revision.
    pub async fn latest(
        accessor: &'a Accessor,
        service: Option<&str>,
        deadline: Instant,
    ) -> Result<Self, Error> {
        Self::open(accessor, service, Freshness::Latest, deadline).await
    }

    /// Starts a scan of all services that needs no quorum, and may therefore be stale.
    pub async fn serializable(accessor: &'a Accessor, deadline: Instant) -> Result<Self, Error> {
        Self::open(accessor, None, Freshness::Serializable, deadline).await
    }

    /// Starts a scan of one service, or of all services.
    pub async fn open(
        accessor: &'a Accessor,
        service: Option<&str>,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let (start, end) = key_range(service);
        let (revision, prefers_local) = freshness.revision(accessor, &start, deadline).await?;
        let listing = Listing {
            start,
            end,
            limit: PAGE_KEYS,
            revision: Some(revision),
            pin: Some(accessor.pin(revision)),
            prefers_local,
            ..Listing::default()
        };
        Ok(RegistryScan {
            accessor,
            revision,
            listing: Some(listing),
            is_first_page: true,
        })
    }

    /// Returns the revision of the snapshot, which is final after the first page.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the next page, or `None` after the last one.
    pub async fn next(&mut self, deadline: Instant) -> Result<Option<Vec<RegistryChange>>, Error> {
        let Some(listing) = &mut self.listing else {
            return Ok(None);
        };
        let page = match self.is_first_page {
            true => self.accessor.list_first(listing, deadline).await?,
            false => self.accessor.list(listing, Revision(0), deadline).await?,
        };
        (self.revision, self.is_first_page) = (page.revision, false);
        match page.next {
            Some(next) => listing.start = next,
            None => self.listing = None,
        }
        let items = page.items.iter();
        let changes =
            items.filter_map(|item| RegistryChange::parse(&item.key, item.record.as_ref()));
        Ok(Some(changes.collect()))
    }

    /// Passes each instance to `visit`, with its service name, its ID and its status. An error ends the scan.
    pub async fn for_each_instance<E: From<Error>>(
        mut self,
        deadline: Instant,
        mut visit: impl FnMut((String, String), &Instance, Status) -> Result<(), E>,
    ) -> Result<(), E> {
        // Each status and each set of options waits here for the registration of its instance.
        let (mut statuses, mut options) = (HashMap::new(), HashMap::new());
        while let Some(page) = self.next(deadline).await? {
            for change in page {
                let name = (change.service, change.id);
                match change.update {
                    InstanceUpdate::Status(status) => _ = statuses.insert(name, status),
                    InstanceUpdate::Options(found) => _ = options.insert(name, found),
                    InstanceUpdate::Registration(None) => {}
                    InstanceUpdate::Registration(Some(mut instance)) => {
                        instance.options = options.remove(&name).unwrap_or_default();
                        let status = statuses.remove(&name).unwrap_or(Status::Critical);
                        visit(name, &instance, status)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// A watch on all services. Changes are ordered per group, so an unavailable group delays only its own services.
pub struct RegistryWatch(Watches);

impl RegistryWatch {
    /// Starts watching the changes after a revision.
    pub async fn open(
        accessor: &Accessor,
        after: Revision,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let (start, end) = key_range(None);
        let spec = WatchSpec {
            start,
            end: Some(end),
            from: Some(Revision(after.0 + 1)),
            by_group: true,
            ..WatchSpec::default()
        };
        let mut watches = accessor.watches();
        watches.open(0, &spec, deadline).await?;
        Ok(RegistryWatch(watches))
    }

    /// Returns the next changes. An error ends the watch. Cancel safe.
    pub async fn next(&mut self) -> Result<Vec<RegistryChange>, Error> {
        match self.0.next().await.update {
            WatchUpdate::Events { events, .. } => Ok(events
                .iter()
                .filter_map(|event| RegistryChange::parse(&event.key, event.record.as_ref()))
                .collect()),
            WatchUpdate::Ended(end) => Err(ended(end)),
        }
    }
}
