//! Display adapters for openraft's log messages: `None`, `Ok(3)`, `[1,2,..,9]`, `{1,2}`.
//!
//! This crate replaces a library that depends on a time zone database, which is never used and takes longer to compile
//! than openraft. It provides only the items that openraft uses, under the same names.

use std::collections::BTreeSet;
use std::fmt::{Display, Formatter, Result as Written};

/// The default number of list elements to display.
const SHOWN: usize = 5;

/// Displays an `Option`.
#[derive(Debug)]
pub struct DisplayOption<'a, T>(&'a Option<T>);

impl<T: Display> Display for DisplayOption<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Written {
        match self.0 {
            Some(value) => value.fmt(f),
            None => f.write_str("None"),
        }
    }
}

/// Adds `display` to `Option`.
pub trait DisplayOptionExt<'a, T> {
    /// Displays the value, or `None`.
    fn display(&'a self) -> DisplayOption<'a, T>;
}

impl<'a, T: Display> DisplayOptionExt<'a, T> for Option<T> {
    fn display(&'a self) -> DisplayOption<'a, T> {
        DisplayOption(self)
    }
}

/// Displays a `Result`.
#[derive(Debug)]
pub struct DisplayResult<'a, T, E>(&'a Result<T, E>);

impl<T: Display, E: Display> Display for DisplayResult<'_, T, E> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Written {
        match self.0 {
            Ok(value) => write!(f, "Ok({value})"),
            Err(error) => write!(f, "Err({error})"),
        }
    }
}

/// Adds `display` to `Result`.
pub trait DisplayResultExt<'a, T, E> {
    /// Displays `Ok(…)` or `Err(…)`.
    fn display(&'a self) -> DisplayResult<'a, T, E>;
}

impl<'a, T: Display, E: Display> DisplayResultExt<'a, T, E> for Result<T, E> {
    fn display(&'a self) -> DisplayResult<'a, T, E> {
        DisplayResult(self)
    }
}

/// Writes the elements between two brackets. A long list is abbreviated to its first elements and its last.
fn list<T: Display>(
    f: &mut Formatter<'_>,
    [open, close]: [&str; 2],
    elements: impl ExactSizeIterator<Item = T>,
    shown: usize,
) -> Written {
    f.write_str(open)?;
    let last = elements.len().saturating_sub(1);
    for (place, element) in elements.enumerate() {
        if place == last || place + 1 < shown {
            let comma = if place > 0 { "," } else { "" };
            write!(f, "{comma}{element}")?;
        } else if place + 1 == shown {
            f.write_str(",..")?;
        }
    }
    f.write_str(close)
}

/// Displays a slice.
#[derive(Debug)]
pub struct DisplaySlice<'a, T>(&'a [T], usize);

impl<T: Display> Display for DisplaySlice<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Written {
        list(f, ["[", "]"], self.0.iter(), self.1)
    }
}

/// Adds `display` to slices.
pub trait DisplaySliceExt<'a, T> {
    /// Displays at most five elements.
    fn display(&'a self) -> DisplaySlice<'a, T>;
    /// Displays at most `shown` elements.
    fn display_n(&'a self, shown: usize) -> DisplaySlice<'a, T>;
}

impl<'a, T: Display> DisplaySliceExt<'a, T> for [T] {
    fn display(&'a self) -> DisplaySlice<'a, T> {
        self.display_n(SHOWN)
    }

    fn display_n(&'a self, shown: usize) -> DisplaySlice<'a, T> {
        DisplaySlice(self, shown)
    }
}

/// Displays a set.
#[derive(Debug)]
pub struct DisplayBTreeSet<'a, T>(&'a BTreeSet<T>);

impl<T: Display> Display for DisplayBTreeSet<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Written {
        list(f, ["{", "}"], self.0.iter(), SHOWN)
    }
}

/// Adds `display` to `BTreeSet`.
pub trait DisplayBTreeSetExt<'a, T> {
    /// Displays at most five elements.
    fn display(&'a self) -> DisplayBTreeSet<'a, T>;
}

impl<'a, T: Display> DisplayBTreeSetExt<'a, T> for BTreeSet<T> {
    fn display(&'a self) -> DisplayBTreeSet<'a, T> {
        DisplayBTreeSet(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_matches_the_format_that_openraft_expects() {
        assert_eq!(Some(3).display().to_string(), "3");
        assert_eq!(None::<u8>.display().to_string(), "None");
        assert_eq!(Ok::<u8, u8>(3).display().to_string(), "Ok(3)");
        assert_eq!(Err::<u8, u8>(3).display().to_string(), "Err(3)");
        let list: Vec<u8> = (1..=7).collect();
        assert_eq!(list[..0].display().to_string(), "[]");
        assert_eq!(list[..1].display().to_string(), "[1]");
        assert_eq!(list[..5].display().to_string(), "[1,2,3,4,5]");
        assert_eq!(list.display().to_string(), "[1,2,3,4,..,7]");
        assert_eq!(list.display_n(2).to_string(), "[1,..,7]");
        assert_eq!(BTreeSet::from([2, 1]).display().to_string(), "{1,2}");
    }
}
