//! Finds paths without reading their values.

use caucus_access::Accessor;
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_ring::Revision;
use caucus_router::{Error, Listing};
use tokio::time::Instant;

use super::path::Path;
use super::point::{ReadPoint, record_at};

/// The number of paths that [`is_only_prefix`] examines, of which some may be deleted.
const PREFIX_PATHS_MAX: usize = 50;

/// A page of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundPaths {
    /// The matching paths that have a value, in order.
    pub paths: Vec<Path>,
    /// The last examined path, if more follow.
    pub next: Option<Path>,
    /// The revision of the read.
    pub revision: Revision,
}

/// Returns up to `limit` paths under a prefix that follow `after` and contain `text`, ignoring case. A search examines
/// one page of keys, so its result can be empty although more paths follow.
pub async fn search(
    accessor: &Accessor,
    prefix: &Path,
    text: &str,
    (after, limit): (Option<&Path>, usize),
    point: ReadPoint,
    deadline: Instant,
) -> Result<FoundPaths, Error> {
    let (start, end) = prefix.span();
    let text = text.to_lowercase();
    let read = |at: Listing| {
        let listing = Listing {
            start: after.map_or(start.clone(), Path::after),
            end: end.clone(),
            // A path has two keys: its value and its metadata.
            limit: match text.is_empty() {
                true => PAGE_KEYS_MAX.min(2 * limit + 1),
                false => PAGE_KEYS_MAX,
            },
            keys_only: true,
            ..at
        };
        read_matches(accessor, prefix, listing, (&text, limit), deadline)
    };
    let spans = [prefix.read_span()];
    point.read(accessor, &spans, deadline, read).await
}

async fn read_matches(
    accessor: &Accessor,
    prefix: &Path,
    mut listing: Listing,
    (text, limit): (&str, usize),
    deadline: Instant,
) -> Result<FoundPaths, Error> {
    let (mut paths, mut examined) = (Vec::new(), None);
    loop {
        let page = accessor.list(&listing, Revision(0), deadline).await?;
        let mut has_more = page.next.is_some();
        for item in &page.items {
            let Some((path, is_meta)) = Path::of_key(prefix.namespace(), &item.key) else {
                continue;
            };
            let shown = path.to_string();
            // A direct write can create a key that no request can name.
            if !path.is_value() || Path::parse(&shown).is_none() {
                continue;
            }
            if !is_meta && shown.to_lowercase().contains(text) {
                if paths.len() == limit {
                    has_more = true;
                    break;
                }
                paths.push(path.clone());
            }
            examined = Some(path);
        }
        match page.next {
            // The client needs a path to continue.
            Some(next) if examined.is_none() => listing.start = next,
            Some(_) | None => {
                return Ok(FoundPaths {
                    paths,
                    next: examined.filter(|_| has_more),
                    revision: page.revision,
                });
            }
        }
    }
}

/// Whether a path has no value although values exist under it, as far as the principal may see.
pub async fn is_only_prefix(
    accessor: &Accessor,
    path: &Path,
    point: ReadPoint,
    deadline: Instant,
) -> Result<bool, Error> {
    let prefix = path.clone().as_prefix();
    // A denied read would be audited.
    if !path.is_value() || !accessor.may_see_key(&prefix.value()) {
        return Ok(false);
    }
    let read = |at: Listing| async move {
        let at = Listing {
            keys_only: true,
            ..at
        };
        record_at(accessor, &path.value(), &at, deadline).await
    };
    let spans = [path.read_span()];
    let (record, _) = point.read(accessor, &spans, deadline, read).await?;
    if record.is_some() {
        return Ok(false);
    }
    let page = (None, PREFIX_PATHS_MAX);
    let found = search(accessor, &prefix, "", page, point, deadline).await?;
    Ok(!found.paths.is_empty())
}
