//! The key layout of recipes.

use bytes::Bytes;

/// Returns the directory of a recipe object: `/@kind/name/`. It has two segments, so by default all its keys are in one
/// group. `/` and `%` in the name are percent-encoded.
pub fn directory(kind: &str, name: &str) -> Bytes {
    key_in(kind, name, &[])
}

/// Returns the key that consists of an object's [`directory`] and `parts`.
pub(crate) fn key_in(kind: &str, name: &str, parts: &[&str]) -> Bytes {
    let rest: usize = parts.iter().map(|part| part.len()).sum();
    let mut key = String::with_capacity(kind.len() + name.len() + rest + 4);
    key.extend(["/@", kind, "/"]);
    push_segment(&mut key, name);
    key.push('/');
    key.extend(parts.iter().copied());
    key.into()
}

fn push_segment(out: &mut String, name: &str) {
    for letter in name.chars() {
        match letter {
            '/' => out.push_str("%2F"),
            '%' => out.push_str("%25"),
            letter => out.push(letter),
        }
    }
}

/// Decodes the name in a directory. Returns `None` if [`directory`] never produces this segment, so that no two
/// directories yield the same name.
pub(crate) fn name_of_segment(segment: &str) -> Option<String> {
    let name = segment.replace("%2F", "/").replace("%25", "%");
    let mut encoded = String::with_capacity(segment.len());
    push_segment(&mut encoded, &name);
    (encoded == segment).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::{directory, name_of_segment};

    #[test]
    fn a_name_is_one_segment() {
        assert_eq!(directory("lock", "a"), "/@lock/a/");
        assert_eq!(directory("lock", "a/b%2F"), "/@lock/a%2Fb%252F/");
        assert_eq!(name_of_segment("a%2Fb%252F").as_deref(), Some("a/b%2F"));
        assert_eq!(name_of_segment("%61"), None);
    }
}
