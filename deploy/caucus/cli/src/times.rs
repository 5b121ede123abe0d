//! The syntax of the durations and times that all commands accept.

use std::fmt;
use std::time::Duration;

use time::OffsetDateTime;
use time::format_description::well_known::{Iso8601, Rfc2822, Rfc3339};

use crate::clock::unix_ms;

const NOT_A_DURATION: &str =
    "expected a duration such as 90s, 1h30m or 7d; the units are ms, s, m, h, d and w";
const NOT_A_TIME: &str = "a time must have the form 2026-12-21T09:30:00Z or '2026-12-21 17:30 +0800', with its \
                          zone; or @UNIX_SECONDS; or '10m ago'";

/// A longer wait is shortened to this one, so that its deadline cannot overflow.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// The names of each unit, and its length in milliseconds. `M` is absent, because some tools read it as a month.
const UNITS: [(&str, u64); 6] = [
    ("ms", 1),
    ("s S sec secs second seconds", 1000),
    ("m min mins minute minutes", 60_000),
    ("h H hr hrs hour hours", 3_600_000),
    ("d D day days", 86_400_000),
    ("w W week weeks", 604_800_000),
];

/// Parses a duration such as `500ms`, `1.5h` or `1h30m`. A plain number is a number of seconds.
pub fn duration(text: &str) -> Result<Duration, &'static str> {
    Ok(unlimited(text)?.min(FOREVER))
}

fn unlimited(text: &str) -> Result<Duration, &'static str> {
    let text = text.trim();
    let parsed = match (text.parse::<u64>(), text.parse::<f64>()) {
        (Ok(whole), _) => Some(Duration::from_secs(whole)),
        (_, Ok(seconds)) => Duration::try_from_secs_f64(seconds).ok(),
        _ => sum_of_parts(text.strip_prefix('+').unwrap_or(text)),
    };
    parsed.ok_or(NOT_A_DURATION)
}

fn sum_of_parts(mut text: &str) -> Option<Duration> {
    let mut sum = Duration::ZERO;
    loop {
        let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let rest = rest.trim_start();
        text = rest.trim_start_matches(char::is_alphabetic);
        let unit = &rest[..rest.len() - text.len()];
        let (_, unit_ms) = UNITS
            .iter()
            .find(|(names, _)| names.split(' ').any(|name| name == unit))?;
        let part = match number.parse::<u64>() {
            Ok(count) => count.checked_mul(*unit_ms).map(Duration::from_millis),
            Err(_) => {
                let ms = (number.parse::<f64>().ok()? * *unit_ms as f64).round();
                (ms < u64::MAX as f64).then(|| Duration::from_millis(ms as u64))
            }
        };
        sum = sum.checked_add(part?)?;
        text = text.trim_start();
        if text.is_empty() {
            return Some(sum);
        }
    }
}

/// Parses a [`duration`] that is not zero.
pub fn positive(text: &str) -> Result<Duration, &'static str> {
    let parsed = Some(duration(text)?).filter(|parsed| !parsed.is_zero());
    parsed.ok_or("the duration must be greater than 0")
}

/// Parses a [`duration`] for a setting that counts whole seconds.
pub fn seconds(text: &str) -> Result<u64, &'static str> {
    let parsed = unlimited(text)?;
    let whole = (parsed.subsec_nanos() == 0).then_some(parsed.as_secs());
    whole.ok_or("the duration must be a whole number of seconds")
}

/// Like [`seconds`], without zero.
pub fn positive_seconds(text: &str) -> Result<u64, &'static str> {
    positive(text).and_then(|_| seconds(text))
}

/// Like [`seconds`], for a span of history. The unit is mandatory, because the number could mean hours or revisions.
pub(crate) fn age(text: &str) -> Result<u64, &'static str> {
    match text.trim().parse::<f64>() {
        Ok(_) => Err("this duration requires a unit, as in 90s, 1h30m or 7d"),
        Err(_) => seconds(text),
    }
}

/// Like [`age`], but a plain number is a number of whole days.
pub(crate) fn age_or_days(text: &str) -> Result<u64, &'static str> {
    match text.trim().parse::<u64>() {
        Ok(days) => Ok(days.saturating_mul(86_400)),
        Err(_) => age(text),
    }
}

/// Parses a time, or an [`age`] that counts back from now, as Unix milliseconds.
pub(crate) fn since_ms(text: &str) -> Result<u64, String> {
    match (age(text), TimeArgument::parse(text)) {
        (Ok(seconds), _) => Ok(unix_ms().saturating_sub(seconds.saturating_mul(1000))),
        (_, Ok(time)) => Ok(time.first_ms()),
        (Err(no_age), Err(no_time)) => Err(format!("{no_age}; {no_time}")),
    }
}

/// A time from the command line, which displays in RFC 3339. A time without a fraction covers its whole second.
#[derive(Debug, Clone)]
pub(crate) struct TimeArgument {
    time: OffsetDateTime,
    text: String,
    /// The seconds before now, if the time is relative.
    pub(crate) ago_s: Option<u64>,
}

impl TimeArgument {
    /// Parses a time that states its zone, a Unix time, or a duration before now.
    pub(crate) fn parse(text: &str) -> Result<TimeArgument, &'static str> {
        TimeArgument::parse_at(text.trim(), unix_ms() / 1000).ok_or(NOT_A_TIME)
    }

    fn parse_at(text: &str, now_s: u64) -> Option<TimeArgument> {
        let of_unix =
            |second: u64| OffsetDateTime::from_unix_timestamp(second.try_into().ok()?).ok();
        let (time, has_fraction) = match (text.strip_prefix('@'), text.strip_suffix("ago")) {
            (Some(second), _) => (of_unix(second.parse().ok()?)?, false),
            (None, Some(span)) => (of_unix(now_s.checked_sub(age(span).ok()?)?)?, false),
            (None, None) => (
                calendar_time(text)?,
                text.starts_with(char::is_numeric) && text.contains(['.', ',']),
            ),
        };
        let ago_s = text.strip_suffix("ago").and_then(|span| age(span).ok());
        let mut text = time.format(&Rfc3339).ok()?;
        if has_fraction && !text.contains('.') {
            text.insert_str("2026-12-21T09:30:00".len(), ".0");
        }
        Some(TimeArgument { time, text, ago_s })
    }

    fn first_ms(&self) -> u64 {
        (self.time.unix_timestamp_nanos() / 1_000_000).max(0) as u64
    }

    /// Returns the last Unix millisecond that the time covers.
    pub(crate) fn last_ms(&self) -> u64 {
        self.first_ms() + if self.text.contains('.') { 0 } else { 999 }
    }
}

impl fmt::Display for TimeArgument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses the formats of `date`, Git, Go and SQL. A zone name other than UTC is ambiguous, and is never interpreted.
fn calendar_time(text: &str) -> Option<OffsetDateTime> {
    let words = normalized_words(text)?;
    let is_offset = |word: &str| word.starts_with(['+', '-']);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [_, month, day, clock, zone, year]
        | [_, month, day, clock, year, zone]
        | [.., day, month, year, clock, zone]
            if is_offset(zone) && clock.contains(':') =>
        {
            // The locale decides whether the day precedes the month.
            let date = match month.starts_with(char::is_numeric) {
                true => format!("{month} {day} {year}"),
                false => format!("{day} {month} {year}"),
            };
            // `date` prints `+08` for a zone without a name.
            let minutes = if zone.len() == 3 { "00" } else { "" };
            OffsetDateTime::parse(&format!("{date} {clock} {zone}{minutes}"), &Rfc2822).ok()
        }
        [date, clock, zone] if is_offset(zone) => iso_time(format!("{date}T{clock}{zone}")),
        [date, clock, zone, name]
            if is_offset(zone) && (!is_offset(name) || zone.starts_with(name)) =>
        {
            iso_time(format!("{date}T{clock}{zone}"))
        }
        [time, zone] if is_offset(zone) => iso_time(format!("{time}{zone}")),
        [date, clock] => iso_time(format!("{date}T{clock}")),
        [time] => iso_time(time.to_owned()),
        _ => None,
    }
}

/// Splits a time into words, with UTC as an offset and with a 24-hour clock.
fn normalized_words(text: &str) -> Option<Vec<String>> {
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match word {
            "UTC" | "utc" | "GMT" | "Z" => words.push("+0000".to_owned()),
            "AM" | "am" | "PM" | "pm" => {
                let clock = words.pop()?;
                let (hour, rest) = clock.split_once(':')?;
                let hour = hour.parse::<u8>().ok().filter(|it| (1..=12).contains(it))?;
                let hour = hour % 12 + if word.starts_with(['P', 'p']) { 12 } else { 0 };
                words.push(format!("{hour:02}:{rest}"));
            }
            word => words.push(word.to_owned()),
        }
    }
    Some(words)
}

fn iso_time(text: String) -> Option<OffsetDateTime> {
    let mut text = text.replace(',', ".");
    // ISO 8601 does not allow the offset `+0800` after a clock time with colons.
    if text.contains(':')
        && let [
            ..,
            b'+' | b'-',
            b'0'..=b'9',
            b'0'..=b'9',
            b'0'..=b'9',
            b'0'..=b'9',
        ] = text.as_bytes()
    {
        text.insert(text.len() - 2, ':');
    }
    let time = OffsetDateTime::parse(&text, &Rfc3339);
    time.or_else(|_| OffsetDateTime::parse(&text, &Iso8601::PARSING))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::units;

    #[test]
    fn durations_have_one_syntax() {
        for (text, ms) in [
            ("8", 8000),
            ("0.25", 250),
            ("1e3", 1_000_000),
            ("+5s", 5000),
            ("500ms", 500),
            ("1h30m", 5_400_000),
            ("1h 30m", 5_400_000),
            ("1.1h", 3_960_000),
            ("168h0m0s", 604_800_000),
            ("1w", 604_800_000),
            ("2 days", 172_800_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in
            "|h|-1|-1h|1h30|1 5s|1,5h|1..5h|1M|1y|1:30|inf|NaN|999999999999999999d".split('|')
        {
            assert_eq!(duration(text), Err(NOT_A_DURATION), "{text}");
        }
        for printed in [0, 59, 3599, 5400, 90_000] {
            assert_eq!(age(&units::duration(printed)), Ok(printed));
        }
        assert_eq!(["7", "7d", "168h"].map(age_or_days), [Ok(604_800); 3]);
        assert_eq!(duration(&u64::MAX.to_string()), Ok(FOREVER));
        assert_eq!(seconds(&u64::MAX.to_string()), Ok(u64::MAX));
        assert!(
            seconds("1500ms").is_err() && positive_seconds("0s").is_err() && age("12").is_err()
        );
    }

    #[test]
    fn a_time_must_state_its_zone() {
        const SECOND: u64 = 1_798_511_340;
        let parse = |text| TimeArgument::parse_at(text, SECOND + 600);
        for text in [
            "2026-12-29T02:29:00Z",
            "2026-12-29t02:29:00z",
            "2026-12-29T10:29:00+0800",
            "2026-12-28T21:29:00-0500",
            "2026-12-29T10:29+08:00",
            "2026-12-29 10:29:00+08",
            "2026-12-29 10:29 +0800",
            "2026-12-29 10:29:00 +0800 CST",
            "2026-12-29 02:29:00 UTC",
            "20261229T022900Z",
            "Tue, 29 Dec 2026 10:29:00 +0800",
            "Tue Dec 29 02:29:00 UTC 2026",
            "Tue Dec 29 10:29:00 2026 +0800",
            "Tue Dec 29 02:29:00 AM UTC 2026",
            "Mon 28 Dec 2026 09:29:00 PM -0500",
            "Tue Dec 29 12:29:00 PM +10 2026",
            "Tue Dec 29 12:29:00 AM -02 2026",
            "Tue 29 Dec 02:29:00 UTC 2026",
            "@1798511340",
            "10m ago",
        ] {
            let time = parse(text).expect(text);
            assert_eq!(time.last_ms(), SECOND * 1000 + 999, "{text}");
            let sent = OffsetDateTime::parse(&time.to_string(), &Rfc3339).unwrap();
            assert_eq!(sent.unix_timestamp(), SECOND as i64, "{text}");
        }
        for (text, ms) in [
            ("2026-12-29T02:29:00.000Z", 0),
            ("2026-12-29T10:29:00,25+08:00", 250),
        ] {
            assert_eq!(parse(text).unwrap().last_ms(), SECOND * 1000 + ms);
        }
        for text in [
            "2026-12-29",
            "2026-12-29 10:29:00",
            "2026-12-29 10:29:00 CST",
            "Tue, 29 Dec 2026 10:29:00 CST",
            "01/02/2026 10:29 UTC",
            "Tue Dec 29 14:29:00 AM UTC 2026",
            "2026-12-29 10:29 UTC +8",
            "1798511340",
            "@1798511340000",
            "10 ago",
        ] {
            assert!(parse(text).is_none(), "{text}");
        }
        assert_eq!(since_ms("@1798511340"), Ok(SECOND * 1000));
    }

    #[test]
    fn fuzz_durations_and_times() {
        let seeds = [
            "1h30.5m",
            "8",
            "10m ago",
            "2026-12-29 10:29:00.5 +0800",
            "Tue Dec 29 02:29:00 UTC 2026",
        ];
        caucus_fuzz::Fuzzer::new(seeds)
            .run_text(|text| duration(text).is_ok() | since_ms(text).is_ok());
    }
}
