//! Lists the names of the objects of one kind.

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::range::prefix_end;
use caucus_ring::Revision;
use caucus_router::Listing;
use tokio::time::Instant;

use crate::topics::{self, Error};
use crate::{Freshness, directory, name_of_segment};

/// The maximum number of keys in the first read of a page, and in each further read.
const FIRST_READ_MAX: usize = 10_000;
const FURTHER_READ_MAX: usize = 1_000;

/// One page of names, in the order of their keys.
#[derive(Debug)]
pub struct NamePage {
    /// The decoded names.
    pub names: Vec<String>,
    /// Whether more names follow.
    pub has_more: bool,
    /// The oldest revision at which a part of the page was read.
    pub revision: Revision,
}

/// Returns up to `limit` names of objects that have keys, starting after the name `after`. Deleted topics are omitted.
pub async fn list(
    accessor: &Accessor,
    kind: &str,
    after: Option<&str>,
    limit: usize,
    freshness: Freshness,
    deadline: Instant,
) -> Result<NamePage, Error> {
    let all: Bytes = format!("/@{kind}/").into();
    let start = match after {
        Some(after) => prefix_end(&directory(kind, after)).unwrap_or_default(),
        None => all.clone(),
    };
    let deleted = match kind {
        "topic" => topics::deleted(accessor, deadline).await?,
        _ => Vec::new(),
    };
    let mut listing = Listing {
        start,
        end: prefix_end(&all).unwrap_or_default(),
        limit: FIRST_READ_MAX.min(limit + 1),
        keys_only: true,
        delimiter: Bytes::from_static(b"/"),
        prefix_length: all.len(),
        ..Listing::default()
    };
    if freshness == Freshness::Serializable {
        let (revision, prefers_local) = freshness.revision(accessor, &all, deadline).await?;
        listing.read_at(accessor.pin(revision));
        listing.prefers_local = prefers_local;
    }
    let name_of = |key: &[u8]| {
        let segment = key.strip_prefix(&all[..])?.strip_suffix(b"/")?;
        let name = name_of_segment(std::str::from_utf8(segment).ok()?)?;
        (!name.is_empty() && !deleted.contains(&name)).then_some(name)
    };
    let (mut names, mut revision) = (Vec::new(), Revision(u64::MAX));
    // Other keys must not fill the page, because the client needs a name to continue.
    loop {
        let page = accessor.list(&listing, Revision(0), deadline).await?;
        revision = revision.min(page.revision);
        names.extend(page.items.iter().filter_map(|item| name_of(&item.key)));
        match page.next {
            Some(next) if names.len() <= limit => listing.start = next,
            Some(_) | None => break,
        }
        listing.limit = FURTHER_READ_MAX;
    }
    let has_more = names.len() > limit;
    names.truncate(limit);
    Ok(NamePage {
        names,
        has_more,
        revision,
    })
}
