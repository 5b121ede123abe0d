//! The times of the revisions in a backup, which its manifest stores.
//!
//! The stored text has one word per time mark, `REVISION[,SECOND[,SPAN]]`. The revision and the last second are
//! differences from the previous mark. `SECOND` defaults to 1, and `SPAN`, the number of earlier seconds that the mark
//! also covers, to 0. A second with writes therefore takes about four bytes.

use std::fmt::Write as _;

use caucus_api::placement::TimeMark;
use serde::{Deserialize, Serialize};

use crate::{BackupSource, Error, Manifest};

/// The time marks of an incremental backup's revisions, or the one mark of a full backup's revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct BackupTimes(String);

impl BackupTimes {
    /// Reads the times of a backup. Returns `None` if the source records none.
    pub(crate) async fn read(
        source: &dyn BackupSource,
        backup: &Manifest,
    ) -> Result<Option<BackupTimes>, Error> {
        let mut after = backup.after.unwrap_or(backup.revision.saturating_sub(1));
        let mut marks = Vec::new();
        while after < backup.revision {
            let page = source.time_marks(after).await.map_err(Error::Cluster)?;
            if page.first().is_none_or(|first| first.revision <= after) {
                return Ok(None);
            }
            for mark in page {
                if after < backup.revision {
                    after = mark.revision.min(backup.revision);
                    marks.push(TimeMark {
                        revision: after,
                        ..mark
                    });
                }
            }
        }
        Ok(Some(BackupTimes::encode(&marks)))
    }

    fn encode(marks: &[TimeMark]) -> BackupTimes {
        let (mut text, mut previous) = (String::new(), TimeMark::default());
        for mark in marks {
            // The source may revise its times between two pages.
            let until_s = mark.until_s.max(previous.until_s);
            let revisions = mark.revision.saturating_sub(previous.revision);
            _ = match (
                until_s - previous.until_s,
                until_s.saturating_sub(mark.since_s),
            ) {
                (1, 0) => write!(text, "{revisions} "),
                (seconds, 0) => write!(text, "{revisions},{seconds} "),
                (seconds, span) => write!(text, "{revisions},{seconds},{span} "),
            };
            previous = TimeMark { until_s, ..*mark };
        }
        text.pop();
        BackupTimes(text)
    }

    /// Returns the marks in revision order.
    pub(crate) fn marks(&self) -> impl Iterator<Item = TimeMark> {
        decode(&self.0).flatten()
    }
}

/// Decodes the marks. A malformed word yields `None`.
fn decode(text: &str) -> impl Iterator<Item = Option<TimeMark>> {
    let mut mark = TimeMark::default();
    text.split_ascii_whitespace().map(move |word| {
        let mut numbers = word.splitn(3, ',').map(|number| number.parse::<u64>().ok());
        mark.revision = mark.revision.checked_add(numbers.next()??)?;
        mark.until_s = mark
            .until_s
            .checked_add(numbers.next().unwrap_or(Some(1))?)?;
        mark.since_s = mark
            .until_s
            .checked_sub(numbers.next().unwrap_or(Some(0))?)?;
        Some(mark)
    })
}

impl TryFrom<String> for BackupTimes {
    type Error = &'static str;

    fn try_from(text: String) -> Result<BackupTimes, &'static str> {
        let is_valid = decode(&text).all(|mark| mark.is_some());
        is_valid
            .then_some(BackupTimes(text))
            .ok_or("the revision times are malformed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_text_is_pinned() {
        let mark = |(revision, since_s, until_s)| TimeMark {
            revision,
            since_s,
            until_s,
        };
        let marks = [(5, 0, 100), (17, 101, 101), (18, 110, 110), (30, 120, 179)].map(mark);
        let times = BackupTimes::try_from("5,100,100 12 1,9 12,69,59".to_owned()).unwrap();
        assert_eq!(BackupTimes::encode(&marks), times);
        assert_eq!(Vec::from_iter(times.marks()), marks);
        for text in ["x", "1,", "1,1,2", "1,1,0,0", "18446744073709551615 1"] {
            assert!(BackupTimes::try_from(text.to_owned()).is_err(), "{text}");
        }
    }
}
