//! Conditional requests (RFC 9110, section 13.1). A Caucus ETag is a revision in quotes. Any other ETag, such as one
//! from a compressing proxy, never matches.

use caucus_api::ConditionKind;
use caucus_api::limits::CONDITION_REVISIONS_MAX;
use caucus_api::shard::{Condition, Revisions, Unit};
use http::HeaderMap;
use http::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};

use super::problem::{Code, Problem};

/// The value of `If-Match` or `If-None-Match`.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Tags {
    Any,
    Revisions(Vec<u64>),
}

impl Tags {
    fn hold(&self, revision: u64) -> bool {
        match self {
            Tags::Any => true,
            Tags::Revisions(revisions) => revisions.contains(&revision),
        }
    }
}

/// Parses the condition of a write.
pub fn of_write(headers: &HeaderMap) -> Result<Option<Condition>, Problem> {
    let kind = match (
        tags(headers, &IF_MATCH, false)?,
        tags(headers, &IF_NONE_MATCH, true)?,
    ) {
        (None, None) => return Ok(None),
        (Some(Tags::Any), None) => ConditionKind::Present(Unit {}),
        (Some(Tags::Revisions(revisions)), None) => {
            ConditionKind::RevisionIs(Revisions { revisions })
        }
        (None, Some(Tags::Any)) => ConditionKind::Absent(Unit {}),
        (None, Some(Tags::Revisions(revisions))) => {
            ConditionKind::RevisionIsNot(Revisions { revisions })
        }
        (Some(_), Some(_)) => {
            return Err(Problem::new(
                Code::MalformedIfMatch,
                "If-Match and If-None-Match are mutually exclusive",
            ));
        }
    };
    Ok(Some(Condition { kind: Some(kind) }))
}

/// Returns whether a target without an ETag must exist or be absent, or `None` if the condition allows both.
pub fn required_existence(condition: Option<Condition>) -> Result<Option<bool>, Problem> {
    match condition.and_then(|condition| condition.kind) {
        Some(ConditionKind::RevisionIs(_)) => {
            let why = "the target has no ETag; use `If-Match: *`";
            Err(Problem::new(Code::ConditionFailed, why).of_write())
        }
        Some(ConditionKind::Present(_)) => Ok(Some(true)),
        Some(ConditionKind::Absent(_)) => Ok(Some(false)),
        Some(ConditionKind::RevisionIsNot(_)) | None => Ok(None),
    }
}

/// Returns the error for a target that violates [`required_existence`].
pub fn wrong_existence(exists: bool) -> Problem {
    let why = match exists {
        true => "the target already exists",
        false => "the target does not exist",
    };
    Problem::new(Code::ConditionFailed, why).of_write()
}

/// Returns the condition that a key is at a revision, or is absent for `None`.
pub fn unchanged(revision: Option<u64>) -> Condition {
    let kind = match revision.map(|revision| vec![revision]) {
        Some(revisions) => ConditionKind::RevisionIs(Revisions { revisions }),
        None => ConditionKind::Absent(Unit {}),
    };
    Condition { kind: Some(kind) }
}

/// The result of evaluating a read's preconditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreconditionResult {
    /// The preconditions hold.
    Response,
    /// `If-None-Match` matches, so the status is 304.
    NotModified,
    /// `If-Match` does not match, so the status is 412.
    Failed,
}

/// The preconditions of a read.
#[derive(Debug)]
pub struct ReadConditions {
    matches: Option<Tags>,
    none_matches: Option<Tags>,
}

impl ReadConditions {
    /// Parses `If-Match` and `If-None-Match`.
    pub fn parse(headers: &HeaderMap) -> Result<ReadConditions, Problem> {
        Ok(ReadConditions {
            matches: tags(headers, &IF_MATCH, false)?,
            none_matches: tags(headers, &IF_NONE_MATCH, true)?,
        })
    }

    /// Evaluates the preconditions against the key's revision, which is `None` if the key does not exist.
    pub fn judge(&self, revision: Option<u64>) -> PreconditionResult {
        let holds = |tags: &Tags| revision.is_some_and(|revision| tags.hold(revision));
        if self.matches.as_ref().is_some_and(|tags| !holds(tags)) {
            return PreconditionResult::Failed;
        }
        if self.none_matches.as_ref().is_some_and(holds) {
            return PreconditionResult::NotModified;
        }
        PreconditionResult::Response
    }
}

/// Parses an ETag list header. Weak ETags match by revision if `weak` is set, and never match otherwise.
fn tags(headers: &HeaderMap, name: &HeaderName, weak: bool) -> Result<Option<Tags>, Problem> {
    if !headers.contains_key(name) {
        return Ok(None);
    }
    let mut lines = headers.get_all(name).iter();
    if let (Some(only), None) = (lines.next(), lines.next())
        && only.as_bytes().trim_ascii() == b"*"
    {
        return Ok(Some(Tags::Any));
    }
    let (mut count, mut revisions) = (0, Vec::new());
    for line in headers.get_all(name) {
        let mut rest = line.as_bytes();
        loop {
            rest = rest.trim_ascii_start();
            if let Some(after) = rest.strip_prefix(b",") {
                rest = after;
                continue;
            }
            if rest.is_empty() {
                break;
            }
            let (tag, after) = next_tag(rest).ok_or_else(|| malformed(name, rest))?;
            count += 1;
            revisions.extend(tag.revision().filter(|_| weak || !tag.is_weak));
            rest = after;
        }
    }
    if count == 0 {
        return Err(malformed(name, b"nothing"));
    }
    if count > CONDITION_REVISIONS_MAX {
        return Err(Problem::new(
            Code::MalformedIfMatch,
            format!("{name} accepts at most {CONDITION_REVISIONS_MAX} ETags"),
        ));
    }
    Ok(Some(Tags::Revisions(revisions)))
}

/// An ETag of any origin.
struct Tag<'a> {
    is_weak: bool,
    opaque: &'a [u8],
}

impl Tag<'_> {
    /// Returns the revision if this is a Caucus ETag. ETags are compared bytewise, so `07` is not 7.
    fn revision(&self) -> Option<u64> {
        let digits = self.opaque;
        let plain =
            digits.iter().all(u8::is_ascii_digit) && (digits == b"0" || !digits.starts_with(b"0"));
        let digits = std::str::from_utf8(digits).ok().filter(|_| plain)?;
        digits.parse().ok()
    }
}

/// Splits the first ETag off a list.
fn next_tag(list: &[u8]) -> Option<(Tag<'_>, &[u8])> {
    let (is_weak, rest) = match list.strip_prefix(b"W/") {
        Some(rest) => (true, rest),
        None => (false, list),
    };
    let rest = rest.strip_prefix(b"\"")?;
    let end = rest.iter().position(|byte| *byte == b'"')?;
    let (opaque, after) = (&rest[..end], rest[end + 1..].trim_ascii_start());
    let ends = after.is_empty() || after.starts_with(b",");
    ends.then_some((Tag { is_weak, opaque }, after))
}

fn malformed(name: &HeaderName, found: &[u8]) -> Problem {
    let found = String::from_utf8_lossy(found);
    let found: String = found.trim().chars().take(64).collect();
    Problem::new(
        Code::MalformedIfMatch,
        format!(
            "{name} must be * or ETags in double quotes, such as \"42\", \"43\"; found: {found}"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    fn of(name: HeaderName, lines: &[&str]) -> Result<Option<Condition>, Code> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(&name, HeaderValue::from_str(line).unwrap());
        }
        of_write(&headers).map_err(|problem| problem.code)
    }

    #[test]
    fn write_conditions_are_parsed() {
        let kind = |kind| Ok(Some(Condition { kind: Some(kind) }));
        let is = |revisions: &[u64]| {
            kind(ConditionKind::RevisionIs(Revisions {
                revisions: revisions.to_vec(),
            }))
        };
        assert_eq!(of(IF_MATCH, &["*"]), kind(ConditionKind::Present(Unit {})));
        assert_eq!(
            of(IF_NONE_MATCH, &["*"]),
            kind(ConditionKind::Absent(Unit {}))
        );
        assert_eq!(of(IF_MATCH, &["\"42\""]), is(&[42]));
        assert_eq!(
            of(IF_MATCH, &["\"42\" , \"43\"", "\"44\""]),
            is(&[42, 43, 44])
        );
        for (others, left) in [
            ("\"\"", &[][..]),
            ("\"42-gzip\"", &[]),
            ("\"+1\"", &[]),
            ("\"07\"", &[]),
            ("W/\"1\"", &[]),
            ("\"18446744073709551616\"", &[]),
            ("\"1\",", &[1]),
            ("\"a, \\\", , \"2\",W/\"3\"", &[2]),
        ] {
            assert_eq!(of(IF_MATCH, &[others]), is(left), "{others}");
        }
        for wrong in ["", ",", "42", "\"1", "*, \"1\"", "\"1\" \"2\"", "w/\"1\""] {
            assert_eq!(
                of(IF_MATCH, &[wrong]),
                Err(Code::MalformedIfMatch),
                "{wrong}"
            );
        }
        let many = vec!["\"1\""; CONDITION_REVISIONS_MAX + 1].join(",");
        assert_eq!(of(IF_MATCH, &[&many]), Err(Code::MalformedIfMatch));
    }

    #[test]
    fn read_preconditions_are_evaluated() {
        let judge = |name: HeaderName, value: &'static str, revision| {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(value));
            ReadConditions::parse(&headers).unwrap().judge(revision)
        };
        assert_eq!(
            judge(IF_NONE_MATCH, "W/\"5\"", Some(5)),
            PreconditionResult::NotModified
        );
        assert_eq!(
            judge(IF_NONE_MATCH, "\"5\"", Some(6)),
            PreconditionResult::Response
        );
        assert_eq!(
            judge(IF_NONE_MATCH, "*", None),
            PreconditionResult::Response
        );
        let compressed = "\"5-gzip\"";
        assert_eq!(
            judge(IF_NONE_MATCH, compressed, Some(5)),
            PreconditionResult::Response
        );
        assert_eq!(
            judge(IF_MATCH, compressed, Some(5)),
            PreconditionResult::Failed
        );
        assert_eq!(
            judge(IF_MATCH, "\"5\"", Some(6)),
            PreconditionResult::Failed
        );
        assert_eq!(judge(IF_MATCH, "*", None), PreconditionResult::Failed);
        assert_eq!(
            judge(IF_MATCH, "\"5\"", Some(5)),
            PreconditionResult::Response
        );
    }
}
