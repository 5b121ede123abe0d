//! Finds JSON that parsers read differently. A value is stored and served as it was written, so a client could otherwise
//! read another value than the validated one.

use std::collections::HashSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::violation::{child_pointer, printable};

/// `serde_json` replaces an object whose first field has this prefix with the JSON in that field's string.
const RESERVED_PREFIX: &str = "$serde_json::private::";

/// A field that makes a document ambiguous.
pub(crate) struct AmbiguousField {
    /// A JSON Pointer.
    pub(crate) pointer: String,
    pub(crate) why: &'static str,
}

/// Returns the first ambiguous field of a document.
pub(crate) fn find(json: &[u8]) -> serde_json::Result<Option<AmbiguousField>> {
    serde_json::from_slice(json).map(|Scan(found)| found)
}

/// Describes the first field of a schema that JSON parsers read differently, if there is one.
pub fn ambiguity_of_schema(schema: &[u8]) -> Option<String> {
    let field = find(schema).ok()??;
    Some(printable(&format!("`#{}`: {}", field.pointer, field.why)))
}

/// The result for one value, and its visitor.
struct Scan(Option<AmbiguousField>);

impl Scan {
    fn keep_first(&mut self, name: impl fmt::Display, inner: Option<AmbiguousField>) {
        if let (None, Some(AmbiguousField { pointer, why })) = (&self.0, inner) {
            let pointer = child_pointer("", &name.to_string()) + &pointer;
            self.0 = Some(AmbiguousField { pointer, why });
        }
    }
}

impl<'de> Deserialize<'de> for Scan {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Scan, D::Error> {
        deserializer.deserialize_any(Scan(None))
    }
}

macro_rules! scalars {
    ($($method:ident($($kind:ty)?))*) => {
        $(fn $method<E>(self $(, _: $kind)?) -> Result<Scan, E> { Ok(self) })*
    };
}

impl<'de> Visitor<'de> for Scan {
    type Value = Scan;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    scalars!(visit_unit() visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_str(&str));

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Scan, A::Error> {
        let mut index = 0_usize;
        while let Some(Scan(inner)) = items.next_element()? {
            self.keep_first(index, inner);
            index += 1;
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Scan, A::Error> {
        let mut names = HashSet::new();
        while let Some((name, Scan(inner))) = fields.next_entry::<String, Scan>()? {
            let why = if names.contains(&name) {
                Some("the field occurs more than once")
            } else if name.starts_with(RESERVED_PREFIX) {
                Some("the name is reserved, because some JSON parsers replace its object")
            } else {
                None
            };
            let pointer = String::new();
            self.keep_first(
                &name,
                why.map(|why| AmbiguousField { pointer, why }).or(inner),
            );
            names.insert(name);
        }
        Ok(self)
    }
}
