//! Formats quantities with their units.

use indicatif::HumanCount;
use time::OffsetDateTime;

/// Formats a count with a noun that has a regular plural.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    let ending = if count == 1 { "" } else { "s" };
    format!("{} {noun}{ending}", HumanCount(count))
}

pub(crate) fn bytes(mut count: f64) -> String {
    if count < 1024.0 {
        return format!("{count:.0} B");
    }
    for unit in ["KiB", "MiB", "GiB", "TiB"] {
        count /= 1024.0;
        if count < 1023.95 {
            return format!("{count:.1} {unit}");
        }
    }
    format!("{:.1} PiB", count / 1024.0)
}

/// Formats a duration with its two largest units.
pub(crate) fn duration(seconds: u64) -> String {
    let (large, unit, small, small_unit) = match seconds {
        0..60 => return format!("{seconds}s"),
        60..3600 => (seconds / 60, 'm', seconds % 60, 's'),
        3600..86_400 => (seconds / 3600, 'h', seconds / 60 % 60, 'm'),
        _ => (seconds / 86_400, 'd', seconds / 3600 % 24, 'h'),
    };
    match small {
        0 => format!("{large}{unit}"),
        _ => format!("{large}{unit}{small}{small_unit}"),
    }
}

pub(crate) fn latency(ms: f64) -> String {
    match ms {
        ..1.0 => format!("{ms:.2} ms"),
        ..1000.0 => format!("{ms:.1} ms"),
        _ => format!("{:.1} s", ms / 1000.0),
    }
}

/// Formats a rate. A positive rate never appears as zero.
pub(crate) fn rate(per_second: f64) -> String {
    match per_second {
        ..=0.0 => "0".to_owned(),
        ..0.05 => "<0.1".to_owned(),
        ..100.0 => format!("{per_second:.1}"),
        _ => HumanCount(per_second.round() as u64).to_string(),
    }
}

/// Formats a time in UTC, in the form that `--to-time` accepts.
pub(crate) fn timestamp(unix_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp((unix_ms / 1000) as i64).ok();
    let text = time.and_then(|time| {
        time.format(&time::format_description::well_known::Rfc3339)
            .ok()
    });
    text.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_change_at_their_boundaries() {
        assert_eq!(
            [1023.0, 1024.0, 1_048_575.0].map(bytes),
            ["1023 B", "1.0 KiB", "1.0 MiB"]
        );
        assert_eq!(
            [59, 60, 3599, 90_000].map(duration),
            ["59s", "1m", "59m59s", "1d1h"]
        );
        assert_eq!(
            [0.25, 12.0, 1500.0].map(latency),
            ["0.25 ms", "12.0 ms", "1.5 s"]
        );
        assert_eq!(
            [0.0, 0.01, 2.5, 1234.4].map(rate),
            ["0", "<0.1", "2.5", "1,234"]
        );
        assert_eq!(
            [1, 1000].map(|n| counted(n, "key")),
            ["1 key", "1,000 keys"]
        );
        assert_eq!(
            [1999, u64::MAX].map(timestamp),
            ["1970-01-01T00:00:01Z", ""]
        );
    }
}
