//! Merges the per-group pages of a listing into one page. Performs no I/O.

use bytes::Bytes;
use caucus_api::range::{prefix_end, successor};
use caucus_api::shard::{Item, Listed};

/// Items in ascending order, and the start of the next page.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Merged {
    /// Keys with their records, and folded prefixes without a record.
    pub(crate) items: Vec<Item>,
    /// The first possible key of the next page, or `None` on the last page.
    pub(crate) next: Option<Bytes>,
}

/// Merges pages that share a start key. A page with `more` set gives no information about keys after its last item, so
/// the merged page ends there at the latest. A prefix folded by several groups appears once.
///
/// Returns `None` if an empty page has `more` set, because pagination would never terminate.
pub(crate) fn merge(pages: Vec<Listed>, limit: usize) -> Option<Merged> {
    let mut certain: Option<Bytes> = None;
    for page in pages.iter().filter(|page| page.more) {
        let last = &page.items.last()?.key;
        if certain.as_ref().is_none_or(|certain| last < certain) {
            certain = Some(last.clone());
        }
    }
    let is_certain = |item: &Item| certain.as_ref().is_none_or(|last| item.key <= *last);
    let mut items: Vec<Item> = Vec::new();
    let mut cut = certain.is_some();
    if pages.len() == 1 {
        items = pages.into_iter().next()?.items;
    } else {
        let all: usize = pages.iter().map(|page| page.items.len()).sum();
        items.reserve(all.min(limit.saturating_add(1)));
        let mut pages: Vec<_> = pages
            .into_iter()
            .map(|page| page.items.into_iter())
            .collect();
        // With few groups, a linear scan of the heads is faster than a heap.
        while items.len() <= limit {
            let heads = pages.iter().enumerate();
            let smallest = heads
                .filter_map(|(index, page)| Some((&page.as_slice().first()?.key, index)))
                .min();
            let Some((_, index)) = smallest else { break };
            let Some(item) = pages[index].next() else {
                break;
            };
            if !is_certain(&item) {
                break;
            }
            let seen = items.last().is_some_and(|last| last.key == item.key);
            if !seen {
                items.push(item);
            }
        }
    }
    if items.len() > limit {
        items.truncate(limit);
        cut = true;
    }
    let next = match items.last() {
        Some(last) if cut => after(last),
        Some(_) | None => None,
    };
    Some(Merged { items, next })
}

/// Returns the first key after an item and all keys folded into it, or `None` if no such key exists.
fn after(item: &Item) -> Option<Bytes> {
    if item.record.is_some() {
        return Some(successor(&item.key));
    }
    prefix_end(&item.key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use caucus_api::shard::Record;

    /// Parses a page: `a b c/` is two keys and a folded prefix, and a trailing `+` sets `more`.
    fn page(text: &str) -> Listed {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let more = words.last() == Some(&"+");
        if more {
            words.pop();
        }
        let items = words
            .into_iter()
            .map(|word| Item {
                key: Bytes::copy_from_slice(word.as_bytes()),
                record: (!word.ends_with('/')).then(Record::default),
            })
            .collect();
        Listed {
            items,
            more,
            ..Listed::default()
        }
    }

    fn check(pages: &[&str], limit: usize, items: &str, next: Option<&str>) {
        let merged = merge(pages.iter().map(|text| page(text)).collect(), limit).unwrap();
        let keys: Vec<_> = merged.items.iter().map(|item| item.key.clone()).collect();
        let expected: Vec<_> = page(items).items.into_iter().map(|i| i.key).collect();
        assert_eq!(keys, expected, "{pages:?} limit {limit}");
        let next = next.map(|next| Bytes::copy_from_slice(next.as_bytes()));
        assert_eq!(merged.next, next, "{pages:?} limit {limit}");
    }

    #[test]
    fn pages_merge_in_order() {
        check(&[], 10, "", None);
        check(&["a c", "b d", ""], 10, "a b c d", None);
        check(&["a c", "b d"], 4, "a b c d", None);
        check(&["a c", "b d"], 3, "a b c", Some("c\0"));
        check(&["a b c"], 2, "a b", Some("b\0"));
        check(&["a b +"], 2, "a b", Some("b\0"));
    }

    #[test]
    fn merged_page_ends_at_the_first_truncated_page() {
        check(&["a b +", "c d"], 10, "a b", Some("b\0"));
        check(&["a e +", "b c +", "d"], 10, "a b c", Some("c\0"));
        assert_eq!(merge(vec![page("+"), page("a")], 10), None);
    }

    #[test]
    fn prefix_folded_by_several_groups_appears_once() {
        check(&["a/ b/", "a/ c"], 10, "a/ b/ c", None);
        check(&["a/ b/", "a/ c"], 2, "a/ b/", Some("b0"));
        check(&["a/ +", "a/ b"], 10, "a/", Some("a0"));
    }
}
