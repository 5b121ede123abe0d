//! A parser of the Prometheus text format, version 0.0.4. The results borrow from the input.

use std::borrow::Cow;

const BLANKS: [char; 2] = [' ', '\t'];

/// One line of a scrape.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ScrapeLine<'a> {
    /// The name of a metric family, and its help text with the escapes unchanged.
    Help(&'a str, &'a str),
    /// The name of a metric family, and its type.
    Type(&'a str, &'a str),
    /// A sample.
    Sample(TextSample<'a>),
    /// Any other comment, or a blank line.
    Comment,
}

impl<'a> ScrapeLine<'a> {
    /// Parses a line without its terminator. A malformed line yields `None`.
    pub fn parse(line: &'a str) -> Option<Self> {
        let line = line.trim_matches(BLANKS);
        if line.is_empty() {
            return Some(Self::Comment);
        }
        let Some(comment) = line.strip_prefix('#') else {
            return TextSample::parse(line).map(Self::Sample);
        };
        let (keyword, rest) = split_word(comment);
        let (family, text) = split_word(rest);
        match keyword {
            "HELP" => (!family.is_empty()).then_some(Self::Help(family, text)),
            "TYPE" => (!text.is_empty()).then_some(Self::Type(family, text)),
            _ => Some(Self::Comment),
        }
    }
}

/// One sample of a time series, without its timestamp.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TextSample<'a> {
    /// The metric name, including any histogram suffix.
    pub name: &'a str,
    /// The text between the braces.
    pub label_text: &'a str,
    /// The value.
    pub value: f64,
    /// The value as written, which is exact for integers above 2^53 too.
    pub value_text: &'a str,
}

impl<'a> TextSample<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (name, mut rest) = split_name(line)?;
        let mut label_text = "";
        if let Some(inner) = strip_symbol(rest, '{') {
            rest = inner;
            while let Some((_, _, after)) = split_label(rest) {
                rest = after;
            }
            label_text = &inner[..inner.len() - rest.len()];
            rest = strip_symbol(rest, '}')?;
        } else {
            rest = rest.strip_prefix(BLANKS)?;
        }
        let (value_text, timestamp) = split_word(rest);
        if !timestamp.is_empty() && timestamp.parse::<i64>().is_err() {
            return None;
        }
        Some(Self {
            name,
            label_text,
            value: value_text.parse().ok()?,
            value_text,
        })
    }

    /// Returns the name and the value of each label, with the escapes unchanged.
    pub fn escaped_labels(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let mut rest = self.label_text;
        std::iter::from_fn(move || {
            let (name, value, after) = split_label(rest)?;
            rest = after;
            Some((name, value))
        })
    }

    /// Returns the name and the decoded value of each label.
    pub fn labels(self) -> impl Iterator<Item = (&'a str, Cow<'a, str>)> {
        self.escaped_labels()
            .map(|(name, value)| (name, unescape(value)))
    }
}

/// Returns the samples of a scrape, and skips malformed lines.
pub fn samples(text: &str) -> impl Iterator<Item = TextSample<'_>> {
    text.lines()
        .filter_map(|line| match ScrapeLine::parse(line)? {
            ScrapeLine::Sample(sample) => Some(sample),
            _ => None,
        })
}

/// Returns the sum of the samples named `name` that have all of `labels`, or `None` if no sample matches.
pub fn sum(text: &str, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
    text.lines()
        // Most lines need no parsing.
        .filter(|line| line.trim_start().starts_with(name))
        .flat_map(samples)
        .filter(|sample| sample.name == name)
        .filter(|sample| {
            labels.iter().all(|wanted| {
                sample
                    .labels()
                    .any(|(label, value)| label == wanted.0 && value == wanted.1)
            })
        })
        .map(|sample| sample.value)
        .reduce(|sum, value| sum + value)
}

fn strip_symbol(text: &str, symbol: char) -> Option<&str> {
    text.trim_start_matches(BLANKS).strip_prefix(symbol)
}

fn split_word(text: &str) -> (&str, &str) {
    let text = text.trim_start_matches(BLANKS);
    let (word, rest) = text.split_once(BLANKS).unwrap_or((text, ""));
    (word, rest.trim_start_matches(BLANKS))
}

fn split_name(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start_matches(BLANKS);
    let end = text.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == ':'))?;
    let (name, rest) = text.split_at(end);
    name.starts_with(|c: char| !c.is_ascii_digit())
        .then_some((name, rest))
}

/// Returns the name and the escaped value of the first label, and the text after its comma.
fn split_label(text: &str) -> Option<(&str, &str, &str)> {
    let (name, rest) = split_name(text)?;
    let quoted = strip_symbol(strip_symbol(rest, '=')?, '"')?;
    let mut is_escaped = false;
    let end = quoted.bytes().position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    })?;
    let rest = quoted[end + 1..].trim_start_matches(BLANKS);
    let is_last = rest.is_empty() || rest.starts_with('}');
    let rest = if is_last {
        rest
    } else {
        rest.strip_prefix(',')?
    };
    Some((name, &quoted[..end], rest))
}

/// Decodes the escapes of a backslash, a quote and a line feed. Any other backslash is literal.
fn unescape(value: &str) -> Cow<'_, str> {
    if !value.contains('\\') {
        return Cow::Borrowed(value);
    }
    let parts = value.split("\\\\");
    let parts = parts.map(|part| part.replace("\\n", "\n").replace("\\\"", "\""));
    Cow::Owned(Vec::from_iter(parts).join("\\"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(line: &str) -> TextSample<'_> {
        samples(line).next().expect("the line is a sample")
    }

    fn label_values(line: &str) -> Vec<String> {
        sample(line)
            .labels()
            .map(|(_, value)| value.into_owned())
            .collect()
    }

    #[test]
    fn label_escapes_are_decoded() {
        let line = r#"a{b="\"x\"\n",c="\\n",d="\\",e="\t"} 1"#;
        assert_eq!(label_values(line), ["\"x\"\n", "\\n", "\\", "\\t"]);
        assert_eq!(sample(line).escaped_labels().nth(2), Some(("d", "\\\\")));
    }

    #[test]
    fn label_values_may_contain_braces_and_commas() {
        let line = r#"a { b = "/{key} 2" , c="é,d=#",e="", } 1"#;
        assert_eq!(label_values(line), ["/{key} 2", "é,d=#", ""]);
        assert_eq!(sample(r#"a{b="{}"} 1"#).label_text, r#"b="{}""#);
    }

    #[test]
    fn timestamps_are_not_values() {
        for line in ["a:b 3 1700000000000", "a:b{} 3 -1", " a:b\t3\t7 \r\n"] {
            assert_eq!((sample(line).name, sample(line).value), ("a:b", 3.0));
        }
    }

    #[test]
    fn special_values_are_parsed() {
        assert!(sample("a NaN").value.is_nan());
        assert_eq!(sample("a +Inf").value, f64::INFINITY);
        assert_eq!(sample("a -Inf").value, f64::NEG_INFINITY);
        assert_eq!(sample("a 1.5e+03").value, 1500.0);
        assert_eq!(sample("a 9007199254740993").value_text, "9007199254740993");
    }

    #[test]
    fn comments_are_classified() {
        for (line, expected) in [
            ("# HELP a Two words", ScrapeLine::Help("a", "Two words")),
            ("# TYPE a gauge", ScrapeLine::Type("a", "gauge")),
            ("# a 1", ScrapeLine::Comment),
            ("", ScrapeLine::Comment),
        ] {
            assert_eq!(ScrapeLine::parse(line), Some(expected));
        }
    }

    #[test]
    fn malformed_lines_are_rejected() {
        for line in [
            "a",
            "a-1",
            "1a 1",
            "{} 1",
            "a x",
            "a 1 x",
            "a 1 2 3",
            "a{b} 1",
            "a{,} 1",
            r#"a{b="\"} 1"#,
            r#"a{b="1"c="2"} 1"#,
            "# TYPE a",
            "# HELP",
        ] {
            assert_eq!(ScrapeLine::parse(line), None, "{line}");
        }
    }

    #[test]
    fn sums_match_whole_names_and_labels() {
        let text = "a{b=\"1\"} 1\na{ab=\"1\",b=\"11\"} 2\na malformed\na_total 4\n";
        assert_eq!(sum(text, "a", &[]), Some(3.0));
        assert_eq!(sum(text, "a", &[("b", "1")]), Some(1.0));
        assert_eq!(sum(text, "a", &[("b", "1"), ("ab", "1")]), None);
    }

    #[test]
    fn fuzz_prometheus_text() {
        let corpus = [
            "# HELP a Text\n# TYPE a gauge\na NaN\n",
            r#"a{b="{é},\"\\\n",le="+Inf"} 1e3 17"#,
        ];
        caucus_fuzz::Fuzzer::new(corpus).run_text(|text| {
            for found in samples(text) {
                assert_eq!(found.labels().count() == 0, found.label_text.is_empty());
            }
            // Every text survives a round trip as a label value.
            let escaped = text
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            assert_eq!(label_values(&format!("a{{b=\"{escaped}\"}} 1")), [text]);
            text.lines().all(|line| ScrapeLine::parse(line).is_some())
        });
    }
}
