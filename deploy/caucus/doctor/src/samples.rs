//! The samples of one scrape of a node's `/metrics`.

/// One sample, with its labels as raw text.
#[derive(Debug)]
struct Sample {
    name: String,
    labels: String,
    value: f64,
}

/// All samples of a scrape.
#[derive(Debug, Default)]
pub(super) struct Samples(Vec<Sample>);

impl Samples {
    /// Parses the Prometheus text format, and skips malformed lines.
    pub(super) fn read(text: &str) -> Samples {
        let samples = caucus_metrics::text::samples(text).map(|sample| Sample {
            name: sample.name.to_owned(),
            labels: sample.label_text.to_owned(),
            value: sample.value,
        });
        Samples(samples.collect())
    }

    /// Returns the value of a metric without labels, if it exists.
    pub(super) fn value(&self, name: &str) -> Option<f64> {
        let sample = self.0.iter().find(|sample| sample.name == name);
        sample.map(|sample| sample.value)
    }

    /// Returns the labels and the value of each series of a metric.
    pub(super) fn series(&self, name: &str) -> impl Iterator<Item = (&str, f64)> {
        let samples = self.0.iter().filter(move |sample| sample.name == name);
        samples.map(|sample| (&*sample.labels, sample.value))
    }

    /// Returns the sum of all series of a metric whose labels match.
    pub(super) fn sum(&self, name: &str, is_wanted: impl Fn(&str) -> bool) -> f64 {
        let samples = self.0.iter().filter(|sample| sample.name == name);
        let wanted = samples.filter(|sample| is_wanted(&sample.labels));
        wanted.map(|sample| sample.value).sum()
    }
}

/// Two scrapes of a node, some time apart.
#[derive(Debug, Default)]
pub(super) struct ScrapePair {
    pub(super) before: Samples,
    pub(super) now: Samples,
}

impl ScrapePair {
    /// Returns the increase of a counter, allowing for a reset by a restart.
    pub(super) fn rise(&self, name: &str, is_wanted: impl Fn(&str) -> bool) -> f64 {
        let now = self.now.sum(name, &is_wanted);
        let before = self.before.sum(name, &is_wanted);
        if now < before { now } else { now - before }
    }

    /// Returns the number of a histogram's observations above a bucket bound, and the total number.
    pub(super) fn above(
        &self,
        histogram: &str,
        bound: f64,
        is_wanted: impl Fn(&str) -> bool,
    ) -> (f64, f64) {
        let bound = format!("le=\"{bound}\"");
        let within = |labels: &str| is_wanted(labels) && labels.ends_with(&bound);
        let within = self.rise(&format!("{histogram}_bucket"), within);
        let all = self.rise(&format!("{histogram}_count"), is_wanted);
        ((all - within).max(0.0), all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "# TYPE a_seconds histogram\n\
        a_seconds_bucket{route=\"/v1/kv/{key}\",le=\"0.5\"} 4\n\
        a_seconds_bucket{route=\"/v1/kv/{key}\",le=\"+Inf\"} 5\n\
        a_seconds_count{route=\"/v1/kv/{key}\"} 5\n\
        b 7\n";
    const NOW: &str = "a_seconds_bucket{route=\"/v1/kv/{key}\",le=\"0.5\"} 10\n\
        a_seconds_bucket{route=\"/v1/kv/{key}\",le=\"+Inf\"} 13\n\
        a_seconds_count{route=\"/v1/kv/{key}\"} 13\n\
        a_seconds_count{route=\"/readyz\"} 100\n\
        b 3\n";

    #[test]
    fn increases_are_computed_between_two_scrapes() {
        let span = ScrapePair {
            before: Samples::read(BEFORE),
            now: Samples::read(NOW),
        };
        let keys = |labels: &str| labels.contains("/v1/kv");
        assert_eq!(span.above("a_seconds", 0.5, keys), (2.0, 8.0));
        assert_eq!(span.now.value("b"), Some(3.0));
        assert_eq!(span.now.value("c"), None);
        // The counter was reset by a restart.
        assert_eq!(span.rise("b", |_| true), 3.0);
    }
}
