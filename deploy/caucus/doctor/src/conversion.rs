//! The progress of the data conversion that follows an upgrade from a release without key-value separation.

use super::finding::Finding;
use super::samples::Samples;

const MIB: f64 = 1_048_576.0;

/// Returns a finding while any leader has data left to convert.
pub(super) fn examine<'a>(nodes: impl Iterator<Item = &'a Samples>) -> Option<Finding> {
    let remaining = nodes.filter_map(|samples| samples.value("caucus_shard_unconverted_bytes"));
    let mib = (remaining.sum::<f64>() / MIB).ceil();
    let progress = format!("in progress: about {mib} MiB remain; the cluster keeps serving");
    (mib > 0.0).then(|| Finding::ok("data conversion", progress))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_data_of_all_leaders_is_reported() {
        let node = |bytes: u64| Samples::read(&format!("caucus_shard_unconverted_bytes {bytes}"));
        let found = examine([node(3 << 20), node(1), Samples::default()].iter());
        assert!(found.unwrap().why.contains("about 4 MiB remain"));
        assert_eq!(examine([node(0)].iter()), None);
    }
}
