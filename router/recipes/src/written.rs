//! JSON that somebody gave for others to read.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// JSON as it was written: numbers with all their digits, names in their order. The same only as the very same text.
#[derive(Clone, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Written(Box<RawValue>);

impl Written {
    /// The text.
    pub fn get(&self) -> &str {
        self.0.get()
    }

    /// Whether it is `null`.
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
