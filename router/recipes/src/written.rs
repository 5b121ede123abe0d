//! Client-supplied JSON that is stored verbatim.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// JSON preserved exactly as written, including number precision and field order. Two values are equal only if their
/// text is identical.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Written(Box<RawValue>);

impl Written {
    /// Returns the JSON text.
    pub fn get(&self) -> &str {
        self.0.get()
    }

    /// Whether the value is `null`.
    pub fn is_null(&self) -> bool {
        self.get() == "null"
    }
}

impl From<&RawValue> for Written {
    fn from(json: &RawValue) -> Written {
        Written(json.to_owned())
    }
}

impl Default for Written {
    fn default() -> Written {
        Written(RawValue::NULL.to_owned())
    }
}

impl PartialEq for Written {
    fn eq(&self, other: &Written) -> bool {
        self.get() == other.get()
    }
}

impl fmt::Debug for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.get())
    }
}
