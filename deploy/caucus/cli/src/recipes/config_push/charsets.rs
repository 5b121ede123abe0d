//! The charsets that `--charset` declares. A charset becomes a parameter of the content type, and changes no bytes.

use super::files::NamePattern;

/// The charset of the files that match a pattern.
#[derive(Debug, Clone)]
pub(super) struct CharsetRule {
    pattern: NamePattern,
    charset: String,
}

impl CharsetRule {
    pub(super) fn parse(text: &str) -> Result<CharsetRule, String> {
        let form = "expected PATTERN=CHARSET, such as '*.properties=iso-8859-1'";
        let (pattern, charset) = text.rsplit_once('=').ok_or(form)?;
        let charset = charset.trim().to_ascii_lowercase();
        if caucus_text::decode(b"", Some(&charset)).is_err() {
            return Err(format!("the charset `{charset}` is unknown"));
        }
        let pattern = NamePattern::parse(pattern).map_err(|error| error.to_string())?;
        Ok(CharsetRule { pattern, charset })
    }
}

/// Returns the charset of the last rule that matches a relative name.
pub(super) fn declared<'a>(name: &str, rules: &'a [CharsetRule]) -> Option<&'a str> {
    let rule = rules.iter().rfind(|rule| rule.pattern.matches(name))?;
    Some(&rule.charset)
}

/// Returns a content type with this charset in place of its own.
pub(super) fn with_charset(content_type: &str, charset: &str) -> String {
    let is_other = |part: &&str| {
        let name = part.split('=').next().unwrap_or_default();
        !name.trim().eq_ignore_ascii_case("charset")
    };
    let kept = Vec::from_iter(content_type.split(';').filter(is_other));
    format!("{}; charset={charset}", kept.join(";"))
}
