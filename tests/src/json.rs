//! JSON assertions and accessors.

use serde_json::Value;

/// Asserts that an object has these fields with these values. Other fields are ignored.
#[track_caller]
pub fn assert_fields(object: &Value, expected: &Value) {
    for (name, value) in expected.as_object().expect("fields") {
        assert_eq!(&object[name], value, "`{name}` of {object}");
    }
}

/// Returns the length of an array. Panics if the value is not an array.
#[track_caller]
pub fn count(array: &Value) -> usize {
    match array {
        Value::Array(elements) => elements.len(),
        other => panic!("not an array: {other}"),
    }
}

/// Returns one field of each element of an array. Panics if the value is not an array.
#[track_caller]
pub fn fields<'a>(array: &'a Value, name: &str) -> Vec<&'a Value> {
    let elements = array.as_array().expect("the value is an array");
    elements.iter().map(|element| &element[name]).collect()
}
