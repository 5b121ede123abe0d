//! Assertions that stop a node.

use std::cell::Cell;
use std::fmt;

thread_local! {
    static IS_FAILING: Cell<bool> = const { Cell::new(false) };
}

/// Asserts a safety rule in every build. No client input may be able to violate the condition.
///
/// A failure panics with the message. A node's panic hook then aborts the process, whereas any other panic ends only its
/// task. Tests and the simulator see an ordinary panic.
#[macro_export]
macro_rules! invariant {
    ($condition:expr, $($message:tt)+) => {
        match $condition {
            true => {}
            false => $crate::invariant_failed(::std::format_args!($($message)+)),
        }
    };
}

#[doc(hidden)]
#[cold]
#[inline(never)]
#[track_caller]
pub fn invariant_failed(message: fmt::Arguments<'_>) -> ! {
    struct ClearOnUnwind;
    impl Drop for ClearOnUnwind {
        fn drop(&mut self) {
            IS_FAILING.set(false);
        }
    }
    IS_FAILING.set(true);
    let _clear = ClearOnUnwind;
    panic!("{message}");
}

/// Tells a panic hook whether [`invariant!`] raised the current panic.
pub fn is_invariant_failure() -> bool {
    IS_FAILING.get()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_failure_outside_a_node_is_an_ordinary_panic() {
        let check = |index: u64| invariant!(index < 7, "index {index} is too high");
        check(6);
        let panic = std::panic::catch_unwind(|| check(7)).unwrap_err();
        assert_eq!(*panic.downcast::<String>().unwrap(), "index 7 is too high");
        assert!(!super::is_invariant_failure());
    }
}
