//! A scrape of a node's `/metrics`.

use std::collections::{BTreeMap, BTreeSet};

use caucus_metrics::text::ScrapeLine;

use crate::http::Client;

/// One sample of a time series.
#[derive(Debug, Clone, PartialEq)]
pub struct Sample {
    /// The metric name, including any histogram suffix.
    pub name: String,
    /// The label values by label name.
    pub labels: BTreeMap<String, String>,
    /// The sample value.
    pub value: f64,
}

/// All samples from one scrape of a node.
#[derive(Debug, Clone, Default)]
pub struct Scrape {
    /// The metric type of each family that has a `TYPE` line.
    pub kinds: BTreeMap<String, String>,
    /// The families that have a `HELP` line.
    pub helped: BTreeSet<String>,
    /// The samples.
    pub samples: Vec<Sample>,
}

impl Scrape {
    /// Scrapes a node. Panics if the response is not in the Prometheus text format.
    pub fn of(client: &mut Client) -> Scrape {
        let response = client.request("GET", "/metrics", &[], b"");
        let response = response.expect("the node responds");
        assert_eq!(response.status, 200, "{}", response.text());
        let mut scrape = Scrape::default();
        for line in response.text().lines().filter(|line| !line.is_empty()) {
            scrape.take(line);
        }
        scrape
    }

    fn take(&mut self, line: &str) {
        match ScrapeLine::parse(line) {
            Some(ScrapeLine::Type(name, kind)) => {
                self.kinds.insert(name.to_owned(), kind.to_owned());
            }
            Some(ScrapeLine::Help(name, text)) => {
                assert!(!text.is_empty(), "{name} has no help text");
                self.helped.insert(name.to_owned());
            }
            Some(ScrapeLine::Sample(sample)) => self.samples.push(Sample {
                name: sample.name.to_owned(),
                labels: sample
                    .labels()
                    .map(|(name, value)| (name.to_owned(), value.into_owned()))
                    .collect(),
                value: sample.value,
            }),
            Some(ScrapeLine::Comment) | None => panic!("not a sample: {line}"),
        }
    }

    /// Returns the samples named `name` that have all of `labels`.
    pub fn find<'a>(
        &'a self,
        name: &'a str,
        labels: &'a [(&'a str, &'a str)],
    ) -> impl Iterator<Item = &'a Sample> {
        let has = |sample: &Sample| {
            let mut labels = labels.iter();
            labels.all(|(name, value)| sample.labels.get(*name).is_some_and(|found| found == value))
        };
        let samples = self.samples.iter();
        samples.filter(move |sample| sample.name == name && has(sample))
    }

    /// Returns the sum of the matching samples.
    pub fn sum(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        self.find(name, labels).map(|sample| sample.value).sum()
    }
}
