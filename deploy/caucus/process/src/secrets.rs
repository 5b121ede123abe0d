//! Removes secrets from text that is printed.

/// The text that replaces a secret.
pub const REDACTED: &str = "<redacted>";

/// Removes the secrets that a message can quote from its input: PEM private keys, passwords in URLs, and the value in an
/// assignment of the ZooKeeper super digest.
pub fn redact(message: &str) -> String {
    let message = hide_after(message, "PRIVATE KEY-----", |rest| {
        let end = rest.find("-----END");
        // The marker also occurs at the end of the END line, where nothing secret follows.
        let has_body = rest
            .trim_start_matches(['\r', '\n', ' ', '\\', 'r', 'n'])
            .starts_with('M');
        end.or(has_body.then_some(rest.len())).map(|end| (0, end))
    });
    let message = hide_after(&message, "digest=", |rest| Some((0, word(rest).len())));
    hide_after(&message, "://", |rest| {
        let (credentials, _) = word(rest).rsplit_once('@')?;
        let (user, password) = credentials.split_once(':')?;
        // In `host:7400/v1/kv/@a` the colon begins a port.
        let port = password
            .split_once('/')
            .map(|(port, _)| port.parse::<u16>());
        let is_address = user.contains(['/', '[']) || port.is_some_and(|port| port.is_ok());
        (!is_address).then_some((user.len() + 1, credentials.len()))
    })
}

fn word(text: &str) -> &str {
    text.split([' ', '\n', '`', '"']).next().unwrap_or_default()
}

/// After each `marker`, replaces the byte range that `secret` finds in the rest of the text.
fn hide_after(text: &str, marker: &str, secret: impl Fn(&str) -> Option<(usize, usize)>) -> String {
    let (mut shown, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(marker) {
        shown.extend([before, marker]);
        rest = after;
        if let Some((start, end)) = secret(after) {
            shown.extend([&after[..start], REDACTED]);
            rest = &after[end..];
        }
    }
    shown + rest
}
