//! The `Idempotency-Key` header.

use caucus_access::Frontend;
use caucus_router::IdempotencyKey;
use http::request::Parts;

use super::problem::{Code, Problem};

/// The name of the header.
pub const HEADER: &str = "idempotency-key";
/// The header with a topic's generation. Like a precondition, it belongs to the identity of a request.
pub const GENERATION: &str = "caucus-generation";
/// The maximum length of an idempotency key.
const NAME_BYTES_MAX: usize = 255;

/// Returns the request's idempotency key, if any. `scope` and `content` are as for [`IdempotencyKey::new`]. The content
/// type and the conditional headers are added to the content.
pub fn name(
    frontend: &Frontend,
    parts: &Parts,
    scope: &[&[u8]],
    content: &[&[u8]],
) -> Result<Option<IdempotencyKey>, Problem> {
    let mut given = parts.headers.get_all(HEADER).iter();
    let Some(name) = given.next().map(|name| name.as_bytes()) else {
        return Ok(None);
    };
    if name.is_empty() || name.len() > NAME_BYTES_MAX || given.next().is_some() {
        return Err(Problem::new(
            Code::BadQueryValue,
            format!("Idempotency-Key must be given once and be 1 to {NAME_BYTES_MAX} bytes long"),
        ));
    }
    let header = |name: &str| {
        parts
            .headers
            .get(name)
            .map_or(&b""[..], |value| value.as_bytes())
    };
    let mut all = vec![
        header("content-type"),
        header("if-match"),
        header("if-none-match"),
    ];
    all.extend(content);
    Ok(Some(frontend.idempotency_key(scope, name, &all)))
}
