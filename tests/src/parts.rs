//! Subtests that share a cluster.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs the subtests that share a cluster in sequence, and then fails if any of them has failed. Prints each subtest's name as
/// it starts, so that the output of a failed test identifies the subtest.
#[macro_export]
macro_rules! parts {
    ($($part:expr),+ $(,)?) => {
        let mut parts = $crate::parts::Subtests::default();
        $(parts.run(stringify!($part), || { $part; });)+
        parts.finish();
    };
}

/// The results of one use of [`parts!`](crate::parts!).
#[derive(Debug, Default)]
pub struct Subtests {
    failed: Vec<&'static str>,
}

impl Subtests {
    /// Runs a subtest, and records its panic.
    pub fn run(&mut self, name: &'static str, part: impl FnOnce()) {
        eprintln!("part: {name}");
        if catch_unwind(AssertUnwindSafe(part)).is_err() {
            self.failed.push(name);
        }
    }

    /// Asserts that no subtest has failed.
    #[track_caller]
    pub fn finish(self) {
        assert!(
            self.failed.is_empty(),
            "failed parts, of which the first may have caused the others: {}",
            self.failed.join(", ")
        );
    }
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "the others: check(1), check(3)")]
    fn a_failure_hides_no_later_part() {
        let check = |number: u32| assert_eq!(number, 2);
        parts!(check(1), check(2), check(3));
    }
}
